"""Shortcuts for collectives whose end times the simulator computes without sending their messages.

Once the last worker has entered a collective, each worker's end time is known, and it is woken at that time. Any other
message in that period would share links with messages that are not simulated, so it raises `Crowded`, and the
simulation restarts without shortcuts. So does a fault that stops a rank meanwhile; to avoid that, the phases of a ring
that might last until such a fault are simulated message by message.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, Final, NamedTuple

import numpy as np
import simpy

from psgdsim.base.errors import ProgramError, SimulationError
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array
from psgdsim.base.units import ROUNDING
from psgdsim.core import wire
from psgdsim.core.collectives import RingInChunks, ring_all_reduce
from psgdsim.core.collectives.base import JOIN, Group
from psgdsim.core.node import Collective, Kernel, Node
from psgdsim.core.views.protocol import View
from psgdsim.sim import ways
from psgdsim.sim.network import ring_model
from psgdsim.sim.network.fluid import SAME_TIME
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.slow_start import SlowStart
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.process import Process
from psgdsim.sim.ranks.services import Run
from psgdsim.sim.shortcuts.all_to_all import AllToAlls, Stage, is_all_to_all, results_of
from psgdsim.sim.shortcuts.rings import Rings

MARGIN: Final = 2.0
"""A step is assumed to take at most this many times as long as the longest so far; a miss only costs a shortcut."""

_JOINED: Final = Kernel(JOIN.name, lambda total: (total,), forwards=(0,))
"""The last call of a ring, for which a frozen rank waits."""


class _Plan(NamedTuple):
    """How many phases of the ring with a tag take the shortcut; None for all."""

    view: View | None
    tag: str
    num_phases: int | None


_NO_PLAN: Final = _Plan(None, "", None)


class Crowded(SimulationError):
    """A message shares the network with a collective that was computed by a shortcut."""


class _End(simpy.Event):
    """The event that fires when a rank has finished the collective."""

    def fire_at(self, time: float, value: Any) -> None:
        """Fire at a future time [s]."""
        self._ok = True
        self._value = value
        self.env.schedule(self, delay=max(0.0, time - self.env.now))


@dataclass(frozen=True)
class _Call:
    """The arguments and the time of one rank's call.

    `end` fires when the rank has finished. Its value holds the sum, the seconds spent sending or receiving, and the
    sizes of the frames sent and of the tensors in them [byte].
    """

    time: float
    tag: str
    vector: Array
    end: _End


_Settled = tuple[ring_model.Course, Ints, Sequence[Any]]
"""A collective's timing, each rank's total of frames and of the tensors in them [byte], and each rank's result."""

_Settle = Callable[[Sequence[_Call]], Coroutine[Any, Any, _Settled]]


def _wake(calls: Sequence[_Call], course: ring_model.Course, sent: Ints, results: Sequence[Any]) -> None:
    """Let each rank continue when it has finished."""
    outcomes = zip(results, course.transfer.tolist(), sent.tolist(), strict=True)
    for call, end, outcome in zip(calls, course.ends.tolist(), outcomes, strict=True):
        call.end.fire_at(end, outcome)


def _are_alike(call: _Call, tag: str, vector: Array) -> bool:
    """Whether two ranks' calls have the same tag, shape and dtype."""
    return call.tag == tag and _kinds(call.vector) == _kinds(vector)


def _kinds(value: Any) -> list[tuple[Any, Any]]:
    return [(leaf.dtype, leaf.shape) for leaf in jax.tree.leaves(value)]


def _what(tag: str, vector: Array) -> str:
    """Describe the tag, dtype and shape on which ranks must agree."""
    return f"{tag!r} of " + ", ".join(f"{dtype}{list(shape)}" for dtype, shape in _kinds(vector))


def chunk_of(operation: Collective) -> float | None:
    """Return the amount that a ring forwards at once [byte]; None for whole parts."""
    return operation.nbytes if isinstance(operation, RingInChunks) else None


def _ready_by(node: Process, step: int, seconds: float) -> float:
    """Return a time [s] by which a rank has surely computed a step, given how long another took for one [s]."""
    if node.thaw is not None or not node.is_up:
        return math.inf
    processor = node.processor
    num_steps = step + 1 - node.log.step
    left = num_steps * max(seconds, processor.step_seconds) - sum(processor.begun)
    free_at = max(node.now, node.skips_until, processor.busy_until)
    return free_at + MARGIN * left * processor.factor


class Collectives:
    """The shortcuts of one run; for rings and all-to-alls of all workers, or of all members of a view.

    Times, bytes and link statistics equal those of simulating each message. So does each rank's time breakdown, if the
    rank computes until it enters the collective. If it only waits, messages already in flight to it count as transfer
    time only in a message-by-message simulation.
    """

    def __init__(self, run: Run, *, has_shortcuts: bool, is_vectorized: bool) -> None:
        experiment = run.experiment
        self._run = run
        self._env = run.env
        self._experiment = experiment
        self._transport = run.cluster.transport
        # The vectorized engine records the messages of a shortcut itself, so it may have a timeline.
        self._is_enabled = has_shortcuts and (is_vectorized or ways.SHORTCUTS.applies(experiment))
        may_lose_members = experiment.faults or run.members.is_elastic
        self._has_chunks = has_shortcuts and not may_lose_members
        self._ring_end = 0.0  # when the latest ring ends [s]
        self._all_to_all_end = 0.0
        self._view: View | None = None
        self._plan = _NO_PLAN  # of the latest ring
        self._calls: dict[int, _Call] = {}  # the calls of ranks that wait for the others
        self._inside: dict[int, str] = {}  # the tags of ranks that have entered and not finished
        self._choose(range(experiment.world_size))

    def _choose(self, members: Sequence[int]) -> None:
        """Make further collectives those of these workers."""
        self.rings = Rings(self._experiment, self._run.cluster.topology, members)
        self.all_to_alls = AllToAlls(self._experiment, self._run.cluster.topology, members)

    @property
    def _num(self) -> int:
        return len(self.rings.members)

    @property
    def is_busy(self) -> bool:
        """Whether a ring that all ranks have entered is yet to end."""
        return len(self._inside) > len(self._calls)

    def covers(self, operation: Collective) -> bool:
        """Return whether an operation has a shortcut."""
        if isinstance(operation, RingInChunks):  # without a shortcut, it is one of `pipelines`
            return self._has_chunks and self.rings.paths is not None
        if not self._is_enabled or self._num < 3:
            return False
        if is_all_to_all(operation):
            return self.rings.paths is not None and self.all_to_alls.star is not None
        return operation is ring_all_reduce and self.slow_start is None and self.rings.paths is not None

    def shortcut(
        self, node: Process, operation: Collective, member: Node, vector: Array, tag: str
    ) -> Coroutine[Any, Any, Any] | None:
        """Return the shortcut of a rank's call, or None; `member` is the rank itself, or its node in a view."""
        view = None if member is node else member.view
        if view is not None and self._is_enabled and view != self._view:
            self._view = view
            self._choose(view.members)
        if not self.covers(operation):
            return None
        may_be_stopped = view is not None or self._experiment.faults
        is_first = not self._calls and (view, tag) != (self._plan.view, self._plan.tag)
        if may_be_stopped and is_first:  # the first rank to enter decides for all
            self._plan = _Plan(view, tag, self._num_safe_phases(node, operation, vector))
        if self._plan.num_phases == 0:
            return None
        if is_all_to_all(operation):
            return self._take_stages(node, operation, vector, tag)
        return self._take(node, member, vector, tag, chunk_of(operation))

    def _num_safe_phases(self, first: Process, operation: Collective, vector: Array) -> int | None:
        """Return how many phases of a ring surely end before a fault stops a rank; None if all do.

        It is 0 if the network is in use, or if a rank might be through with these phases before all have entered.
        """
        faults = self._run.faults
        members = self.rings.members
        step = first.log.step
        # Without a vote, a rank may begin the next step, and crash there, while others are in the ring.
        last_step = step + 1 if self._view is None else step
        if self._transport.is_busy or faults.next_step(members) <= last_step:
            return 0
        seconds = first.processor.step_seconds
        entry = max(_ready_by(self._run.nodes[rank], step, seconds) for rank in members)
        if is_all_to_all(operation):  # it counts as one phase
            latest = np.array([self.all_to_alls.longest(operation, vector)])
            soonest = latest
        else:
            soonest, latest = self.rings.phase_ends(vector)
        num = int(np.searchsorted((entry + latest) * (1 + 3 * ROUNDING), faults.next_time(of_loss=True)))
        if num == len(latest):
            return None
        if num and first.now + soonest[num - 1] > entry:
            return num
        return 0

    def forget(self) -> None:
        """Prepare for steps that are made again."""
        self._plan = _NO_PLAN

    def interruption(self, rank: int) -> Crowded | None:
        """Return the error with which to begin again, if a rank stops while a shortcut relies on it."""
        if self._inside and rank in self.rings.members:
            return Crowded(f"rank {rank} stops during a collective")
        return None

    @cached_property
    def slow_start(self) -> SlowStart | None:
        """The TCP congestion windows of a chunked ring's connections."""
        links = self._run.cluster.topology.links
        return SlowStart.of(self._experiment.scenario.network.tcp_model, [link.bandwidth for link in links])

    def refuse(self, node: Process, tag: str) -> None:
        """Raise if a message must not be sent now because a rank is in a collective."""
        if self._env.now * (1 + SAME_TIME) < self._all_to_all_end:
            raise Crowded(f"rank {node.rank} sends {tag!r} during an all-to-all")
        if self._inside and self._plan.num_phases is None:  # a ring's later messages use links that its rank has left
            rank, name = next(iter(self._inside.items()))
            raise Crowded(f"rank {node.rank} sends {tag!r} while rank {rank} is in collective {name!r}")

    def waits_of(self, node: Process) -> list[str]:
        """Describe what a rank waits for, if it is waiting for others to enter a collective."""
        call = self._calls.get(node.rank)
        return [] if call is None else [f"the other workers in collective(tag={call.tag!r})"]

    # --- a ring all-reduce ------------------------------------------------------------------------------------

    async def _take(self, node: Process, member: Node, vector: Array, tag: str, chunk: float | None) -> Any:
        """Simulate `collectives.ring_all_reduce`, or `RingInChunks` with a `chunk` size [byte]."""
        num_phases = self._plan.num_phases
        total = await self._meet(node, vector, tag, lambda calls: self._settle(node, calls, chunk))
        if num_phases is None:
            return total
        return await self._finish(member, vector, tag, num_phases, total)

    async def _meet(self, node: Process, vector: Array, tag: str, settle: _Settle) -> Any:
        """Wait for the end of a collective, and return its result; the last rank to enter settles it for all."""
        self._run.ways_used.add(ways.SHORTCUTS)
        self._check(node, vector, tag)
        self._inside[node.rank] = tag
        call = _Call(node.now, tag, vector, _End(self._env))
        self._calls[node.rank] = call
        node.log.enter("wait")
        try:
            if len(self._calls) == self._num:
                calls = [self._calls[rank] for rank in self.rings.members]
                self._calls = {}
                _wake(calls, *await settle(calls))
            total, seconds, sizes = await wait(call.end)
        finally:
            node.log.leave("wait")
            del self._inside[node.rank]
        # The whole collective was logged as a wait, but part of it was spent on messages.
        node.log.charge_wait("transfer", seconds)
        node.log.count_sent(*sizes)
        return total

    async def _finish(self, member: Node, vector: Array, tag: str, first_phase: int, total: Any) -> Any:
        """Send the remaining messages of a ring, so that a fault can interrupt it; its sum is known already."""
        group = Group(member, None)
        rings = self.rings  # a new view may replace them meanwhile
        dst = (group.place + 1) % group.size
        src = (group.place - 1) % group.size
        for phase in range(first_phase, rings.num_phases):
            await group.exchange(dst, rings.part(vector, group.place - phase), src, f"{tag} p{phase}")
        return (await member.compute(_JOINED, total))[0]

    def _check(self, node: Process, vector: Array, tag: str) -> None:
        wire.check_tag(f"{tag} rs{self._num - 2}")
        if node.rank >= self._experiment.world_size or node.rank in self._inside:
            raise ProgramError(
                f"rank {node.rank}: collective {tag!r}: expected a worker that is in no other collective; got "
                f"{self._inside.get(node.rank, 'a server')!r}"
            )
        if not self._inside and self._transport.is_busy:
            raise Crowded(f"rank {node.rank} begins collective {tag!r} while a message is in flight")
        rank, first = next(iter(self._calls.items()), (node.rank, None))
        if first is not None and not _are_alike(first, tag, vector):
            raise ProgramError(
                f"rank {node.rank}: collective {_what(tag, vector)}: expected the same as on rank {rank}, "
                f"{_what(first.tag, first.vector)}"
            )

    async def _settle(self, node: Process, calls: Sequence[_Call], chunk: float | None) -> _Settled:
        """Compute the ring's timing and its sum."""
        course, sent = self.course(calls[0].vector, np.array([call.time for call in calls]), chunk)
        total = await node.compute(ring_model.SUM, [call.vector for call in calls])
        return course, sent, [total] * len(calls)

    def course(self, vector: Array, starts: Floats, chunk: float | None) -> tuple[ring_model.Course, Ints]:
        """Compute the ring's timing for vectors like this one, and record its link traffic.

        Returns the timing and, for each rank, the total size of the frames that it sends and of the tensors in them
        [byte].
        """
        found, sent, _ = self.rings.ring(vector, chunk, self._plan.num_phases)
        if self.slow_start is not None:
            begins = starts + self.slow_start.waits(found.ways.paths, sent[:, 0], starts)
            course = found.course(begins)
            course = dataclasses.replace(course, transfer=course.transfer + begins - starts)
        else:
            course = found.course(starts)
        self._book(course, self._all_to_all_end)
        self._ring_end = float(course.ends.max())
        return course, sent

    def _book(self, course: ring_model.Course, free_at: float) -> None:
        """Record a collective's traffic, unless it would meet an earlier one's, which ends at `free_at` [s]."""
        if course.traffic.start * (1 + SAME_TIME) < free_at:
            raise Crowded("a collective begins while the messages of another are in flight")
        self._run.cluster.link_stats.book(course.traffic)
        self._run.ways_used.add(ways.SHORTCUTS)

    # --- all-to-alls ------------------------------------------------------------------------------------------

    async def _take_stages(self, node: Process, operation: Collective, value: Any, tag: str) -> Any:
        """Simulate a collective of `direct`, one all-to-all after the other."""
        stages = self.all_to_alls.stages(operation, value)

        async def settle(stage: Stage, calls: Sequence[_Call]) -> _Settled:
            course, _ = self.course_of_stage(stage, np.array([call.time for call in calls]))
            values = [call.vector for call in calls]
            if stage is not stages[-1]:  # only the last stage computes, from the ranks' original values
                return course, stage.sent, values
            return course, stage.sent, await results_of(operation, values, node.compute)

        for stage in stages:
            value = await self._meet(node, value, tag, partial(settle, stage))
        return value

    def course_of_stage(self, stage: Stage, starts: Floats) -> tuple[ring_model.Course, Floats]:
        """Compute an all-to-all's timing and the arrival of each message [s], and record its link traffic."""
        assert self.all_to_alls.star is not None
        course, arrivals = self.all_to_alls.star.course(starts, stage.nbits)
        self._book(course, max(self._ring_end, self._all_to_all_end))
        self._all_to_all_end = float(course.ends.max())
        return course, arrivals
