"""The scenarios that are shipped, and the settings that each can be swept over."""

from __future__ import annotations

from pathlib import Path

from psgdsim.scenario import load
from psgdsim.scenario.sweep import as_overrides, combinations

SCENARIOS = sorted((Path(__file__).parents[3] / "scenarios").glob("*.yaml"))


def rows(path: Path) -> list[list[str]]:
    """Return the overrides of each of the settings of its `sweep`, such as `["codec={kind: sign}", "max_steps=3"]`."""
    sweep = load(path).sweep
    if sweep is None or not sweep.settings:
        return []
    return [as_overrides(sweep, setting) for setting in combinations(sweep.model_copy(update={"grid": {}}), {})]
