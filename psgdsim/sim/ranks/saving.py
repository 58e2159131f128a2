"""The checkpoints that the simulated ranks write, in virtual time; `ranks.resuming` writes the run folder's files."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from psgdsim.base.lazy import jax
from psgdsim.base.types import Personal
from psgdsim.base.units import horizon
from psgdsim.core.node import snapshot
from psgdsim.core.trace import Mark
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.personal import PersonalModels
from psgdsim.sim.ranks.rank import Rank


class Written(NamedTuple):
    """One rank's part of a checkpoint: its program's state and the size of that [byte], and its models."""

    state: Any
    nbytes: int
    models: Sequence[Any]


@dataclass
class Checkpoint:
    """The states after a step by rank, each rank's place in its log, and the workers' local parameters."""

    step: int = 0
    ranks: dict[int, Written] = field(default_factory=dict)
    marks: dict[int, Mark] = field(default_factory=dict)
    personal: Personal = field(default_factory=dict)


class Both(NamedTuple):
    """A rank's state with `timed_as`: that of the large model, which takes the time, and that of the small one."""

    large: Any
    small: Any


def state_nbytes(state: Any) -> int:
    """Return the size of the arrays in a state [byte]; one that occurs several times counts once."""
    state = state.large if isinstance(state, Both) else state
    arrays = {id(leaf): leaf for leaf in jax.tree.leaves(state) if hasattr(leaf, "dtype")}
    return sum(math.prod(array.shape) * array.dtype.itemsize for array in arrays.values())


class Saving:
    """Chooses the steps to save, and keeps the last checkpoint that all ranks in `writers()` have written.

    Attributes:
        last: that checkpoint; at first, that of step 0 without any state.
        since: when that was written, or read at a restart [s].
        due_at: the time after which the next step that ends is saved [s].
        has_states: whether the programs hand over their states, as a restart needs.
    """

    def __init__(
        self,
        experiment: Experiment,
        nodes: Sequence[Rank],
        personal: PersonalModels,
        writers: Callable[[], Collection[int]],
    ) -> None:
        assert experiment.scenario.checkpoint is not None
        self._schedule, self._rate = experiment.task.schedule, experiment.scenario.checkpoint.write_rate
        self._nodes, self._personal, self._writers = nodes, personal, writers
        self.last, self.has_states = Checkpoint(), True
        self.begin(0.0)

    def begin(self, now: float) -> None:
        """Count the interval from `now` [s], when training begins after the last checkpoint."""
        self._open: dict[int, Checkpoint] = {}
        self._front, self.since = self.last.step, now
        self.due_at = now + (self._schedule.checkpoint_seconds or math.inf)

    def pass_until(self, step: int) -> None:
        """Record that a rank ends all steps up to this one before `due_at`."""
        self._front = max(self._front, step)

    def next_step(self, after: int) -> float:
        """Return the next step that is known to be saved."""
        every = self._schedule.checkpoint_every
        regular = math.inf if every is None else (after // every + 1) * every
        return min([regular, *(step for step in self._open if step > after)])

    def is_due(self, step: int, now: float) -> bool:
        """Return whether to save after a step; the first rank to get there decides for all."""
        if self._front < step < self._schedule.last_step:
            self._front = step
            if horizon(now) >= self.due_at or self._schedule.is_checkpoint(step):
                self._open[step], self.due_at = Checkpoint(step), math.inf
        return step in self._open

    def seconds(self, nbytes: int) -> float:
        """Return how long a rank takes to write a state [s]."""
        return 0.0 if self._rate is None else nbytes / self._rate

    def add(self, node: Rank, state: Any, nbytes: int) -> None:
        """Take the state that a rank has written at the end of its step."""
        if (checkpoint := self._open.get(node.step)) is None:
            return
        self.has_states &= state is not None
        if not checkpoint.ranks:
            self.due_at = node.now + (self._schedule.checkpoint_seconds or math.inf)
        checkpoint.ranks[node.rank] = Written(snapshot(state), nbytes, node.models)
        checkpoint.marks[node.rank] = node.log.mark()
        self.look()

    def look(self) -> None:
        """Adopt the latest checkpoint that lacks no rank; the loss of a worker may complete one, too."""
        writers = self._writers()
        whole = [step for step, each in self._open.items() if writers and all(rank in each.ranks for rank in writers)]
        if whole:
            self.last, self.since = self._open[max(whole)], self._nodes[0].now
            self.last.marks = {node.rank: node.log.mark() for node in self._nodes} | self.last.marks
            self.last.personal = self._personal.latest(self._nodes)
            self._open = {step: each for step, each in self._open.items() if step > self.last.step}
