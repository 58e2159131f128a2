"""Drawn scenarios in real mode, on TCP and on gloo: an interrupted and resumed run gives the simulation's model.

An asynchronous run has no such twin. It must stop by its evaluations, and lose none of them.

`pytest tests/real/test_combinations.py --combinations 40` draws more.
"""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from builders.scenarios import HEARTBEAT_TIMEOUT
from draws.combinations import Draw, is_accepted
from rank_plugins import low_limits

import psgdsim
from psgdsim.core import run_checkpoints
from psgdsim.runs.retiming import is_timing_independent
from psgdsim.scenario import from_dict

pytestmark = pytest.mark.real

NOT_FOR_TWINS = {"changes", "timed_as", "epochs", "target", "target_accuracy"}


def has_a_twin(scenario: dict[str, Any]) -> bool:
    """Whether real mode runs a scenario for all its steps, with values that do not depend on the clock."""
    if NOT_FOR_TWINS & scenario.keys() or not is_accepted(scenario):
        return False
    resolved = from_dict(scenario)
    return (
        resolved.model.build().facts.has_values
        and resolved.strategy.build().is_lock_step
        and is_timing_independent(resolved)
    )


def is_for_an_engine(scenario: dict[str, Any]) -> bool:
    return has_a_twin(scenario) and not from_dict(scenario).strategy.build().num_servers


def is_asynchronous(scenario: dict[str, Any]) -> bool:
    """Whether real mode runs a scenario for all its steps, and its ranks do not meet for evaluations."""
    if (NOT_FOR_TWINS | {"faults", "max_time"}) & scenario.keys() or not is_accepted(scenario):
        return False
    resolved = from_dict(scenario)
    is_quick = resolved.strategy.parameters.get("local_epochs") is None
    return is_quick and resolved.model.build().facts.has_values and not resolved.strategy.build().is_lock_step


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(low_limits.__file__).parents[1]), prepend=os.pathsep)


def copy_as_killed(stage: str) -> None:
    if stage == "saving":
        shutil.copytree("whole", "killed")


@pytest.fixture
def twins():
    """Return a function that runs a scenario in both modes; the real run resumes from a checkpoint halfway."""

    def run(drawn: dict[str, Any], collectives: str) -> tuple[psgdsim.RunResult, psgdsim.RunResult]:
        scenario = drawn | {
            "execution": "exact",
            "plugins": [*drawn.get("plugins", ()), low_limits.__name__],
            "checkpoint": {"every": "3 steps", "keep": 9},
            "real": {"heartbeat_timeout": HEARTBEAT_TIMEOUT, "collectives": collectives},
        }
        print(json.dumps(scenario))  # shown if the law fails

        simulated = psgdsim.run(scenario, out="sim")
        whole = psgdsim.run(scenario, mode="real", out="whole", stage=copy_as_killed)
        run_checkpoints.remove_after(Path("killed"), 3)
        resumed = psgdsim.resume("killed")
        assert resumed.summary["resumed"][0]["after_step"] == 3
        assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]
        assert resumed.summary["samples"] == simulated.summary["samples"]
        return whole, simulated

    return run


def test_on_tcp_a_combination_has_the_bits_of_its_simulation(real_combination, twins):
    real, simulated = twins(Draw(real_combination, has_a_twin, world_size=3).whole(), "tcp")
    assert real.summary["params_sha256"] == simulated.summary["params_sha256"]


@pytest.mark.extra
def test_two_gloo_workers_match_the_simulation_bit_for_bit(real_combination, twins):
    """A sum of two numbers is the same in any order."""
    pytest.importorskip("torch")
    real, simulated = twins(Draw(real_combination, is_for_an_engine, world_size=2).whole(), "gloo")
    np.testing.assert_equal(real.params, simulated.params)


def test_an_asynchronous_combination_keeps_its_evaluations_and_stops_at_its_target(real_combination):
    scenario = Draw(real_combination, is_asynchronous, world_size=3).whole() | {
        "max_steps": 30,
        "evaluate": {"every": "1 step"},
        "checkpoint": {"every": "3 steps", "keep": 99},
        "real": {"heartbeat_timeout": HEARTBEAT_TIMEOUT},
    }
    losses = psgdsim.run(scenario, out="sim").evals["train_loss"]
    target = float(np.median(losses))
    scenario["target"] = {"metric": "train_loss", "value": target}
    print(json.dumps(scenario))  # shown if the law fails

    whole = psgdsim.run(scenario, mode="real", out="whole", stage=copy_as_killed)
    run_checkpoints.remove_after(Path("killed"), 3)
    resumed = psgdsim.resume("killed")
    assert resumed.summary["resumed"][0]["after_step"] == 3 or whole.evals["step"][-1] < 3
    for run in (whole, resumed):
        steps, losses = run.evals["step"].tolist(), run.evals["train_loss"]
        assert steps == list(range(1, len(steps) + 1))
        assert (run.summary["ended_by"] == "target") == (min(losses) <= target)
        if from_dict(scenario).strategy.build().num_servers:  # gossip's other workers move on after rank 0's end
            assert steps[-1] == run.summary["steps"]
            assert steps[-1] == 30 or losses[-1] <= target
