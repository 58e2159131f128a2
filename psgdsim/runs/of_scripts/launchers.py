"""Where the processes of a script are started."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from psgdsim.base.errors import ScenarioError
from psgdsim.runs.preflight import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import Hosts
from psgdsim.scenario.schema import RealMode
from psgdsim.scripts.processes import Launcher, OnThisMachine


@contextmanager
def launcher_for(scenario: Scenario, mode: Mode, machines: Hosts | None) -> Iterator[Launcher]:
    """Return the launcher of a run, for the length of a block."""
    assert scenario.script is not None
    if machines is not None or (mode == "real" and scenario.real != RealMode()):
        raise ScenarioError("real: a script runs only on this machine")
    yield OnThisMachine(scenario.world_size, scenario.script.nproc_per_node or scenario.world_size)
