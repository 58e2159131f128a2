"""The base of the nodes in a run in which one program stands for all workers."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any, NoReturn

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.types import Payload
from psgdsim.core.node import ANY, Job, Message, Node
from psgdsim.core.views.protocol import COMMITTED, MembershipRequest, View
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.ranks.coroutines import wait

# ruff: noqa: D102, ARG002 - `Node` documents the methods


class LockStepChannel:
    """The messages in one direction between all workers and their server; one entry stands for all workers."""

    def __init__(self, env: VirtualClock) -> None:
        self._env = env
        self._entries: dict[str, Any] = {}
        self._arrival = env.event()

    def __len__(self) -> int:
        return len(self._entries)

    def put(self, tag: str, entry: Any) -> None:
        """Add an entry; the sender continues before the receiver."""
        if tag in self._entries:
            refuse_message(tag)
        self._entries[tag] = entry
        self._arrival.succeed()
        self._arrival = self._env.event()

    async def take(self, tag: str) -> Any:
        """Wait for an entry, and remove it."""
        while tag not in self._entries:
            await wait(self._arrival)
        return self._entries.pop(tag)


class LockStepNode(Node):
    """A node that raises `EngineNotApplicable` for each operation that a subclass does not support."""

    fuses_steps = False

    def __init__(self, experiment: Experiment, rank: Any) -> None:
        self.rank = rank
        self.world_size = experiment.world_size
        self.num_servers = experiment.strategy.num_servers

    def _expect_server(self, peer: int | None, tag: str, timeout: float | None = None) -> None:
        if type(peer) is not int or peer not in self.servers or timeout is not None:
            refuse_message(tag)

    def _expect_all_workers(self, peers: Sequence[int], tag: str) -> None:
        if peers != range(self.world_size):
            refuse_message(tag)

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        refuse_message(tag)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        refuse_message(tag)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        refuse_message(tag)

    async def sleep(self, seconds: float) -> None:
        raise EngineNotApplicable("strategy")

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        if len(coroutines) == 1:
            return [await coroutines[0]]
        jobs = []
        try:
            for coroutine in coroutines:
                jobs.append(self.spawn(coroutine))
        finally:
            for coroutine in coroutines[len(jobs) :]:
                coroutine.close()
        return [await job.wait() for job in jobs]

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        coroutine.close()
        raise EngineNotApplicable("strategy")

    async def is_last(self, step: int) -> bool:
        raise EngineNotApplicable("strategy")

    def end_step(self, step: int, moment: Any = None) -> None:
        raise EngineNotApplicable("strategy")


def refuse_message(tag: str) -> NoReturn:
    """Raise for a message that needs the programs of single workers."""
    raise EngineNotApplicable(f"strategy (its message {tag!r} is not part of a collective that is timed as a whole)")


async def answer_without_losses(env: VirtualClock, request: MembershipRequest, world_size: int) -> Any:
    """Return the answer of a coordinator whose workers all stay."""
    if request.is_watch:
        return await wait(env.event())
    return COMMITTED if request.kind == "commit" else View(1, tuple(range(world_size)))
