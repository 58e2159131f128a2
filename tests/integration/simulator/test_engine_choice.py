"""An error in a faster engine is never hidden by the repeated run."""

from __future__ import annotations

from dataclasses import replace

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from psgdsim.base.errors import StrategyError
from psgdsim.cli.verify.execution import STRATEGIES, small_scenario
from psgdsim.core.node import Kernel
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim import run as driver
from psgdsim.sim.run import run_clock, run_sim

ENGINES = {"ring": "vectorized", "synchronous server": "vectorized", "asynchronous server": "event-driven"}


@pytest.fixture(autouse=True)
def _few_ranks_pay_off(monkeypatch):
    monkeypatch.setattr(driver, "FEW_RANKS", 0)


def experiment_of(name, **changes):
    small = {"strategy": STRATEGIES[name], "max_steps": 2, "model": {"kind": "softmax_regression"}}
    return build(from_dict(small_scenario(**small, **changes)))


def broken(*_arguments, **_keywords):
    raise KeyError("bug")


@pytest.mark.parametrize(
    ("name", "place"),
    [
        ("ring", "vectorized.nodes.VectorizedNode.shortcut"),
        ("ring", "vectorized.training.VectorizedTraining.finish"),
        ("synchronous server", "group_clock.server.GroupServerNode.push"),
    ],
)
def test_a_bug_in_an_engine_fails_the_run(name, place, monkeypatch):
    monkeypatch.setattr(f"psgdsim.sim.{place}", broken)
    with pytest.raises((KeyError, StrategyError), match=r"(?s)'bug'.*the engine 'vectorized' has failed"):
        run_sim(experiment_of(name))


@pytest.mark.parametrize("place", ["backend.TapeBackend.play_stretch", "calls.CallFormat.pack"])
def test_a_bug_in_the_tape_fails_the_run(place, monkeypatch):
    monkeypatch.setattr(f"psgdsim.sim.values.tape.{place}", broken)
    assert "KeyError: 'bug'" in str(run_sim(experiment_of("asynchronous server")).error)


def test_a_bug_in_the_clock_alone_fails_the_run(monkeypatch):
    monkeypatch.setattr("psgdsim.sim.values.shapes.ShapeBackend.call", broken)
    with pytest.raises(StrategyError, match=r"(?s)'bug'.*the engine 'time only' has failed"):
        run_clock(experiment_of("ring", execution="exact"))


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


def test_an_optimizer_that_widens_its_state_runs_on_a_tape():
    experiment = experiment_of("asynchronous server")
    transform = optax.GradientTransformation(lambda _: jnp.int32(0), lambda slope, state, _: (slope, state + 0.5))
    task = replace(experiment.task, optimizer=replace(experiment.task.optimizer, transform=lambda: transform))
    outcome = run_sim(replace(experiment, task=task))
    assert (outcome.error, outcome.ways) == (None, ["tape"])


def test_a_kernel_that_reads_its_values_runs_beside_a_tape(monkeypatch):
    experiment = experiment_of("asynchronous server")
    apply = experiment.task.apply.function
    on_host = Kernel("apply", lambda state, slope: apply(state, jax.tree.map(np.asarray, slope)))
    monkeypatch.setattr(type(experiment.task), "apply", property(lambda _: on_host))
    outcome = run_sim(experiment)
    assert (outcome.error, outcome.ways) == (None, ["tape"])
