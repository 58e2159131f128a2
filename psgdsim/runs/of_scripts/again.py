"""The record of a finished run, on the clock of a changed scenario."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from psgdsim.base.errors import ScenarioError, listed
from psgdsim.core.trace import Outcome
from psgdsim.runs.of_scripts.outcome import timed_outcome
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.script import of_execution
from psgdsim.scenario.stored import scenario_data
from psgdsim.scripts import record as records


def timed_again(changed: Scenario, folder: Path) -> tuple[Experiment, Outcome]:
    """Simulate the record in a run folder with other settings.

    Raises:
        ScenarioError: the script would compute something else with them, or make further steps.
    """
    record = records.read(folder)
    before, after = _of_execution(scenario_data(folder)), _of_execution(changed.model_dump(mode="json"))
    keys = [key for key in before if before[key] != after[key]]
    if (changed.max_steps or 0) > record.num_steps and changed.max_steps != scenario_data(folder)["max_steps"]:
        keys.append("max_steps")
    if keys:
        raise ScenarioError(f"{listed(keys)}: this change needs a new run, because the script must be executed again")
    experiment, outcome, _ = timed_outcome(changed, record, "sim", None)[0]
    return experiment, outcome


def _of_execution(data: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out folders, which may be written in several ways, and the seed, which also draws the clock's times."""
    path = Path(data["script"]["path"] or "").name
    return of_execution(data) | {"script.path": path, "script.record": None, "seed": None}
