"""A real node whose collectives go through torch.distributed; all other messages stay on TCP.

A backend needs the collectives of a group in the same order on all members, and cannot tell a slow member from a lost
one. So each collective begins over TCP: the members tell the lowest rank that they are ready, and it tells them all to
go. Its order is the order of all. Until then, waits, losses and deadlocks are those of ordinary messages.
NCCL also needs one order across groups, for which the members exchange a second pair of messages (`engine.order`).
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import PeerLost, ProtocolError, PsgdsimError
from psgdsim.base.lazy import np
from psgdsim.base.types import Payload
from psgdsim.core import wire
from psgdsim.core.fast_paths import Exchange
from psgdsim.core.node import Message
from psgdsim.core.views.protocol import Request, View, tag_in
from psgdsim.real.engine.backends import device_conflict
from psgdsim.real.engine.operations import Description, Operation, operation_for
from psgdsim.real.engine.order import Ticket
from psgdsim.real.engine.teams import Engine, Team
from psgdsim.real.net.connection import ConnectionEnded
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.views import Decision

_MARK: Final = "@"
"""The start of the tags of the messages before a collective."""

_ORDER_MARK: Final = 2 * _MARK


class _Ready(NamedTuple):
    """A member's message to the lowest rank: its slot's token, its payload's description, the time [s], its GPU."""

    token: str
    description: Any
    time: float
    exclusive_device: str


class _Go(NamedTuple):
    """The lowest rank's answer.

    Attributes:
        name: the name of the process group.
        descriptions: the distinct payload descriptions.
        places: each member's index into `descriptions`.
        latest: the member that was ready last.
        time: when that member was ready [s].
        conflict: why the backend cannot serve these members, if so. All then fail, or an elastic run would continue.
    """

    name: str
    descriptions: list[Any]
    places: list[int]
    latest: int
    time: float
    conflict: str | None


class EngineNode(RealNode):
    """One rank whose collectives go through torch.distributed; see `RealNode` for the other arguments."""

    def __init__(self, engine: Engine, *arguments: Any, **settings: Any) -> None:
        self._engine = engine
        super().__init__(*arguments, **settings)

    def shortcut(self, exchange: Exchange, value: Payload, tag: str, /) -> Coroutine[Any, Any, Any] | None:
        """Return a collective as a call of the engine; None if it stays on TCP."""
        for rank in exchange.ranks:
            if rank != self.rank:
                self._check_peer(rank)
        operation = operation_for(exchange, self.rank, value, self._engine.backend.device)
        return None if operation is None else self._take_part(operation, tag)

    async def _take_part(self, operation: Operation, tag: str) -> Any:
        """Wait for a collective. It continues if the caller is cancelled, because the other members count on it."""
        for member in operation.members:
            self._check_alive(member)
        team = self._engine.team(operation.members)
        task = asyncio.create_task(self._perform(team, operation, tag))
        team.tasks.add(task)
        task.add_done_callback(partial(_forget, team))
        await asyncio.wait({task})
        if task.cancelled() and team.loss is not None:
            raise team.loss
        return task.result()

    async def _perform(self, team: Team, operation: Operation, tag: str) -> Any:
        members = operation.members
        ready = _Ready(
            team.token, np.frombuffer(operation.description, np.uint8), self.now, self._engine.exclusive_device
        )
        agree = self._lead if self.rank == members[0] else self._follow
        view_tag = tag_in(self.view.number, tag, len(_ORDER_MARK))
        go = await agree(members, ready, _MARK + view_tag)
        if go.conflict is not None:
            raise PsgdsimError(go.conflict)
        # Only a turn is awaited from the answer to `submit`, and tasks wake in the order of their messages.
        distinct = [Description.decode(each.tobytes()) for each in go.descriptions]
        described = [distinct[place] for place in go.places]
        async with self._turn(members, _ORDER_MARK + view_tag):
            result = self._engine.group(team, members, go.name).submit(lambda group: operation.run(group, described))
            with self.log.during("transfer"), self.busy():
                value = await self._result_of(asyncio.wrap_future(result), tag)
        self._count(members, tag, go, operation.sent_nbytes(described))
        return value

    async def _lead(self, members: Sequence[int], own: _Ready, tag: str) -> _Go:
        received = [await self.recv(member, tag=tag) for member in members[1:]]
        answers = [own, *(_Ready(*message.payload) for message in received)]
        conflict = device_conflict({rank: ready.exclusive_device for rank, ready in zip(members, answers, strict=True)})
        name = hashlib.sha256(" ".join(each.token for each in answers).encode()).hexdigest()
        known: dict[bytes, int] = {}
        places = [known.setdefault(each.description.tobytes(), len(known)) for each in answers]
        time, latest = max((each.time, member) for each, member in zip(answers, members, strict=True))
        go = _Go(name, [np.frombuffer(each, np.uint8) for each in known], places, latest, time, conflict)
        self._tell(members[1:], tuple(go), tag)
        return go

    async def _follow(self, members: Sequence[int], own: _Ready, tag: str) -> _Go:
        self._tell(members[:1], tuple(own), tag)
        answer = await self.recv(members[0], tag=tag)
        return _Go(*answer.payload)

    def _turn(self, members: Sequence[int], tag: str) -> AbstractAsyncContextManager[None]:
        if not self._engine.backend.needs_common_order:
            return nullcontext()
        return self._engine.order.turn(partial(self._latest_ticket, members, tag))

    async def _latest_ticket(self, members: Sequence[int], tag: str, proposal: Ticket) -> Ticket:
        leader, *followers = members
        latest: Ticket
        if self.rank == leader:
            proposals = [(await self.recv(member, tag=tag)).payload for member in followers]
            latest = max(proposal, *proposals)
            self._tell(followers, latest, tag)
        else:
            self._tell([leader], proposal, tag)
            latest = (await self.recv(leader, tag=tag)).payload
        return latest

    def _tell(self, dsts: Sequence[int], payload: Payload, tag: str) -> None:
        """Queue a small message without waiting; its bytes are not counted as the program's."""
        frame = wire.pack_parts(payload, src=self.rank, tag=tag, phase=self.phase)
        for dst in dsts:
            try:
                self._mesh.send_control(dst, frame)
            except ConnectionEnded as error:
                raise PeerLost(self.rank, dst, str(error)) from None
            self.messages_sent += 1

    async def _result_of(self, result: asyncio.Future[Any], tag: str) -> Any:
        try:
            return await result
        except RuntimeError as error:
            # The backend does not say who is lost. If a member is, the news cancels this task.
            await asyncio.sleep(self._engine.grace)
            raise ProtocolError(
                f"rank {self.rank}: {self._engine.backend.name} failed in {tag!r}, although no rank is lost: "
                f"{self._engine.backend.explain(error)}"
            ) from None

    def _count(self, members: Sequence[int], tag: str, go: _Go, nbytes: int) -> None:
        """Count and trace a collective as one message to the next member, and one from the member that all awaited."""
        start = min(go.time, self.now)  # the members' clocks differ a little
        place = members.index(self.rank)
        self.num_engine_calls += 1
        self.modelled_nbytes += nbytes
        self.log.count_sent(nbytes, nbytes)
        self.log.add_event("send", tag, start, peer=members[(place + 1) % len(members)], nbytes=nbytes)
        if go.latest != self.rank:
            self.log.add_event("receive", tag, start, peer=go.latest, nbytes=nbytes)

    def deliver(self, header: wire.Header, payload: Payload) -> None:
        """Put a message into the mailbox; those before a collective are not traced."""
        if not header.tag.startswith(_MARK):
            super().deliver(header, payload)
            return
        del self._arrivals[id(header)]
        self.messages_received += 1
        self.mailbox.put(Message(header.src, header.tag, payload))

    def lose(self, peer: int, cause: str) -> None:
        """Fail the receives and the collectives that wait for a peer that is gone."""
        super().lose(peer, cause)
        self._engine.drop(peer, cause)

    async def consult(self, request: Request) -> Decision:
        """Return the coordinator's answer; a new view has new groups."""
        answer = await super().consult(request)
        if isinstance(answer, View):
            self._engine.drop(None, "the members have changed")
        return answer


def _forget(team: Team, task: asyncio.Task[Any]) -> None:
    team.tasks.discard(task)
    if not task.cancelled():
        task.exception()  # a waiting caller raises it; a cancelled one does not need it
