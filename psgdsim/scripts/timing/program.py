"""The strategy that repeats a record."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from psgdsim.core.collectives.base import Group
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.core.task import Task
from psgdsim.scripts import copies
from psgdsim.scripts.record import POINT_TO_POINT, Line, Record
from psgdsim.scripts.timing.backends import Backend, Exchange
from psgdsim.scripts.timing.matching import timed_calls
from psgdsim.scripts.timing.plan import Busy, Instruction, Join, Planner, Start, Transfer
from psgdsim.scripts.timing.work import Work
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.capabilities import Models, Recovery
from psgdsim.strategies.common.ops import placeholder
from psgdsim.strategies.symmetric import Symmetric

_STEP: Final = replace(placeholder("gradients"), kind="gradient", rows=lambda _: 1, share=lambda _: 0.0)
"""Draws the time of a usual step, of which each `_part` takes its share."""


@cache
def _part(name: str) -> Kernel:
    """Return `(share) -> (share,)`; computations with one name are alike, so `explain` can tell a slow rank."""
    return replace(placeholder(f"script {name}"), kind="gradient", rows=lambda _: 0, share=float, continues=True)


class Replay:
    """The first `num_steps` steps of a record, as one simulation runs them.

    Attributes:
        waited: by rank, the time for which its computation has waited for each line [s].
    """

    def __init__(self, record: Record, num_steps: int, work: Work, backend: Backend) -> None:
        self.record = record
        self.backend = backend
        self.waited: dict[int, Counter[Line]] = {}
        self._num_steps = num_steps
        self._work = work
        self._timed = timed_calls(record, num_steps)
        names = sorted({group.name for own in record.ranks for group in own.groups})
        self.group_numbers = {name: number for number, name in enumerate(names)}
        calls = [call for own in record.ranks for call in copies.calls_of(own)]
        self.are_parts_even = len(record.ranks) == 1 and all(len(set(call.parts)) <= 1 for call in calls)

    def strategy(self) -> Strategy:
        """Return the strategy; if all ranks are copies of one, the first may stand for all."""
        is_symmetric = len(set(self.record.copies)) == 1
        return Strategy(
            Symmetric(self._run) if is_symmetric else self._run,
            models=Models(is_replicated=False),
            recovery=Recovery(needs_all="a script's record has no other course"),
        )

    def plans(self, index: int) -> Iterator[tuple[int, list[Instruction]]]:
        """Yield the pattern and the instructions of each step of an executed rank."""
        own = self.record.ranks[index]
        planner = Planner(own, self.backend, self._timed)
        for step in own.steps[: self._num_steps]:
            yield step.pattern, planner.plan(own.patterns[step.pattern], self._work.shares(index, step))

    async def _run(self, node: Node, _task: Task) -> None:
        index = self.record.copies[node.rank]
        rank = _Rank(self, node, index)
        self.waited[node.rank] = rank.waited
        for step, (pattern, instructions) in enumerate(self.plans(index), 1):
            await node.compute(_STEP, 0.0)
            await rank.follow(instructions, str(pattern), is_script=True)
            if not await node.checkpoint(step, []):
                return


class _Rank:
    """Carries out the instructions of one rank."""

    def __init__(self, replay: Replay, node: Node, index: int) -> None:
        self.waited = Counter[Line]()
        self._replay = replay
        self._node = node
        self._own = replay.record.ranks[index]
        self._groups = [Group(node, copies.members(each, self._own.rank, node.rank)) for each in self._own.groups]
        self._jobs: dict[int, _Started] = {}  # the jobs that the script has not waited for
        self._idle_since = 0.0  # when its wait began, plus the time for which callbacks have computed since [s]

    async def follow(self, instructions: Sequence[Instruction], name: str, *, is_script: bool) -> None:
        for number, instruction in enumerate(instructions):
            if isinstance(instruction, Busy):
                await self._compute(instruction, f"{name}.{number}")
            elif isinstance(instruction, Start):
                self._start(instruction, f"{name}.{number}")
            elif is_script:
                await self._join(instruction)
            else:
                await self._wait_for(instruction.job)

    async def _compute(self, busy: Busy, name: str) -> None:
        began = self._node.now
        await self._node.compute(_part(name), busy.share)
        self._idle_since += max(0.0, self._node.now - max(began, self._idle_since))

    def _start(self, start: Start, name: str) -> None:
        body = start.body
        joined = () if isinstance(body, Transfer) else (each.job for each in body if isinstance(each, Join))
        self._jobs[start.job] = self._node.spawn(self._job(start, name)), (*start.after, *joined)

    async def _job(self, start: Start, name: str) -> None:
        for number in sorted(start.after):
            await self._wait_for(number)
        if isinstance(start.body, Transfer):
            await self._transfer(start.body)
        else:
            await self.follow(start.body, name, is_script=False)

    async def _wait_for(self, number: int) -> None:
        if number in self._jobs:
            await self._jobs[number][0].wait()

    async def _join(self, join: Join) -> None:
        self._idle_since = self._node.now
        await self._wait_for(join.job)
        if self._node.now > self._idle_since:
            self.waited[self._own.lines[join.line]] += self._node.now - self._idle_since  # type: ignore[assignment]
        ended = [join.job]
        while ended:
            _, before = self._jobs.pop(ended.pop(), (None, ()))
            ended += before

    async def _transfer(self, transfer: Transfer) -> None:
        call = transfer.call
        group = self._groups[call.group]
        number = self._replay.group_numbers[self._own.groups[call.group].name]
        name = f"p2p {call.tag}" if call.op in POINT_TO_POINT else call.op.rpartition("_")[2]
        peer = copies.peer_place(call, self._own, group.ranks, self._node.rank)
        exchange = Exchange(group, call, peer, f"{name} {number}.{transfer.number}", self._replay.are_parts_even)
        await self._replay.backend.algorithms[call.op](exchange)


_Started = tuple[Job, tuple[int, ...]]
"""A job, and the numbers of the jobs that it waits for."""
