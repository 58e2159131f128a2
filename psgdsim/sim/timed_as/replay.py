"""Followers that repeat the operations of the timed nodes, with the same outcomes and in the same order.

A timed node logs each operation at the call, and again on resuming. The follower's next operation must be the same. The
follower waits if the timed node did, and gets the same sender, timeout or lost peer. Within `Node.as_one`, the two
nodes may differ: the follower exchanges separate messages there, and shares only the outcome.
"""

from __future__ import annotations

import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypeVar, cast

from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.core.node import ANY, Job, Kernel, Message, Node, snapshot
from psgdsim.core.task import Task
from psgdsim.core.views.protocol import MembershipRequest
from psgdsim.sim.clock import ImmediateEvent
from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache, MessageSizes
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.recovery.saving import TimedAsState
from psgdsim.sim.timed_as.coupling import FollowerNode, FollowerStepResult, ModelCoupling, TimedNode
from psgdsim.sim.timed_as.free_running import FreeRunningFollower
from psgdsim.sim.values import ValueBackend
from psgdsim.strategies.base import Program

T = TypeVar("T")


@dataclass(eq=False, slots=True)
class _LoggedOperation:
    """One operation of a timed node; `resumed` exists if the follower must wait for the outcome."""

    name: str
    resumed: ImmediateEvent | None = None
    result: Any = None
    error: Exception | None = None


@dataclass(eq=False, slots=True)
class _PayloadPair:
    """One message's payloads. The timed node sends the pair; the follower adds `small` before any receive."""

    large: Payload
    small: Payload = None


class _PayloadPairSizes(FrameSizeCache):
    def measure(self, payload: Payload) -> MessageSizes:
        return super().measure(payload.large if isinstance(payload, _PayloadPair) else payload)


class ReplayCoupling(ModelCoupling):
    """A coupling whose followers replay a log.

    Attributes:
        log: the starts, resumptions and ends of the timed nodes' coroutines: a follower, the time [s], and an action.
    """

    def __init__(self, services: NodeContext) -> None:
        super().__init__(services)
        services.sizes = _PayloadPairSizes()
        self.log: deque[tuple[_ReplayFollower, float, Callable[[], object]]] = deque()
        self._followers: list[_ReplayFollower] = []

    async def run(self, program: Program, node: SimNode, first_step: int) -> None:
        """Run or restart a rank's program with both models."""
        experiment = self.services.experiment
        if not self._followers:
            self._add_followers()
        follower = self._followers[node.rank]
        begin = partial(follower.begin, program, experiment.task.from_step(first_step), node.restored)
        self.log.append((follower, node.now, begin))
        try:
            await program(_LoggingTimedNode(self, node, follower), experiment.clock_task.from_step(first_step))
        finally:
            self.log.append((follower, node.now, follower.stop))

    def _add_followers(self) -> None:
        for node in self.services.nodes:
            values = self.services.resuming.backend_for(node.log)
            self._followers.append(_ReplayFollower(self, node, values))
            self.free_followers.append(FreeRunningFollower(self, node, values))

    def advance(self) -> None:
        """Replay the log."""
        while self.log:
            follower, time, action = self.log.popleft()
            follower.time = time
            action()
            self.env.run_until_idle()

    def finish(self) -> None:
        """Replay the rest of the log, which has the losses of the workers' last steps."""
        self.advance()


class _LoggingTimedNode(TimedNode):
    """A timed node that logs its operations."""

    _pairs: ReplayCoupling
    _follower: _ReplayFollower

    # The follower makes these from single operations, so the log must have those.
    iterate = Node.iterate
    recv_each = Node.recv_each
    send_each = Node.send_each
    collective = Node.collective
    shortcut = Node.shortcut

    @types.coroutine
    def _run_and_log(self, name: str, operation: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
        """Await an operation of the simulated rank, and log the outcome and whether the operation had to wait."""
        call = _LoggedOperation(name)
        if name == "checkpoint":  # it replays the log before it has an outcome, so the follower always waits for that
            call.resumed = ImmediateEvent(self._pairs.env)
        self._follower.calls.append(call)
        try:
            # This is what `await` does, which would not show whether the operation waits.
            event = operation.send(None)
            call.resumed = call.resumed or ImmediateEvent(self._pairs.env)
            while True:
                try:
                    value = yield event
                except BaseException as error:
                    event = operation.throw(error)
                else:
                    event = operation.send(value)
        except StopIteration as stop:
            call.result = stop.value
        except Exception as error:
            call.error = error
        if call.resumed is not None:
            self._pairs.log.append((self._follower, self.now, call.resumed.fire))
        if call.error is not None:
            raise call.error
        return cast(T, call.result)

    async def as_one(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return await self._run_and_log("as_one", coroutine)

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        return await self._run_and_log(kernel.name, super().compute(kernel, *arguments))

    async def sleep(self, seconds: float) -> None:
        await self._run_and_log("sleep", super().sleep(seconds))

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        return await self._run_and_log("gather", super().gather(*coroutines))

    async def is_last(self, step: int) -> bool:
        return await self._run_and_log("is_last", super().is_last(step))

    async def consult(self, request: MembershipRequest) -> Any:
        return await self._run_and_log("consult", super().consult(request))

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        return await self._run_and_log("checkpoint", super().checkpoint(step, models, state))

    def _pair_payload(self, payload: Payload) -> _PayloadPair:
        self._follower.payloads.append(_PayloadPair(snapshot(payload)))
        return self._follower.payloads[-1]

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        await self._run_and_log("send", super().send(dst, self._pair_payload(payload), tag=tag))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        await self._run_and_log("multicast", super().multicast(dsts, self._pair_payload(payload), tag=tag))

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        message = await self._run_and_log("recv", super().recv(src, tag=tag, timeout=timeout))
        return replace(message, payload=snapshot(message.payload.large))

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        job = super().spawn(coroutine)
        return _CallbackJob(job.cancel, lambda: self._run_and_log("wait", job.wait()))

    def end_step(self, step: int, moment: Any = None) -> None:
        super().end_step(step, moment)
        self._follower.rows.append(self._node.log.rows[-1])


@dataclass(frozen=True)
class _CallbackJob:
    """A job of a timed node or of a follower."""

    _cancel: Callable[[], None]
    _wait: Callable[[], Any]

    def cancel(self) -> None:
        self._cancel()

    async def wait(self) -> Any:
        return await self._wait()


class _ReplayFollower(FollowerNode):
    """A follower that repeats its timed node's operations.

    Attributes:
        time: the timed node's time at the place that the follower has reached [s].
        calls: the timed node's operations after that place.
        payloads: the payloads of the sends among `calls`.
        rows: the rows that the timed node has closed with `end_step` since then.
    """

    def __init__(self, pairs: ReplayCoupling, node: RankProcess, values: ValueBackend) -> None:
        super().__init__(pairs, node, values)
        self.time = 0.0
        self._restored: TimedAsState | None = None
        self.calls: deque[_LoggedOperation] = deque()
        self.payloads: deque[_PayloadPair] = deque()
        self.rows: deque[dict[str, Any]] = deque()

    @property
    def now(self) -> float:
        return self.time

    @property
    def unpaired(self) -> Node:
        free: FreeRunningFollower = self._pairs.free_followers[self.rank]
        return free

    async def as_one(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        call = self._expect_call("as_one")
        job = self.start(coroutine)
        try:
            await self._await_outcome(call)
            self._pairs.env.run_until_idle()
            if not job.is_done:
                self.raise_divergence("the end of an exchange", "a wait for ranks that have not begun it")
        finally:
            job.cancel()
        return job.result_or_raise()

    def stop(self) -> None:
        super().stop()
        self._pairs.free_followers[self.rank].stop()

    def begin(self, program: Program, task: Task, restored: TimedAsState | None) -> None:
        self._restored = restored
        self.step_results.clear()  # the timed node may have crashed while it was saving that step
        self.start(program(self, task), is_program=True)

    async def restore(self, state: Any) -> Any:
        return state if self._restored is None else snapshot(self._restored.small)

    def _expect_call(self, name: str) -> _LoggedOperation:
        if not self.calls:
            self.raise_divergence("no further one", repr(name))
        if self.calls[0].name != name:
            self.raise_divergence(repr(self.calls[0].name), repr(name))
        return self.calls.popleft()

    async def _await_outcome(self, call: _LoggedOperation) -> Any:
        if call.resumed is not None:
            await wait(call.resumed)
        if call.error is not None:
            raise call.error
        return call.result

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        # Some kernels are this model's alone, such as those that prepare an evaluation.
        is_paired = self.calls and self.calls[0].name == kernel.name
        call = self.calls.popleft() if is_paired else _LoggedOperation(kernel.name)
        result = await super().compute(kernel, *arguments)
        await self._await_outcome(call)
        return result

    async def _replay_send(self, name: str, payload: Payload) -> None:
        call = self._expect_call(name)
        self.payloads.popleft().small = snapshot(payload)
        await self._await_outcome(call)

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:  # noqa: ARG002
        await self._replay_send("send", payload)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:  # noqa: ARG002
        await self._replay_send("multicast", payload)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:  # noqa: ARG002
        message: Message = await self._await_outcome(self._expect_call("recv"))
        return replace(message, payload=snapshot(message.payload.small))

    async def sleep(self, seconds: float) -> None:  # noqa: ARG002
        await self._await_outcome(self._expect_call("sleep"))

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        call = self._expect_call("gather")
        jobs = [self.start(coroutine) for coroutine in coroutines]
        try:
            await self._await_outcome(call)
        finally:
            for job in jobs:
                job.cancel()
        return [job.result_or_raise() for job in jobs]

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        job = self.start(coroutine)

        async def result() -> Any:
            await self._await_outcome(self._expect_call("wait"))
            return job.result_or_raise()

        return _CallbackJob(job.cancel, result)

    async def is_last(self, step: int) -> Any:  # noqa: ARG002
        return await self._await_outcome(self._expect_call("is_last"))

    async def consult(self, request: MembershipRequest) -> Any:  # noqa: ARG002
        return await self._await_outcome(self._expect_call("consult"))

    def moment(self) -> Any:
        return self.time

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002
        self.rows.popleft().update(self._take_recorded())

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> Any:  # noqa: ARG002
        call = self._expect_call("checkpoint")
        self.step_results.append(FollowerStepResult(self._take_recorded(), models, snapshot(state)))
        return await self._await_outcome(call)
