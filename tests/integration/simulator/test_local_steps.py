"""A compiled loop of local steps has the times and values of single steps."""

from __future__ import annotations

from dataclasses import dataclass, field, fields, replace

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.core import run_checkpoints
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.recovery.resuming import CALLS_VERSION
from psgdsim.sim.run import run_sim
from psgdsim.sim.values.eager import EagerBackend

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 2}
SCENARIO = small_scenario(
    "local", world_size=2, batch_size=2, max_steps=3,
    model={"kind": "mlp", "hidden": [4], "activation": "tanh"},
    data={"kind": "synthetic_classification", "num_samples": 16, "num_features": 3, "num_classes": 2}, strategy=FEDAVG,
    topology=star("10 Mbit/s", "1 ms"), compute={"kind": "shifted_exponential", "shift": "1 ms", "mean": "5 ms"},
)  # fmt: skip
CASES = {
    "every correction, dropout and a short last batch": {
        "model": {**SCENARIO["model"], "dropout": 0.3},
        "batch_size": 3,
        "optimizer": {
            "kind": "momentum",
            "learning_rate": 0.1,
            "schedule": {"kind": "cosine", "total_steps": 4},
        },
        "strategy": {**FEDAVG, "proximal": 0.5, "control_variates": True},
    },
    "more steps than one call has": {"strategy": {**FEDAVG, "local_epochs": 17}, "max_steps": 1},
    "work that is cancelled": {
        "strategy": {**FEDAVG, "timeout": "20 ms", "quorum": 0.5},
        "faults": [{"kind": "slow", "rank": 1, "factor": 5, "at": "10 ms"}],
    },
}


@dataclass(frozen=True)
class NewerTask(Task):
    """A task with fields that no fused step knows."""

    hooks: tuple[str, ...] = ()
    options: dict[str, int] = field(default_factory=dict)


def with_fields(experiment, **new):
    old = {each.name: getattr(experiment.task, each.name) for each in fields(Task)}
    return replace(experiment, task=NewerTask(**old, **new))


def unfused(experiment):
    return with_fields(experiment, hooks=("clip",))


def simulate(experiment):
    outcome = run_sim(experiment)
    assert outcome.error is None
    return outcome


def clock_of(outcome):
    """Return everything that does not depend on values."""
    rows = [{**row, "loss": None} for report in outcome.reports for row in report.rows]
    names = ("gradients", "model", "push")
    return outcome.time, rows, [[each for each in report.events if each.name in names] for report in outcome.reports]


def values_of(outcome):
    losses = [row["loss"] for report in outcome.reports[:2] for row in report.rows]
    return np.concatenate([losses, *map(np.ravel, jax.tree.leaves(outcome.models))])


@pytest.mark.parametrize("case", CASES)
def test_the_loop_has_the_times_and_values_of_single_steps(case, monkeypatch):
    experiment = build(from_dict(SCENARIO | CASES[case]))
    at_once = simulate(experiment)
    monkeypatch.setattr(SimNode, "iterate", Node.iterate)  # as in real mode
    in_turn = simulate(experiment)
    in_parts = simulate(unfused(experiment))
    assert clock_of(at_once) == clock_of(in_turn) == clock_of(in_parts)
    assert values_of(at_once).tobytes() == values_of(in_turn).tobytes()
    np.testing.assert_allclose(values_of(at_once), values_of(in_parts), rtol=1e-4, atol=1e-6)


def test_a_client_makes_one_call_per_round(monkeypatch):
    names, call = [], EagerBackend.call
    monkeypatch.setattr(
        EagerBackend, "call", lambda self, kernel, *a: names.append(kernel.name) or call(self, kernel, *a)
    )
    simulate(build(from_dict(SCENARIO)))
    assert (names.count("gradients"), names.count("apply")) == (2 * 3, 0)


def test_an_optimizer_may_change_the_type_of_its_state():
    def update(gradient, state, _params):
        return jax.tree.map(lambda leaf: -leaf * (1 + state), gradient), state + jnp.float32(0.25)

    experiment = build(from_dict(SCENARIO))
    transform = optax.GradientTransformation(lambda _: jnp.int32(0), update)
    optimizer = replace(experiment.task.optimizer, transform=lambda: transform)
    experiment = replace(experiment, task=replace(experiment.task, optimizer=optimizer))
    at_once = simulate(experiment)
    np.testing.assert_allclose(values_of(at_once), values_of(simulate(unfused(experiment))), rtol=1e-4, atol=1e-6)


FUSING = pytest.mark.parametrize("strategy", [FEDAVG, {"kind": "all_reduce"}], ids=lambda each: each["kind"])


@FUSING
def test_a_new_field_of_the_task_turns_fusing_off_once_it_is_set(strategy, monkeypatch):
    kernels, compute = [], SimNode.compute
    monkeypatch.setattr(
        SimNode, "compute", lambda self, kernel, *a: kernels.append(kernel) or compute(self, kernel, *a)
    )
    for new in ({}, {"hooks": ("clip",)}, {"options": {"noise": 1}}):
        experiment = with_fields(build(from_dict(SCENARIO | {"strategy": strategy, "max_steps": 1})), **new)
        simulate(experiment)
        assert (experiment.task.apply in kernels) is bool(new)


CURRENT = {"calls": CALLS_VERSION}


@FUSING
@pytest.mark.parametrize("marks", [CURRENT, {"calls": CALLS_VERSION + 1}, {}, CURRENT | {"updates": {}}], ids=str)
def test_a_checkpoint_of_other_calls_is_computed_from_the_start(strategy, marks, tmp_path):
    scenario, folder = SCENARIO | {"strategy": strategy, "checkpoint": {"every": "1 steps"}}, tmp_path / "cut"
    whole = psgdsim.run(scenario, out=tmp_path / "whole")
    psgdsim.run(scenario | {"max_steps": 1}, out=folder)
    state = run_checkpoints.load(folder, 1)
    assert state.ranks[0].pop("calls") == CALLS_VERSION
    state.ranks[0] |= marks
    run_checkpoints.save(folder, state, 1)
    for step in (2, 3):
        said = []
        run = psgdsim.resume(folder, overrides=f"max_steps={step}", announce=said.append)
        assert any("computed from the start" in line for line in said) is (step == 2 and marks != CURRENT)
    assert run.summary["params_sha256"] == whole.summary["params_sha256"]
    assert (folder / "steps.csv").read_bytes() == (whole.folder / "steps.csv").read_bytes()
