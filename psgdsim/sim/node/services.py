"""The parts of a simulation that nodes use."""

from __future__ import annotations

from typing import Protocol

from psgdsim.sim.collectives.dispatcher import CollectiveDispatcher
from psgdsim.sim.node.programs import ProgramSupervisor
from psgdsim.sim.node.steps import StepEndHandler
from psgdsim.sim.ranks.deferred_checks import DeferredChecks
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.recovery.saving import SimCheckpointer
from psgdsim.sim.skipping import StepSkipper
from psgdsim.sim.values import ValueBackend


class NodeContext(SimContext, Protocol):
    """A node's view of the simulation; `Simulation` documents the parts."""

    programs: ProgramSupervisor
    steps: StepEndHandler
    sizes: FrameSizeCache
    late_checks: DeferredChecks
    meetings: CollectiveDispatcher
    resuming: ResumeManager
    saving: SimCheckpointer
    skipping: StepSkipper | None

    def values_of(self, node: RankProcess, /) -> ValueBackend:
        """Return the backend that computes a rank's values."""
