"""Followers that do not wait for their timed nodes, and exchange their own messages instantly."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final

from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.core.collectives import RingInChunks, ring_all_reduce
from psgdsim.core.mailbox import Mailbox, Waiter
from psgdsim.core.node import ANY, Collective, Job, Message, Pipeline, snapshot
from psgdsim.sim.network import ring_model
from psgdsim.sim.paired.pairs import Ended, Follower, Meeting, Pairs
from psgdsim.sim.ranks.coroutines import SimJob, gather, wait
from psgdsim.sim.ranks.process import Process
from psgdsim.sim.shortcuts.all_to_all import is_all_to_all, results_of
from psgdsim.sim.values import Values

_RING: Final = RingInChunks(math.inf)


class Free(Follower):
    """A follower that waits only for the messages of the other ones in `Pairs.free`."""

    def __init__(self, pairs: Pairs, node: Process, values: Values) -> None:
        super().__init__(pairs, node, values)
        self.mailbox = Mailbox()
        self._jobs: dict[SimJob, None] = {}

    @property
    def now(self) -> float:
        """The time of its timed node [s]."""
        return self._node.now

    def stop(self) -> None:
        """Cancel all its coroutines, and drop its messages."""
        super().stop()
        for job in list(self._jobs):
            job.cancel()
        self.mailbox = Mailbox()

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Deliver a payload at once."""
        self._pairs.free[dst].mailbox.put(Message(self.rank, tag, snapshot(payload)))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Deliver a payload to several ranks at once."""
        for dst in dsts:
            await self.send(dst, payload, tag=tag)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Any:  # noqa: ARG002
        """Wait for a message, without a timeout."""
        if (kept := self.mailbox.take(src, tag)) is not None:
            return kept
        arrived = self._pairs.env.event()
        waiter = Waiter(src, tag, arrived.succeed)
        self.mailbox.wait(waiter)
        try:
            return await wait(arrived)
        finally:
            self.mailbox.cancel(waiter)

    async def collective(self, operation: Collective, vector: Array, *, tag: str) -> Any:
        """Run a collective; a ring as a `pipeline`, and those of `direct` once for all ranks."""
        if is_all_to_all(operation) and self.world_size >= 3:
            settle = partial(results_of, operation, compute=self.compute)
            results = await self._meet((operation, tag), range(self.world_size), vector, settle)
            return results[self.rank]
        if operation is ring_all_reduce:
            operation = _RING
        return await operation(self, vector, tag=tag)

    def pipeline(self, ring: Pipeline, vector: Array, tag: str) -> Coroutine[Any, Any, Any] | None:
        """Return the sum of a ring, which is computed once, with the same bits."""
        return self._sum(ring, vector, tag) if len(ring.ranks) >= 3 else None

    async def _sum(self, ring: Pipeline, vector: Array, tag: str) -> Any:
        return await self._meet((ring, tag), ring.ranks, vector, lambda vectors: self.compute(ring_model.SUM, vectors))

    async def _meet(
        self,
        key: tuple[object, str],
        ranks: Sequence[int],
        vector: Array,
        settle: Callable[[list[Array]], Awaitable[Any]],
    ) -> Any:
        """Return the result that the last of some ranks computes from the vectors of all."""
        vectors, summed = self._pairs.meetings.setdefault(key, Meeting({}, self._pairs.env.event()))
        vectors[self.rank] = vector
        if len(vectors) == len(ranks):
            del self._pairs.meetings[key]
            summed.succeed(await settle([vectors[rank] for rank in ranks]))
        try:
            return await wait(summed)
        finally:
            if not summed.triggered:  # cancelled; after a restart, the tag comes again
                del vectors[self.rank]

    async def sleep(self, seconds: float) -> None:
        """Do nothing: only the timed node takes time."""

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        """Run coroutines at the same time."""
        return await gather(self._pairs.env, coroutines)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Run a coroutine in the background."""
        return SimJob(self._pairs.env, coroutine, self._jobs, self.fail)

    async def is_last(self, step: int) -> bool:
        """Return whether time ends the run with a step."""
        return await self._node.is_last(step)

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002
        """End the run, because only strategies in lock step have such followers."""
        self.diverge("checkpoint, as all ranks in lock step must", f"end_step({step})")

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:  # noqa: ARG002
        """End a step, and wait until the followers may begin the next."""
        self.ended.append(Ended(self._take_recorded(), models, None))
        await wait(self._pairs.next_step)
        return True
