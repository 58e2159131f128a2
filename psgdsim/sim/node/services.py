"""The parts of a simulation that its nodes use."""

from __future__ import annotations

from typing import Protocol

from psgdsim.sim.collectives.meetings import Meetings
from psgdsim.sim.node.programs import Programs
from psgdsim.sim.node.steps import StepEnds
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.ranks.late_checks import LateChecks
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.ranks.services import Run
from psgdsim.sim.recovery.resuming import Resuming
from psgdsim.sim.recovery.saving import Saving
from psgdsim.sim.skipping import Skipping
from psgdsim.sim.values import Values


class Services(Run, Protocol):
    """A simulation as its nodes see it; `Simulation` documents the parts."""

    programs: Programs
    steps: StepEnds
    sizes: FrameSizes
    late_checks: LateChecks
    meetings: Meetings
    resuming: Resuming
    saving: Saving
    skipping: Skipping | None

    def values_of(self, node: Rank) -> Values:
        """Return the backend that computes a rank's values."""
