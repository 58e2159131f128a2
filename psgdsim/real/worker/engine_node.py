"""A real node whose collectives go through torch.distributed; all other messages stay on TCP.

A backend needs the collectives of a group in the same order on all members, and cannot tell a slow member from a lost
member. So each collective begins over TCP: the members report ready to the lowest rank, which tells all members to
start and thus fixes the order. Until then, waits, losses and deadlocks behave as for ordinary messages.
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
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.node import Message
from psgdsim.core.views.protocol import MembershipRequest, View, tag_with_view
from psgdsim.real.engine.backends import device_conflict
from psgdsim.real.engine.operations import PayloadDescription, TorchCollective, make_collective
from psgdsim.real.engine.order import Ticket
from psgdsim.real.engine.pool import ProcessGroupPool, ProcessGroupSlot
from psgdsim.real.net.connection import ConnectionEnded, retrieve_error, start_task
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.views import MembershipAnswer

_SETUP_PREFIX: Final = "@"
"""The start of the tags of the messages before a collective."""

_ORDER_PREFIX: Final = 2 * _SETUP_PREFIX


class _CollectiveReady(NamedTuple):
    """A member's message to the lowest rank: slot token, payload description, time [s] and GPU."""

    token: str
    description: Any
    time: float
    exclusive_device: str


class _CollectiveStart(NamedTuple):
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

    def __init__(self, group_pool: ProcessGroupPool, *arguments: Any, **settings: Any) -> None:
        self._group_pool = group_pool
        super().__init__(*arguments, **settings)

    def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str, /) -> Coroutine[Any, Any, Any] | None:
        """Return a collective as a call of the engine; None if the collective stays on TCP."""
        for rank in exchange.ranks:
            if rank != self.rank:
                self._check_peer(rank)
        operation = make_collective(exchange, self.rank, value, self._group_pool.backend.device)
        return None if operation is None else self._await_collective(operation, tag)

    async def _await_collective(self, operation: TorchCollective, tag: str) -> Any:
        """Wait for a collective, which continues for the other members' sake if the caller is cancelled."""
        for member in operation.members:
            self._check_alive(member)
        slot = self._group_pool.slot_for(operation.members)
        task = start_task(self._run_collective(slot, operation, tag), slot.tasks)
        task.add_done_callback(retrieve_error)
        await asyncio.wait({task})
        if task.cancelled() and slot.error is not None:
            raise slot.error
        return task.result()

    async def _run_collective(self, slot: ProcessGroupSlot, operation: TorchCollective, tag: str) -> Any:
        members = operation.members
        ready = _CollectiveReady(
            slot.token, np.frombuffer(operation.description, np.uint8), self.now, self._group_pool.exclusive_device
        )
        agree = self._agree_as_leader if self.rank == members[0] else self._agree_as_follower
        view_tag = tag_with_view(self.view.number, tag, len(_ORDER_PREFIX))
        start = await agree(members, ready, _SETUP_PREFIX + view_tag)
        if start.conflict is not None:
            raise PsgdsimError(start.conflict)
        # Only a turn is awaited from the answer to `submit`, and tasks wake in the order of their messages.
        distinct = [PayloadDescription.decode(encoded.tobytes()) for encoded in start.descriptions]
        described = [distinct[index] for index in start.places]
        async with self._in_common_order(members, _ORDER_PREFIX + view_tag):
            result = self._group_pool.ensure_group(slot, members, start.name).submit(
                lambda group: operation.run(group, described)
            )
            with self.log.during("transfer"), self.busy():
                value = await self._await_result(asyncio.wrap_future(result), tag)
        self._trace_collective(members, tag, start, operation.sent_nbytes(described))
        return value

    async def _agree_as_leader(self, members: Sequence[int], own_ready: _CollectiveReady, tag: str) -> _CollectiveStart:
        received = [await self.recv(member, tag=tag) for member in members[1:]]
        answers = [own_ready, *(_CollectiveReady(*message.payload) for message in received)]
        conflict = device_conflict({rank: ready.exclusive_device for rank, ready in zip(members, answers, strict=True)})
        name = hashlib.sha256(" ".join(answer.token for answer in answers).encode()).hexdigest()
        known: dict[bytes, int] = {}
        places = [known.setdefault(answer.description.tobytes(), len(known)) for answer in answers]
        time, latest = max((answer.time, member) for answer, member in zip(answers, members, strict=True))
        start = _CollectiveStart(
            name, [np.frombuffer(encoded, np.uint8) for encoded in known], places, latest, time, conflict
        )
        self._send_control(members[1:], tuple(start), tag)
        return start

    async def _agree_as_follower(self, members: Sequence[int], ready: _CollectiveReady, tag: str) -> _CollectiveStart:
        self._send_control(members[:1], tuple(ready), tag)
        answer = await self.recv(members[0], tag=tag)
        return _CollectiveStart(*answer.payload)

    def _in_common_order(self, members: Sequence[int], tag: str) -> AbstractAsyncContextManager[None]:
        if not self._group_pool.backend.needs_common_order:
            return nullcontext()
        return self._group_pool.order.turn(partial(self._latest_ticket, members, tag))

    async def _latest_ticket(self, members: Sequence[int], tag: str, proposal: Ticket) -> Ticket:
        leader, *followers = members
        latest: Ticket
        if self.rank == leader:
            proposals = [(await self.recv(member, tag=tag)).payload for member in followers]
            latest = max(proposal, *proposals)
            self._send_control(followers, latest, tag)
        else:
            self._send_control([leader], proposal, tag)
            latest = (await self.recv(leader, tag=tag)).payload
        return latest

    def _send_control(self, dsts: Sequence[int], payload: Payload, tag: str) -> None:
        """Queue a small message without waiting; the bytes do not count as program traffic."""
        frame = wire.pack_parts(payload, src=self.rank, tag=tag, phase=self.phase)
        for dst in dsts:
            try:
                self._mesh.send_control(dst, frame)
            except ConnectionEnded as error:
                raise PeerLost(self.rank, dst, str(error)) from None
            self.messages_sent += 1

    async def _await_result(self, result: asyncio.Future[Any], tag: str) -> Any:
        try:
            return await result
        except RuntimeError as error:
            # The backend does not say who is lost. If a member is, the news cancels this task.
            await asyncio.sleep(self._group_pool.grace)
            raise ProtocolError(
                f"rank {self.rank}: {self._group_pool.backend.name} failed in {tag!r}, although no rank is lost: "
                f"{self._group_pool.backend.explain_error(error)}"
            ) from None

    def _trace_collective(self, members: Sequence[int], tag: str, go: _CollectiveStart, nbytes: int) -> None:
        """Count and trace a collective as one message to the next member, and one from the member that all awaited."""
        start = min(go.time, self.now)  # the members' clocks differ a little
        place = members.index(self.rank)
        self.num_engine_calls += 1
        self.modelled_nbytes += nbytes
        self.log.count_sent(nbytes, nbytes)
        self.log.add_event("send", tag, start, peer=members[(place + 1) % len(members)], nbytes=nbytes)
        if go.latest != self.rank:
            self.log.add_event("receive", tag, start, peer=go.latest, nbytes=nbytes)

    def deliver(self, header: wire.FrameHeader, payload: Payload) -> None:
        """Put a message into the mailbox; the setup messages of a collective are not traced."""
        if not header.tag.startswith(_SETUP_PREFIX):
            super().deliver(header, payload)
            return
        del self._arrivals[id(header)]
        self.messages_received += 1
        self.mailbox.put(Message(header.src, header.tag, payload))

    def lose(self, peer: int, cause: str) -> None:
        """Fail the receives and the collectives that wait for a peer that is gone."""
        super().lose(peer, cause)
        self._group_pool.drop(peer, cause)

    async def consult(self, request: MembershipRequest) -> MembershipAnswer:
        """Return the coordinator's answer; a new view has new groups."""
        answer = await super().consult(request)
        if isinstance(answer, View):
            self._group_pool.drop(None, "the members have changed")
        return answer
