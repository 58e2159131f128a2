"""A faster engine runs only the keys that it lists, and an error in it is never hidden by the repeated run."""

from __future__ import annotations

from dataclasses import replace

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from psgdsim.base.errors import StrategyError
from psgdsim.cli.verify.execution import STRATEGIES, small_scenario
from psgdsim.core.network_model import NetworkModel
from psgdsim.core.node import Kernel
from psgdsim.scenario import Scenario, from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim import fast_paths
from psgdsim.sim import run as driver
from psgdsim.sim.run import run_clock, run_sim

ENGINES = {"ring": "vectorized", "synchronous server": "vectorized", "asynchronous server": "arrivals first"}


class NewerNetwork(NetworkModel):
    priority: bool = False


class NewerScenario(Scenario):
    noise: float = 0.0


class ScenarioWithNewerNetwork(Scenario):
    network: NewerNetwork = NewerNetwork()


@pytest.fixture(autouse=True)
def _few_ranks_pay_off(monkeypatch):
    monkeypatch.setattr(driver, "FEW_RANKS", 0)


def experiment_of(name, **changes):
    small = {"strategy": STRATEGIES[name], "max_steps": 2, "model": {"kind": "softmax_regression"}}
    return build(from_dict(small_scenario(**small, **changes)))


def broken(*_arguments, **_keywords):
    raise KeyError("bug")


@pytest.mark.parametrize("name", ["asynchronous server"])
def test_a_new_key_takes_the_event_driven_engine_once_it_is_set(name):
    experiment = experiment_of(name)
    for noise, engine in ((0.0, ENGINES[name]), (1.0, "event-driven")):
        scenario = NewerScenario.model_construct(**dict(experiment.scenario), noise=noise)
        assert run_sim(replace(experiment, scenario=scenario)).engine == engine


def test_arrivals_first_lists_the_keys_of_the_network_that_it_models():
    experiment = experiment_of("asynchronous server", network={"message_overhead": {"nbytes": "40 B"}})
    for priority in (False, True):
        network = NewerNetwork.model_construct(**dict(experiment.scenario.network), priority=priority)
        scenario = ScenarioWithNewerNetwork.model_construct(**{**dict(experiment.scenario), "network": network})
        assert fast_paths.ARRIVALS_FIRST.applies(replace(experiment, scenario=scenario)) is not priority


def test_the_engines_list_only_keys_that_exist():
    listed = fast_paths.ARRIVALS_FIRST_KEYS
    assert {key.partition(".")[0] for key in listed} <= set(Scenario.model_fields)


@pytest.mark.parametrize(
    ("name", "place"),
    [
        ("ring", "vectorized.nodes.VectorizedNode.shortcut"),
        ("ring", "vectorized.training.VectorizedTraining.finish"),
        ("synchronous server", "group_clock.server.GroupServerNode.push"),
        ("asynchronous server", "arrivals_first.gradients._update_loop"),
        ("asynchronous server", "arrivals_first.gradients.AsyncUpdateRunner.add"),
    ],
)
def test_a_bug_in_an_engine_is_named_and_the_result_is_right(name, place, monkeypatch):
    monkeypatch.setattr(f"psgdsim.sim.{place}", broken)
    with pytest.warns(RuntimeWarning, match=f"the engine '{ENGINES[name]}' failed.*KeyError: 'bug'"):
        outcome = run_sim(experiment_of(name))
    exact = run_sim(experiment_of(name, execution="exact"))
    assert (outcome.error, outcome.engine, outcome.rows) == (None, "event-driven", exact.rows)


def test_a_bug_in_the_clock_alone_is_named(monkeypatch):
    monkeypatch.setattr("psgdsim.sim.values.shapes.ShapeBackend.call", broken)
    with pytest.warns(RuntimeWarning, match="the engine 'time only' failed.*KeyError: 'bug'"):
        assert run_clock(experiment_of("ring", execution="exact")).error is None


def test_a_bug_in_tracing_is_not_taken_for_an_untraceable_kernel(monkeypatch):
    monkeypatch.setattr("psgdsim.sim.values.tracing._work_nbytes", broken)
    assert "KeyError: 'bug'" in str(run_sim(experiment_of("ring")).error)


@pytest.mark.parametrize("name", ENGINES)
def test_an_error_of_the_user_names_its_rank_without_a_warning(name):
    experiment = experiment_of(name)
    optimizer = replace(experiment.task.optimizer, transform=lambda: optax.GradientTransformation(lambda _: (), broken))
    error = run_sim(replace(experiment, task=replace(experiment.task, optimizer=optimizer))).error
    assert isinstance(error, StrategyError)
    assert "in the program of rank" in str(error)


def test_an_optimizer_that_widens_its_state_takes_the_event_driven_engine_silently():
    experiment = experiment_of("asynchronous server")
    transform = optax.GradientTransformation(lambda _: jnp.int32(0), lambda slope, state, _: (slope, state + 0.5))
    task = replace(experiment.task, optimizer=replace(experiment.task.optimizer, transform=lambda: transform))
    outcome = run_sim(replace(experiment, task=task))
    assert (outcome.error, outcome.engine) == (None, "event-driven")


def test_a_kernel_that_reads_its_values_takes_the_event_driven_engine_silently(monkeypatch):
    experiment = experiment_of("asynchronous server")
    apply = experiment.task.apply.function
    on_host = Kernel("apply", lambda state, slope: apply(state, jax.tree.map(np.asarray, slope)))
    monkeypatch.setattr(type(experiment.task), "apply", property(lambda _: on_host))
    outcome = run_sim(experiment)
    assert (outcome.error, outcome.engine) == (None, "event-driven")
