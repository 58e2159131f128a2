"""The parts of a simulation that every engine may rely on."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.disturbances.cluster import SimCluster
from psgdsim.sim.disturbances.faults import SimFaultInjector
from psgdsim.sim.fast_paths import FastPath
from psgdsim.sim.ranks.barrier import StepBarrier
from psgdsim.sim.ranks.failure import FailureState
from psgdsim.sim.ranks.membership import SimMembership
from psgdsim.sim.ranks.personal import PersonalModels
from psgdsim.sim.ranks.process import RankProcess


class SimContext(Protocol):
    """The lower layers' view of a simulation, which higher layers extend; `Simulation` documents the parts."""

    experiment: Experiment
    env: VirtualClock
    cluster: SimCluster
    faults: SimFaultInjector
    failure: FailureState
    members: SimMembership
    barrier: StepBarrier
    personal: PersonalModels
    has_values: bool
    ways_used: set[FastPath]

    @property
    def nodes(self) -> Sequence[RankProcess]:
        """The node of each rank."""
