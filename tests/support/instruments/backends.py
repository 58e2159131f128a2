"""Builds all shipped scenarios, rows included, as the coordinator of a real run does; none starts jax's backend."""

from __future__ import annotations

from jax._src import xla_bridge
from snapshots.scenario_rows import SCENARIOS, rows

from psgdsim import scenario
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.rules import warnings_before

for path in SCENARIOS:
    for overrides in ([], *rows(path)):
        list(warnings_before(build(scenario.load(path, overrides=overrides), is_timed=False)))
        if xla_bridge.backends_are_initialized():
            raise SystemExit(f"{path.name} {' '.join(overrides)}: building it starts jax's backend")
