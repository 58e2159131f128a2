"""The checkpoints that the simulated ranks write, in virtual time; `resuming` writes the run folder's files."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from psgdsim.base.types import Params, PersonalParams, PyTree
from psgdsim.base.units import horizon
from psgdsim.core.node import snapshot
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.trace import WRITE_EVENT, RewindPoint
from psgdsim.scenario.building.device_memory import state_nbytes
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext


class CheckpointShard(NamedTuple):
    """One rank's shard of a checkpoint: the program's state, the state's size [byte], and the models."""

    state: PyTree
    nbytes: int
    models: Sequence[Params]


@dataclass
class SimCheckpoint:
    """The states after a step by rank, each rank's log position, and the workers' local parameters."""

    step: int = 0
    ranks: dict[int, CheckpointShard] = field(default_factory=dict)
    marks: dict[int, RewindPoint] = field(default_factory=dict)
    personal: PersonalParams = field(default_factory=dict)

    @property
    def first_shard(self) -> CheckpointShard:
        """The shard of the lowest rank."""
        return self.ranks[min(self.ranks)]

    def has_all(self, writers: Collection[int]) -> bool:
        """Return whether the checkpoint has a shard from each rank in `writers`."""
        return len(self.ranks) >= len(writers) and all(rank in self.ranks for rank in writers)


class TimedAsState(NamedTuple):
    """A rank's two states with `timed_as`: the large model's, which sets the time, and the small model's."""

    large: PyTree
    small: PyTree


def timed_schedule(experiment: Experiment) -> Schedule:
    """Return a run's schedule, omitting checkpoints that would take no time and never be read."""
    if experiment.times_checkpoints:
        return experiment.task.schedule
    return replace(experiment.task.schedule, checkpoint_every=None, checkpoint_seconds=None)


class SimCheckpointer:
    """The checkpointer, which chooses the steps to save and keeps the last complete checkpoint.

    Attributes:
        last: the last checkpoint that all counting ranks have written; at first, step 0 without any state.
        saved_at: when that checkpoint was written, or read at a restart [s].
        due_at: the time after which the next step that ends is saved [s].
        has_states: whether the programs hand over their states, as a restart needs.
    """

    def __init__(self, run: SimContext) -> None:
        self._run = run
        self._settings = run.experiment.scenario.checkpoint
        self._schedule = timed_schedule(run.experiment)
        self._interval = self._schedule.checkpoint_seconds or math.inf
        self.last = SimCheckpoint()
        self.has_states = True
        self.restart_interval(0.0)

    def restart_interval(self, now: float) -> None:
        """Count the interval from `now` [s], when training begins after the last checkpoint."""
        self._incomplete: dict[int, SimCheckpoint] = {}  # by step, those that some rank has yet to write
        self._decided_step = self.last.step  # the last step for which it is decided whether to save
        self.saved_at = now
        self.due_at = now + self._interval

    def pass_until(self, step: int) -> None:
        """Record that a rank ends all steps up to this one before `due_at`."""
        self._decided_step = max(self._decided_step, step)

    def next_step(self, after: int) -> float:
        """Return the next step that is known to be saved."""
        steps = [step for step in self._incomplete if step > after]
        every = self._schedule.checkpoint_every
        if every is not None:
            steps.append((after // every + 1) * every)
        return min(steps, default=math.inf)

    def _is_due(self, step: int, now: float) -> bool:
        """Return whether to save after a step; the first rank to get there decides for all."""
        if self._decided_step < step < self._schedule.last_step:
            self._decided_step = step
            if horizon(now) >= self.due_at or self._schedule.is_checkpoint(step):
                self._incomplete[step] = SimCheckpoint(step)
                self.due_at = math.inf
        return step in self._incomplete

    async def write(self, node: RankProcess, step: int, state: PyTree) -> int | None:
        """Simulate writing a rank's state, and return the size [byte]; None if the step is not saved."""
        if not self._is_due(step, node.now):
            return None
        nbytes = state_nbytes(state.large if isinstance(state, TimedAsState) else state)
        if self._settings is not None and self._settings.write_rate is not None:
            await node.pause(nbytes / self._settings.write_rate, WRITE_EVENT)
        if node.thaw is not None:
            await node.sleep_until(node.thaw)
        return nbytes

    def reading_seconds(self) -> float:
        """Return how long the ranks take to read the last checkpoint, one shard per rank [s]."""
        if self._settings is None or not self._settings.read_rate:
            return 0.0
        nbytes = max((shard.nbytes for shard in self.last.ranks.values()), default=0)
        return float(nbytes / self._settings.read_rate)

    def add_shard(self, node: RankProcess, state: PyTree, nbytes: int) -> None:
        """Store the state that a rank has written at the end of a step."""
        checkpoint = self._incomplete.get(node.step)
        if checkpoint is None:  # a later one was completed while the rank wrote this one
            return
        if state is None:
            self.has_states = False
        if not checkpoint.ranks:
            self.due_at = node.now + self._interval
        checkpoint.ranks[node.rank] = CheckpointShard(snapshot(state), nbytes, node.models)
        checkpoint.marks[node.rank] = node.log.mark()
        self.commit_complete()

    def commit_complete(self) -> None:
        """Adopt the latest checkpoint that lacks no rank; the loss of a worker may complete one, too."""
        run = self._run
        writers = run.members.counting_ranks
        complete = [step for step, checkpoint in self._incomplete.items() if checkpoint.has_all(writers)]
        if not (writers and complete):
            return
        self.last = self._incomplete[max(complete)]
        self.saved_at = run.env.now
        for node in run.nodes:  # ranks that write nothing go back to where they are now
            self.last.marks.setdefault(node.rank, node.log.mark())
        self.last.personal = run.personal.latest(run.nodes)
        self._incomplete = {step: checkpoint for step, checkpoint in self._incomplete.items() if step > self.last.step}
