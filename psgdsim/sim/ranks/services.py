"""The parts of a simulation that every engine may rely on."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.cluster import Cluster
from psgdsim.sim.disturbances.faults import Faults
from psgdsim.sim.ranks.barrier import Barrier
from psgdsim.sim.ranks.failure import Failure
from psgdsim.sim.ranks.membership import Membership
from psgdsim.sim.ranks.personal import PersonalModels
from psgdsim.sim.ranks.process import Process
from psgdsim.sim.ways import Way


class Run(Protocol):
    """A simulation as the lower layers see it; higher ones extend this, and `Simulation` documents the parts."""

    experiment: Experiment
    env: Clock
    cluster: Cluster
    faults: Faults
    failure: Failure
    members: Membership
    barrier: Barrier
    personal: PersonalModels
    has_values: bool
    ways_used: set[Way]

    @property
    def nodes(self) -> Sequence[Process]:
        """The node of each rank."""
