"""Real runs on one machine, with the scenario's links, compute times and faults.

This is the coordinator's side, which needs both drivers. Ranks (`real.worker.paced_node`) report each operation to the
process `group`, and continue when the simulated `cluster` has finished that operation. With `kernel`, messages cross
real links instead (`kernel_links`). Read `group` first.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from psgdsim.real.coordinator.group import ProcessGroup
from psgdsim.real.launchers.reboots import KnownMachines
from psgdsim.scenario.experiment import Experiment


def group_factory(experiment: Experiment, *, has_hosts: bool) -> Callable[..., ProcessGroup]:
    """Return the process group constructor, emulated or not, for all attempts of a real run.

    Raises:
        ScenarioError: the scenario cannot be emulated as `real.emulate` requests.
    """
    if experiment.scenario.real.emulate == "none":
        return partial(ProcessGroup, known=KnownMachines(experiment.scenario.real.join_timeout))
    from psgdsim.runs.emulation import limits
    from psgdsim.runs.emulation.cluster import SimulatedCluster
    from psgdsim.runs.emulation.group import EmulatedGroup

    limits.check(experiment.scenario, has_hosts=has_hosts)
    step_faults: list[tuple[float, int, int]] = []  # shared by the attempts of the run

    def make_group(*arguments: Any, **options: Any) -> ProcessGroup:
        return EmulatedGroup(SimulatedCluster(experiment, step_faults), *arguments, **options)

    return make_group
