"""The checkpoints that the simulated ranks write, in virtual time; `resuming` writes the run folder's files."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from psgdsim.base.types import Params, Personal, PyTree
from psgdsim.base.units import horizon
from psgdsim.core.node import snapshot
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.trace import WRITING, Mark
from psgdsim.scenario.building.device_memory import state_nbytes
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.process import Process
from psgdsim.sim.ranks.services import Run


class Written(NamedTuple):
    """One rank's shard of a checkpoint: its program's state, the state's size [byte], and its models."""

    state: PyTree
    nbytes: int
    models: Sequence[Params]


@dataclass
class Checkpoint:
    """The states after a step by rank, each rank's place in its log, and the workers' local parameters."""

    step: int = 0
    ranks: dict[int, Written] = field(default_factory=dict)
    marks: dict[int, Mark] = field(default_factory=dict)
    personal: Personal = field(default_factory=dict)

    @property
    def first(self) -> Written:
        """The shard of the lowest rank."""
        return self.ranks[min(self.ranks)]

    def has_all(self, writers: Collection[int]) -> bool:
        """Return whether the checkpoint has a shard from each of these ranks."""
        return len(self.ranks) >= len(writers) and all(rank in self.ranks for rank in writers)


class Both(NamedTuple):
    """A rank's two states with `timed_as`: the large model's, which sets the time, and the small model's."""

    large: PyTree
    small: PyTree


def timed_schedule(experiment: Experiment) -> Schedule:
    """Return a run's schedule, without checkpoints if these would take no time and never be read."""
    if experiment.times_checkpoints:
        return experiment.task.schedule
    return replace(experiment.task.schedule, checkpoint_every=None, checkpoint_seconds=None)


class Saving:
    """The checkpointer, which chooses the steps to save and keeps the last complete checkpoint.

    Attributes:
        last: the last checkpoint that all counting ranks have written; at first, step 0 without any state.
        since: when that checkpoint was written, or read at a restart [s].
        due_at: the time after which the next step that ends is saved [s].
        has_states: whether the programs hand over their states, as a restart needs.
    """

    def __init__(self, run: Run) -> None:
        self._run = run
        self._settings = run.experiment.scenario.checkpoint
        self._schedule = timed_schedule(run.experiment)
        self._interval = self._schedule.checkpoint_seconds or math.inf
        self.last = Checkpoint()
        self.has_states = True
        self.begin(0.0)

    def begin(self, now: float) -> None:
        """Count the interval from `now` [s], when training begins after the last checkpoint."""
        self._open: dict[int, Checkpoint] = {}  # by step, those that some rank has yet to write
        self._front = self.last.step  # the last step for which it is decided whether to save
        self.since = now
        self.due_at = now + self._interval

    def pass_until(self, step: int) -> None:
        """Record that a rank ends all steps up to this one before `due_at`."""
        self._front = max(self._front, step)

    def next_step(self, after: int) -> float:
        """Return the next step that is known to be saved."""
        steps = [step for step in self._open if step > after]
        every = self._schedule.checkpoint_every
        if every is not None:
            steps.append((after // every + 1) * every)
        return min(steps, default=math.inf)

    def _is_due(self, step: int, now: float) -> bool:
        """Return whether to save after a step; the first rank to get there decides for all."""
        if self._front < step < self._schedule.last_step:
            self._front = step
            if horizon(now) >= self.due_at or self._schedule.is_checkpoint(step):
                self._open[step] = Checkpoint(step)
                self.due_at = math.inf
        return step in self._open

    async def write(self, node: Process, step: int, state: PyTree) -> int | None:
        """Simulate writing a rank's state, and return its size [byte]; None if the step is not saved."""
        if not self._is_due(step, node.now):
            return None
        nbytes = state_nbytes(state.large if isinstance(state, Both) else state)
        if self._settings is not None and self._settings.write_rate is not None:
            await node.pause(nbytes / self._settings.write_rate, WRITING)
        if node.thaw is not None:
            await node.sleep_until(node.thaw)
        return nbytes

    def reading_seconds(self) -> float:
        """Return how long the ranks take to read the last checkpoint, each its own part [s]."""
        if self._settings is None or not self._settings.read_rate:
            return 0.0
        nbytes = max((each.nbytes for each in self.last.ranks.values()), default=0)
        return float(nbytes / self._settings.read_rate)

    def add(self, node: Process, state: PyTree, nbytes: int) -> None:
        """Store the state that a rank has written at the end of its step."""
        checkpoint = self._open.get(node.step)
        if checkpoint is None:  # a later one was completed while the rank wrote this one
            return
        if state is None:
            self.has_states = False
        if not checkpoint.ranks:
            self.due_at = node.now + self._interval
        checkpoint.ranks[node.rank] = Written(snapshot(state), nbytes, node.models)
        checkpoint.marks[node.rank] = node.log.mark()
        self.look()

    def look(self) -> None:
        """Adopt the latest checkpoint that lacks no rank; the loss of a worker may complete one, too."""
        run = self._run
        writers = run.members.counting
        whole = [step for step, each in self._open.items() if each.has_all(writers)]
        if not (writers and whole):
            return
        self.last = self._open[max(whole)]
        self.since = run.env.now
        for node in run.nodes:  # ranks that write nothing go back to where they are now
            self.last.marks.setdefault(node.rank, node.log.mark())
        self.last.personal = run.personal.latest(run.nodes)
        self._open = {step: each for step, each in self._open.items() if step > self.last.step}
