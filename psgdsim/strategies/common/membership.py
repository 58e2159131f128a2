"""Membership and step counting for workers that train asynchronously around a server.

A message is a tuple whose first element is its kind. A worker sends HELLO and receives WELCOME, also after a crash. At
the end, the server sends GOODBYE and keeps receiving until every worker has replied with GOODBYE.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterable
from typing import Any, Final, Literal

from psgdsim.base.errors import PeerLost, RecvTimeout
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.core.node import Job, Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Program, Strategy
from psgdsim.strategies.capabilities import Recovery, Steps, Updates
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.state import Stateful, saved_as

OnPeerLoss = Literal["fail", "drop"]

UP: Final = "push"
DOWN: Final = "pull"
"""The tags of all messages to a server, and from it."""

HELLO, WELCOME, GOODBYE, LOST, CHANGE, MODEL, STEP, CALL = range(8)


def led_by_server(
    worker: Program, server: Program, check: Callable[..., None], period: int, on_peer_loss: OnPeerLoss
) -> Strategy:
    """Return a strategy in which a server leads asynchronous workers."""
    survives = on_peer_loss == "drop"

    async def work(node: Node, task: Task) -> None:
        with contextlib.suppress(*[PeerLost] if survives else []):  # a worker exits when the server is lost
            await worker(node, task)

    return Strategy(
        work,
        check,
        server=server,
        num_servers=1,
        is_lock_step=False,
        steps=Steps(period=period),
        recovery=Recovery(survives_loss=survives),
        updates=Updates(is_encoded=False),
    )


def _post(node: Node, dst: int, message: tuple[Any, ...], tag: str) -> Job:
    async def send() -> None:
        with contextlib.suppress(PeerLost):  # the receive loop sees the loss too
            await node.send(dst, message, tag=tag)

    return node.spawn(send())


class Roster(Stateful):
    """The server's side of the protocol.

    Args:
        node: the server.
        task: the training task.
        members: the ranks that talk to it.
        on_peer_loss: whether losing one ends the run.

    Attributes:
        alive: the members that are not known to be lost.
        joined: the live members that have sent HELLO.
        steps: the local steps reported by each member.
    """

    kept = saved_as(steps="steps")

    def __init__(self, node: Node, task: Task, members: Iterable[int], on_peer_loss: OnPeerLoss) -> None:
        self._node, self._survives = node, on_peer_loss == "drop"
        self.steps = dict.fromkeys(members, 0)
        self.alive, self.joined = set(self.steps), set[int]()
        self._ended, self._is_over = task.first_step - 1, False

    @property
    def progress(self) -> int:
        """The steps of the run so far: the total of local steps divided by the number of workers."""
        return sum(self.steps.values()) // self._node.world_size

    def post(self, member: int, *message: Any) -> None:
        """Start sending a message."""
        _post(self._node, member, message, DOWN)

    async def receive(self, deadline: float | None = None) -> Message | None:
        """Return the next message, a LOST message for a lost member, or None at the deadline [s].

        Raises:
            PeerLost: the run cannot continue without that member.
        """
        node = self._node
        try:
            message = await node.recv(tag=UP, timeout=None if deadline is None else max(0.0, deadline - node.now))
        except RecvTimeout:
            return None
        except PeerLost as lost:
            self.alive.discard(lost.peer)
            self.joined.discard(lost.peer)
            if not (self._survives and (self.alive or self._is_over)):
                raise
            return Message(lost.peer, UP, (LOST,))
        if message.payload[0] == HELLO:
            self.alive.add(message.src)
            self.joined.add(message.src)
        return message

    async def end_steps(self, params: Params, memory: Any, **values: float) -> bool:
        """End the steps completed since the last call and record `values`; return whether the run continues."""
        while self._ended < self.progress:
            self._ended += 1
            self._node.record(**values)
            if not await self._node.checkpoint(self._ended, [params], memory):
                return False
        return True

    async def dismiss(self) -> None:
        """Tell all members to stop, and receive until they have."""
        self._is_over = True
        for member in sorted(self.joined):
            self.post(member, GOODBYE)
        while self.alive:
            message = await self.receive()
            assert message is not None
            if message.payload[0] == HELLO:
                self.post(message.src, GOODBYE)
            elif message.payload[0] == GOODBYE:
                self.alive.discard(message.src)


class Member:
    """A worker's side of the protocol.

    Args:
        node: the worker.
    """

    def __init__(self, node: Node) -> None:
        self._node, [self._server] = node, node.servers

    def post(self, *message: Any) -> Job:
        """Start sending a message."""
        return _post(self._node, self._server, message, UP)

    async def join(self) -> Any:
        """Return the server's WELCOME, or None if the run is over."""
        self.post(HELLO)
        return await self.receive(WELCOME)

    async def receive(self, *kinds: int, timeout: float | None = None) -> Any:
        """Return the next message of these kinds, or None if the run is over.

        Other kinds are discarded: they were meant for this worker's incarnation before a crash.
        """
        while True:
            message = (await self._node.recv(self._server, tag=DOWN, timeout=timeout)).payload
            if message[0] in kinds:
                return message
            if message[0] == GOODBYE:
                await self.post(GOODBYE).wait()
                return None


class Trainer:
    """Runs a worker's local steps, keeping its optimizer state when the parameters are replaced.

    Args:
        node: the worker.
        task: the training task.
        step: the number of steps already taken, so that training continues with new samples.
    """

    def __init__(self, node: Node, task: Task, step: int) -> None:
        self._node, self._task, self.step = node, task, step
        self._state: Any = None
        self._counts = itertools.count(1)

    async def train(self, params: Params, steps: int, progress: int, staleness: int = 0) -> tuple[Any, float]:
        """Return the parameters after some steps, and the time per step [s].

        Args:
            params: the starting parameters.
            steps: the number of local steps.
            progress: the steps of the run so far. Schedules follow this count, so that slow workers do not lag behind.
            staleness: the staleness to record for these steps.
        """
        node, task, begin = self._node, self._task, self._node.now
        state = (self._state or await node.compute(task.start, params))._replace(params=params, step=np.int32(progress))
        for _ in range(steps):
            self.step += 1
            ids = task.blocks(node.world_size).ids(self.step, node.rank)
            loss, state = await local_step(node, task, state, ids, self.step)
            node.record(loss=loss, staleness=staleness)
            node.end_step(next(self._counts))
        self._state = state
        return state.params, float(node.now - begin) / steps
