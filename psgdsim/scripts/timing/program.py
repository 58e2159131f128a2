"""The strategy that repeats a record."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from psgdsim.core.collectives.base import CollectiveGroup
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.core.task import Task
from psgdsim.scripts import copies
from psgdsim.scripts.batch_times import BatchTimes
from psgdsim.scripts.record import LOADER_EVENT, POINT_TO_POINT, ScriptRecord, SourceLine
from psgdsim.scripts.timing.backends import CallContext, CollectiveLibrary
from psgdsim.scripts.timing.matching import timed_calls
from psgdsim.scripts.timing.plan import (
    Instruction,
    InstructionPlanner,
    JoinJob,
    NumberedCall,
    RunCompute,
    StartJob,
    TakeBatch,
)
from psgdsim.scripts.timing.work import ScriptComputeTimes
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.capabilities import Models, Recovery
from psgdsim.strategies.common.ops import placeholder_kernel
from psgdsim.strategies.symmetric import Symmetric

_STEP_KERNEL: Final = replace(placeholder_kernel("gradients"), kind="gradient", rows=lambda _: 1, share=lambda _: 0.0)
"""Draws the time of a usual step, of which each `_part_kernel` takes its share."""


_LOADER_KERNEL: Final = replace(
    placeholder_kernel(LOADER_EVENT), kind="gradient", rows=lambda _: 0, share=float, continues=True
)


@cache
def _part_kernel(name: str) -> Kernel:
    """Return `(share) -> (share,)`; computations with one name are alike, so `explain` can tell a slow rank."""
    return replace(placeholder_kernel(f"script {name}"), kind="gradient", rows=lambda _: 0, share=float, continues=True)


class ScriptReplay:
    """One simulation's replay of the first `num_steps` steps of a record.

    Attributes:
        wait_times: how long each rank's computation has waited for each line [s].
    """

    def __init__(
        self, record: ScriptRecord, num_steps: int, work: ScriptComputeTimes, backend: CollectiveLibrary
    ) -> None:
        self.record = record
        self.backend = backend
        self.wait_times: dict[int, Counter[SourceLine]] = {}
        self._num_steps = num_steps
        self.work = work
        self._timed = timed_calls(record, num_steps)
        names = sorted({group.name for rank_record in record.ranks for group in rank_record.groups})
        self.group_numbers = {name: number for number, name in enumerate(names)}
        calls = [call for rank_record in record.ranks for call in copies.recorded_calls(rank_record)]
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
        rank_record = self.record.ranks[index]
        planner = InstructionPlanner(rank_record, self.backend, self._timed)
        for step in rank_record.steps[: self._num_steps]:
            pattern = rank_record.patterns[step.pattern]
            yield step.pattern, planner.plan(pattern, self.work.shares(index, step), self.work.loads(index, step))

    async def _run(self, node: Node, _task: Task) -> None:
        index = self.record.copies[node.rank]
        rank = _RankInterpreter(self, node, index)
        self.wait_times[node.rank] = rank.wait_times
        for step, (pattern, instructions) in enumerate(self.plans(index), 1):
            await node.compute(_STEP_KERNEL, 0.0)
            await rank.execute(instructions, str(pattern), is_script=True)
            if not await node.checkpoint(step, []):
                return


class _RankInterpreter:
    """Carries out the instructions of one rank."""

    def __init__(self, replay: ScriptReplay, node: Node, index: int) -> None:
        self.wait_times = Counter[SourceLine]()
        self._replay = replay
        self._node = node
        self._record = replay.record.ranks[index]
        self._groups = [
            CollectiveGroup(node, copies.shifted_members(group, self._record.rank, node.rank))
            for group in self._record.groups
        ]
        self._jobs: dict[int, _StartedJob] = {}  # the jobs that the script has not waited for
        self._batches = BatchTimes(0.0)
        self._idle_since = 0.0  # when its wait began, plus the time for which callbacks have computed since [s]

    async def execute(self, instructions: Sequence[Instruction], name: str, *, is_script: bool) -> None:
        for number, instruction in enumerate(instructions):
            if isinstance(instruction, RunCompute):
                await self._compute(instruction, f"{name}.{number}")
            elif isinstance(instruction, TakeBatch):
                await self._take_batch(instruction)
            elif isinstance(instruction, StartJob):
                self._start_job(instruction, f"{name}.{number}")
            elif is_script:
                await self._join_job(instruction)
            else:
                await self._wait_for_job(instruction.job)

    async def _compute(self, busy: RunCompute, name: str) -> None:
        began = self._node.now
        await self._node.compute(_part_kernel(name), busy.share)
        self._idle_since += max(0.0, self._node.now - max(began, self._idle_since))

    async def _take_batch(self, batch: TakeBatch) -> None:
        began = self._node.now
        seconds = batch.seconds - (began - self._batches.loading_since(batch.load.workers, began))
        if seconds > 0:
            await self._node.compute(_LOADER_KERNEL, seconds / (self._replay.work.usual_step_time or 1.0))
            self.wait_times[self._record.lines[batch.load.line]] += self._node.now - began  # type: ignore[assignment]
        self._batches.add(self._node.now)

    def _start_job(self, start: StartJob, name: str) -> None:
        body = start.body
        joined = () if isinstance(body, NumberedCall) else (join.job for join in body if isinstance(join, JoinJob))
        self._jobs[start.job] = self._node.spawn(self._run_job(start, name)), (*start.after, *joined)

    async def _run_job(self, start: StartJob, name: str) -> None:
        for number in sorted(start.after):
            await self._wait_for_job(number)
        if isinstance(start.body, NumberedCall):
            await self._run_call(start.body)
        else:
            await self.execute(start.body, name, is_script=False)

    async def _wait_for_job(self, number: int) -> None:
        if number in self._jobs:
            await self._jobs[number][0].wait()

    async def _join_job(self, join: JoinJob) -> None:
        self._idle_since = self._node.now
        await self._wait_for_job(join.job)
        if self._node.now > self._idle_since:
            self.wait_times[self._record.lines[join.line]] += self._node.now - self._idle_since  # type: ignore[assignment]
        ended = [join.job]
        while ended:
            _, before = self._jobs.pop(ended.pop(), (None, ()))
            ended += before

    async def _run_call(self, transfer: NumberedCall) -> None:
        call = transfer.call
        group = self._groups[call.group]
        number = self._replay.group_numbers[self._record.groups[call.group].name]
        name = f"p2p {call.tag}" if call.op in POINT_TO_POINT else call.op.rpartition("_")[2]
        peer = copies.peer_index(call, self._record, group.ranks, self._node.rank)
        context = CallContext(group, call, peer, f"{name} {number}.{transfer.number}", self._replay.are_parts_even)
        await self._replay.backend.algorithms[call.op](context)


_StartedJob = tuple[Job, tuple[int, ...]]
"""A job, and the numbers of the prerequisite jobs."""
