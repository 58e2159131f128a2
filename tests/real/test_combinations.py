"""Drawn scenarios in real mode, on TCP and on gloo: an interrupted and resumed run gives the simulation's model.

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


@pytest.fixture
def twins(tmp_path, monkeypatch):
    """Return a function that runs a scenario in both modes; the real run resumes from a checkpoint halfway."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(low_limits.__file__).parents[1]), prepend=os.pathsep)

    def run(drawn: dict[str, Any], collectives: str) -> tuple[psgdsim.RunResult, psgdsim.RunResult]:
        scenario = drawn | {
            "execution": "exact",
            "plugins": [*drawn.get("plugins", ()), low_limits.__name__],
            "checkpoint": {"every": "3 steps", "keep": 9},
            "real": {"heartbeat_timeout": HEARTBEAT_TIMEOUT, "collectives": collectives},
        }
        print(json.dumps(scenario))  # shown if the law fails

        def copy_as_killed(stage: str) -> None:
            if stage == "saving":
                shutil.copytree("whole", "killed")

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
