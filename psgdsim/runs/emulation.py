"""The bridge between the two drivers: an emulated real run takes its timing from the simulator's models."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from psgdsim.real.coordinator.group import ProcessGroup
from psgdsim.scenario.experiment import Experiment


def group_factory(experiment: Experiment, *, has_hosts: bool) -> Callable[..., ProcessGroup]:
    """Return the constructor of a real run's process group, emulated or not.

    Raises:
        ScenarioError: it cannot be emulated as it asks to be.
    """
    if experiment.scenario.real.emulate == "none":
        return ProcessGroup
    from psgdsim.real.emulation import limits
    from psgdsim.real.emulation.group import EmulatedGroup
    from psgdsim.runs.emulated_cluster import SimulatedCluster

    limits.check(experiment.scenario, has_hosts=has_hosts)
    return partial(EmulatedGroup, SimulatedCluster(experiment))
