"""The checkpoints that the simulated ranks write, in virtual time; `resuming` writes the run folder's files."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from psgdsim.base.types import Params, PersonalParams, PyTree
from psgdsim.core.node import snapshot
from psgdsim.core.trace import WRITE_EVENT, RewindPoint
from psgdsim.scenario.building.device_memory import state_nbytes
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.restart_policy import RestartPolicy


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


class SimCheckpointer:
    """The checkpointer, which collects the ranks' states and keeps the last complete checkpoint.

    Attributes:
        last: the last checkpoint that all counting ranks have written; at first, step 0 without any state.
        policy: decides which steps are saved.
    """

    def __init__(self, run: SimContext) -> None:
        self._run = run
        self.policy = RestartPolicy(run.experiment)
        self.last = SimCheckpoint()
        self.forget_incomplete()

    def forget_incomplete(self) -> None:
        """Begin after the last checkpoint."""
        self._incomplete: dict[int, SimCheckpoint] = {}  # by step, those that some rank has yet to write
        self._decided_step = self.last.step  # the last step for which it is decided whether to save

    def pass_until(self, step: int) -> None:
        """Record that a rank ends all steps up to this one before `due_at`."""
        self._decided_step = max(self._decided_step, step)

    def next_step(self, after: int) -> float:
        """Return the next step that is known to be saved."""
        return min([self.policy.next_step(after), *(step for step in self._incomplete if step > after)])

    def _is_due(self, step: int, now: float) -> bool:
        """Return whether to save after a step; the first rank to get there decides for all."""
        if self._decided_step < step:
            self._decided_step = step
            if self.policy.is_due(step, now):
                self._incomplete[step] = SimCheckpoint(step)
                self.policy.due_at = math.inf
        return step in self._incomplete

    async def write(self, node: RankProcess, step: int, state: PyTree) -> int | None:
        """Simulate writing a rank's state, and return the size [byte]; None if the step is not saved."""
        if not self._is_due(step, node.now):
            return None
        nbytes = state_nbytes(state.large if isinstance(state, TimedAsState) else state)
        await node.pause(self.policy.writing_seconds(nbytes), WRITE_EVENT)
        if node.thaw is not None:
            await node.sleep_until(node.thaw)
        return nbytes

    def add_shard(self, node: RankProcess, state: PyTree, nbytes: int) -> None:
        """Store the state that a rank has written at the end of a step."""
        checkpoint = self._incomplete.get(node.step)
        if checkpoint is None:  # a later one was completed while the rank wrote this one
            return
        if state is None:
            self.policy.has_states = False
        if not checkpoint.ranks:
            self.policy.begin_interval(node.now)
        checkpoint.ranks[node.rank] = CheckpointShard(snapshot(state), nbytes, list(node.models))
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
        self.policy.record_checkpoint(self.last.step, run.env.now)
        for node in run.nodes:  # ranks that write nothing go back to where they are now
            self.last.marks.setdefault(node.rank, node.log.mark())
        self.last.personal = run.personal.latest(run.nodes)
        self._incomplete = {step: checkpoint for step, checkpoint in self._incomplete.items() if step > self.last.step}
