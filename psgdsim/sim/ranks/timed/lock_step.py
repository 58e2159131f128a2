"""Followers whose values do not depend on time: they make each step together, when the first timed node ends it."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any

from psgdsim.core.collectives import RingInChunks, ring_all_reduce
from psgdsim.core.mailbox import Mailbox, Waiter
from psgdsim.core.node import ANY, Collective, Job, Message, snapshot
from psgdsim.sim.network import ring_model
from psgdsim.sim.ranks.coroutines import SimJob, gather, wait
from psgdsim.sim.ranks.node import SimNode
from psgdsim.sim.ranks.timed.pairs import Follower, Pairs, TimedNode, TimedServices
from psgdsim.strategies.base import Program


class LockStep(Pairs):
    """Pairs whose followers exchange their own messages, instantly.

    Attributes:
        next_step: fires when the followers may begin their next step.
        rings: for the tag of each unfinished ring all-reduce, the vectors so far by rank, and the event of their sum.
    """

    def __init__(self, simulation: TimedServices) -> None:
        super().__init__(simulation)
        self.followers: list[_Free] = []
        self.next_step = self.env.event()
        self.rings: dict[str, tuple[dict[int, Any], Any]] = {}

    async def run(self, program: Program, node: SimNode, first_step: int) -> None:  # noqa: ARG002 - no restarts
        """Run a rank's program with both models."""
        if not self.followers:  # all at once, because a timed node may end its first step before the others start
            self.followers = [_Free(self, each) for each in self.simulation.nodes]
            for follower in self.followers:
                follower.start(self._follow(follower), is_program=True)
        await program(TimedNode(self, node, self.followers[node.rank]), self.simulation.clock_task)

    async def _follow(self, follower: _Free) -> None:
        experiment = self.simulation.experiment
        await wait(self.next_step)
        await experiment.strategy.program(follower.rank, experiment.world_size)(follower, experiment.task)

    def advance(self) -> None:
        """Make one step on all followers."""
        begin, self.next_step = self.next_step, self.env.event()
        begin.succeed()
        while self.env.agenda:
            self.env.step()

    def finish(self) -> None:
        """End the followers, which wait for a further step."""
        for follower in self.followers:
            follower.stop()


class _Free(Follower):
    """A follower that waits only for the messages of other followers, and for the next step."""

    _pairs: LockStep

    def __init__(self, pairs: LockStep, node: SimNode) -> None:
        super().__init__(pairs, node)
        self.mailbox = Mailbox()
        self._jobs: dict[SimJob, None] = {}

    @property
    def now(self) -> float:
        return self._node.now

    def stop(self) -> None:
        super().stop()
        for job in list(self._jobs):
            job.cancel()

    async def send(self, dst: int, payload: Any, *, tag: str) -> None:
        self._pairs.followers[dst].mailbox.put(Message(self.rank, tag, snapshot(payload)))

    async def multicast(self, dsts: Sequence[int], payload: Any, *, tag: str) -> None:
        for dst in dsts:
            await self.send(dst, payload, tag=tag)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Any:  # noqa: ARG002
        if (kept := self.mailbox.take(src, tag)) is not None:
            return kept
        arrived = self._pairs.env.event()
        waiter = Waiter(src, tag, arrived.succeed)
        self.mailbox.wait(waiter)
        try:
            return await wait(arrived)
        finally:
            self.mailbox.cancel(waiter)

    async def collective(self, operation: Collective, vector: Any, *, tag: str) -> Any:
        """Run a collective; the sum of a ring is computed once, with the same bits."""
        if self.world_size < 3 or not (operation is ring_all_reduce or isinstance(operation, RingInChunks)):
            return await operation(self, vector, tag=tag)
        vectors, summed = self._pairs.rings.setdefault(tag, ({}, self._pairs.env.event()))
        vectors[self.rank] = vector
        if len(vectors) == self.world_size:
            del self._pairs.rings[tag]
            summed.succeed(await self.compute(ring_model.SUM, [vectors[rank] for rank in sorted(vectors)]))
        return await wait(summed)

    async def sleep(self, seconds: float) -> None:
        """Do nothing: only the timed node takes time."""

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        return await gather(self._pairs.env, coroutines)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        return SimJob(self._pairs.env, coroutine, self._jobs, lambda error: self._simulation.fail(self.rank, error))

    async def is_last(self, step: int) -> bool:
        return await self._node.is_last(step)

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002
        self.diverge("checkpoint, as all ranks in lock step must", f"end_step({step})")

    async def checkpoint(self, step: int, models: Sequence[Any], state: Any = None) -> bool:  # noqa: ARG002
        self.ended.append((self._take_recorded(), models, None))
        await wait(self._pairs.next_step)
        return True
