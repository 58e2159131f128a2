"""The state of the links at any time of a run."""

from __future__ import annotations

from typing import NoReturn

from psgdsim.base.per_rank import Parted
from psgdsim.scenario.disturbances.changes import Course
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.link_changes import Courses, LinkConditions
from psgdsim.sim.network.network import Network
from psgdsim.sim.notes import Notes
from psgdsim.topologies.base import Topology


class Links:
    """Applies a scenario's changes to a `network` that carries no messages, on a clock of its own."""

    def __init__(self, experiment: Experiment, topology: Topology) -> None:
        self._experiment = experiment
        self._topology = topology
        self._begin()

    def _begin(self) -> None:
        experiment = self._experiment
        self._env = Clock()
        self.network = Network(self._env, self._topology, experiment.scenario.network)
        self.notes = Notes(lambda: self._env.now, experiment.max_events)
        if not experiment.changes:
            return
        conditions = LinkConditions(self.network, _refuse_stop, lambda _link: None)
        courses = Courses(self._env, self._topology, conditions, self.notes, lambda: None)
        for i, change in enumerate(experiment.changes):
            assert isinstance(change, Course)
            courses.start(i, change)

    @property
    def next_change(self) -> float:
        """The time of the next change [s]; infinite if there is none."""
        return float(self._env.peek())

    def advance(self, time: float) -> bool:
        """Apply the changes up to a time [s], and return whether any link has changed."""
        before = self.network.num_changes
        while self.next_change <= time:
            self._env.step()
        return self.network.num_changes > before

    def go_to(self, time: float) -> None:
        """Set the state of a time [s], which may be an earlier one; `network` may then be a new object."""
        if time < self._env.now:
            self._begin()
        self.advance(time)

    def end(self, time: float) -> None:
        """Close the notes of the changes that last until the run ends [s]."""
        self.go_to(time)
        self._env.restart_at(time)
        self.notes.end_all()


def _refuse_stop(_link: int) -> NoReturn:
    raise Parted("changes (a link goes down)")
