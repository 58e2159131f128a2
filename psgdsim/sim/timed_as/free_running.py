"""Followers that do not wait for the timed nodes, and exchange messages directly and instantly."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any

from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.mailbox import Mailbox, PendingReceive
from psgdsim.core.node import ANY, Job, Message, snapshot
from psgdsim.sim.collectives.results import STACKED_KERNELS, collective_results
from psgdsim.sim.ranks.coroutines import SimJob, gather, wait
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.timed_as.coupling import FollowerCollective, FollowerNode, FollowerStepResult, ModelCoupling
from psgdsim.sim.values import ValueBackend


class FreeRunningFollower(FollowerNode):
    """A follower that waits only for messages from the other `ModelCoupling.free_followers`."""

    def __init__(self, pairs: ModelCoupling, node: RankProcess, values: ValueBackend) -> None:
        super().__init__(pairs, node, values)
        self.mailbox = Mailbox()
        self._jobs: dict[SimJob, None] = {}

    @property
    def now(self) -> float:
        """The time of the follower's timed node [s]."""
        return self._node.now

    def stop(self) -> None:
        """Cancel the follower's coroutines, and empty the mailbox."""
        super().stop()
        for job in list(self._jobs):
            job.cancel()
        self.mailbox = Mailbox()

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Deliver a payload at once."""
        self._pairs.free_followers[dst].mailbox.put(Message(self.rank, tag, snapshot(payload)))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Deliver a payload to several ranks at once."""
        for dst in dsts:
            await self.send(dst, payload, tag=tag)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Any:  # noqa: ARG002
        """Wait for a message, without a timeout."""
        if (message := self.mailbox.take(src, tag)) is not None:
            return message
        arrived = self._pairs.env.event()
        waiter = PendingReceive(src, tag, arrived.succeed)
        self.mailbox.wait(waiter)
        try:
            return await wait(arrived)
        finally:
            self.mailbox.cancel(waiter)

    def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str) -> Coroutine[Any, Any, Any] | None:
        """Return the result of a ring all-reduce or of `direct`, which is computed once, with the same bits."""
        if len(exchange.ranks) < 3 or exchange.pattern not in STACKED_KERNELS:
            return None
        return self._join_collective(exchange, value, tag)

    async def _join_collective(self, exchange: CollectiveSpec, value: Payload, tag: str) -> Any:
        """Return this member's result, which the last member to arrive computes from all members' values."""
        vectors, summed = self._pairs.collectives.setdefault(
            (exchange, tag), FollowerCollective({}, self._pairs.env.event())
        )
        vectors[self.rank] = value
        if len(vectors) == len(exchange.ranks):
            del self._pairs.collectives[exchange, tag]
            values = [vectors[rank] for rank in exchange.ranks]
            summed.succeed(await collective_results(exchange.pattern, values, self.compute))
        try:
            return (await wait(summed))[exchange.ranks.index(self.rank)]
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
        """Return whether the time limit ends the run at a step."""
        return await self._node.is_last(step)

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002
        """End the run, because only strategies in lock step have such followers."""
        self.raise_divergence("checkpoint, as all ranks in lock step must", f"end_step({step})")

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:  # noqa: ARG002
        """End a step, and wait until the followers may begin the next."""
        self.step_results.append(FollowerStepResult(self._take_recorded(), models, None))
        await wait(self._pairs.next_step)
        return True
