"""The messages and step counts of workers that train asynchronously around a server.

A message is a tuple whose first element is its kind. A worker sends HELLO and receives WELCOME, also after a crash. At
the end, the server sends GOODBYE and keeps receiving until every worker has replied with GOODBYE.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final

from psgdsim.base.errors import PeerLost, RecvTimeout
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.core.node import Job, Message, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.own_rounds import OwnRounds
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.common.workers import PUSH_TAG, WorkerRoster

PULL_TAG: Final = "pull"
"""The tag of all messages from a server."""

HELLO, WELCOME, GOODBYE, LOST, CHANGE, MODEL, STEP, CALL = range(8)


def post_message(node: Node, dst: int, *message: Any, tag: str = PULL_TAG) -> Job:
    """Start sending a message."""

    async def send() -> None:
        with contextlib.suppress(PeerLost):  # the receive loop sees the loss too
            await node.send(dst, message, tag=tag)

    return node.spawn(send())


async def next_message(node: Node, workers: WorkerRoster, deadline: float | None) -> Message | None:
    """Return a server's next message, a LOST message for a lost worker, or None at the deadline [s].

    Raises:
        PeerLost: the run cannot continue without that worker.
    """
    try:
        message = await workers.receive(None if deadline is None else max(0.0, deadline - node.now))
    except RecvTimeout:
        return None
    if message is None:
        workers.require_any()
        assert workers.last_loss is not None
        return Message(workers.last_loss.peer, PUSH_TAG, (LOST,))
    if message.payload[0] == HELLO:
        workers.rejoin(message.src)
    return message


async def stop_workers(node: Node, workers: WorkerRoster) -> None:
    """Tell all workers to stop, and keep receiving until all have stopped."""
    for worker in sorted(workers.joined):
        post_message(node, worker, GOODBYE)
    await workers.drain(lambda worker: post_message(node, worker, GOODBYE), hello=(HELLO,), leave=(GOODBYE,))


class StepCounts(Stateful):
    """The number of local steps that each rank has reported, from which a server counts the run's steps."""

    saved_attributes = saved_as(steps="steps")

    def __init__(self, node: Node, task: Task, ranks: Iterable[int]) -> None:
        self._node, self.steps, self._last_ended_step = node, dict.fromkeys(ranks, 0), task.first_step - 1

    @property
    def progress(self) -> int:
        """The steps of the run so far: the total of local steps divided by the number of workers."""
        return sum(self.steps.values()) // self._node.world_size

    async def end_steps(self, params: Params, snapshot: Any, **values: float) -> bool:
        """End the steps completed since the last call and record `values`; return whether the run continues."""
        while self._last_ended_step < self.progress:
            self._last_ended_step += 1
            self._node.record(**values)
            if not await self._node.checkpoint(self._last_ended_step, [params], snapshot):
                return False
        return True


class SerialJobs:
    """A queue of updates to state that several jobs of one rank share."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._last: Job | None = None

    async def run(self, update: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
        """Run `update` after all earlier updates have ended, and return the result."""

        async def after(earlier: Job | None) -> Any:
            if earlier is not None:
                await earlier.wait()
            return await update(*arguments)

        self._last = self._node.spawn(after(self._last))
        return await self._last.wait()


class ServerConnection:
    """A worker's connection to the server of an asynchronous strategy."""

    def __init__(self, node: Node) -> None:
        self._node, [self._server] = node, node.servers

    def post(self, *message: Any) -> Job:
        """Start sending a message."""
        return post_message(self._node, self._server, *message, tag=PUSH_TAG)

    async def join(self) -> Any:
        """Return the server's WELCOME, or None if the run is over."""
        self.post(HELLO)
        return await self.receive(WELCOME)

    async def receive(self, *kinds: int, timeout: float | None = None) -> Any:
        """Return the next message of the given kinds, or None if the run is over.

        Other kinds are discarded: they were meant for this worker's incarnation before a crash.
        """
        while True:
            message = (await self._node.recv(self._server, tag=PULL_TAG, timeout=timeout)).payload
            if message[0] in kinds:
                return message
            if message[0] == GOODBYE:
                await self.post(GOODBYE).wait()
                return None


class LocalTrainer:
    """Runs a worker's local steps, keeping its optimizer state when the parameters are replaced.

    Args:
        step: the number of steps already taken, so that training continues with new samples.
    """

    def __init__(self, node: Node, task: Task, step: int) -> None:
        self._node, self._task, self.step = node, task, step
        self._state: Any = None
        self._step_numbers = itertools.count(1)
        self._own_rounds = None if task.model.own_round is None else OwnRounds(node, task)

    async def train(self, params: Params, steps: int, progress: int, staleness: int = 0) -> tuple[Any, float]:
        """Return the parameters after `steps` local steps, and the time per step [s].

        Args:
            params: the starting parameters.
            steps: the number of local steps.
            progress: the steps of the run so far. Schedules follow this count, so that slow workers do not lag behind.
            staleness: the staleness to record for these steps.
        """
        node, task, begin = self._node, self._task, self._node.now
        state = (self._state or await node.compute(task.start, params))._replace(params=params, step=np.int32(progress))
        run = self._run_steps if self._own_rounds is None else self._run_own_round
        self._state = await run(state, steps, staleness)
        return self._state.params, float(node.now - begin) / steps

    async def _run_steps(self, state: TrainState, steps: int, staleness: int) -> TrainState:
        node, task = self._node, self._task
        for _ in range(steps):
            self.step += 1
            ids = task.blocks(node.world_size).ids(self.step, node.rank)
            loss, state = await local_step(node, task, state, ids, self.step)
            node.record(loss=loss, staleness=staleness)
            node.end_step(next(self._step_numbers))
        return state

    async def _run_own_round(self, state: TrainState, steps: int, staleness: int) -> TrainState:
        """Run the steps with the model's training code, and record a single row in `steps.csv`."""
        assert self._own_rounds is not None
        node = self._node
        blocks = self._task.blocks(node.world_size)
        number = next(self._step_numbers)
        batches = [blocks.ids(self.step + i, node.rank) for i in range(1, steps + 1)]
        self.step += steps
        values, state = await self._own_rounds.train(state, batches, number, serial=self.step)
        node.record(**values | {"staleness": staleness})
        node.end_step(number)
        return state
