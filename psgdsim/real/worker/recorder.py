"""A node that wraps a real node and records the result of every call (see `record_format`)."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from typing import Any, Final, TypeVar

from psgdsim._version import __version__
from psgdsim.base.errors import PeerLost, RecvTimeout
from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.core import run_checkpoints, wire
from psgdsim.core.node import ANY, Job, Kernel, Message, Node
from psgdsim.core.views.protocol import MembershipRequest
from psgdsim.core.wrapped_node import WrappedNode
from psgdsim.real import record_format
from psgdsim.real.control import messages
from psgdsim.real.record_format import CallKind, RecordEntry
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.views import MembershipAnswer
from psgdsim.scenario.experiment import Experiment

FLUSH_INTERVAL: Final = 0.25
"""How long entries are buffered before sending [s]."""

T = TypeVar("T")


class RecordingNode(WrappedNode):
    """A rank whose run can be replayed; see `Node` for the methods.

    Args:
        node: executes the calls.
        experiment: the experiment to run.
        post: sends a piece of the record to the coordinator.
    """

    _node: RealNode

    # A replay builds these methods from single operations, so the record must hold the single operations.
    iterate = Node.iterate
    recv_each = Node.recv_each
    send_each = Node.send_each
    collective = Node.collective
    unpaired = Node.unpaired
    view = Node.view  # a replay has no other

    def __init__(self, node: RealNode, experiment: Experiment, post: Callable[[messages.ControlMessage], None]) -> None:
        super().__init__(node)
        self._experiment = experiment
        self._post = post
        has_hashes = experiment.scenario.real.record == "hashes"
        self._hashes = record_format.leaf_hashes if has_hashes else None
        self._is_expendable = _is_expendable(experiment, node.rank)
        self._entries: list[RecordEntry] = []
        self._call_numbers = itertools.count(1)
        self._sent_at = node.now
        self._headers: dict[int, wire.FrameHeader] = {}  # of the messages that have not been received yet, by their id
        node.on_message = self._keep_header

    async def run(self) -> None:
        """Run the rank's program."""
        task = self._experiment.task
        program = self._experiment.strategy.program(self.rank, self.world_size)
        self._add_entry("begin", 0, (record_format.FORMAT, task.first_step, __version__))
        self._flush()  # the process may die before its first message
        try:
            await self._node.jobs.run(self._recording_start(program(self, task)))
            self._add_entry("end", 0, record_format.leaf_hashes(self._node.models))
        finally:
            self._flush()

    # --- the record -------------------------------------------------------------------------------------------

    async def record_call(
        self, call: CallKind, awaited: Awaitable[T], answer: Callable[[T], object] | None = None
    ) -> T:
        """Await a call of the real node and record the outcome; `answer` converts the result for the record."""
        # A process may die at any time, so the entries that led to a message must be sent before the message.
        is_urgent = call == "send" and self._is_expendable
        if is_urgent or self._node.now - self._sent_at > FLUSH_INTERVAL:
            self._flush()
        number = next(self._call_numbers)
        try:
            result = await awaited
        except (Exception, asyncio.CancelledError) as error:
            self._add_entry(call, number, error=error)
            raise
        if answer is None:
            self._add_entry(call, number)
        else:
            self._add_entry(call, number, answer(result))
        return result

    def _add_entry(
        self, call: CallKind, number: int, answer: object = None, error: BaseException | None = None
    ) -> None:
        plain_error = None if error is None else _serialize_error(error)
        self._entries.append(RecordEntry(call, number, self._node.now, answer, plain_error))

    def _flush(self) -> None:
        if self._entries:
            for part in messages.split_into_parts("record", record_format.encode_chunk(self._entries)):
                self._post(part)
        self._entries = []
        self._sent_at = self._node.now

    def _recording_start(self, coroutine: Coroutine[Any, Any, Any]) -> _StartReportingCoroutine:
        number = next(self._call_numbers)
        return _StartReportingCoroutine(coroutine, lambda error: self._add_entry("start", number, error=error))

    def _keep_header(self, message: Message, header: wire.FrameHeader) -> None:
        self._headers[id(message)] = header

    def _message_id(self, message: Message) -> list[int]:
        """Return the sender, group and checksum that identify a message in the record."""
        header = self._headers.pop(id(message))
        return [header.src, header.group, header.checksum]

    # --- what programs call -----------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """The current time, which is recorded [s]."""
        self._add_entry("now", 0)
        return self._entries[-1].time

    async def compute(self, kernel: Kernel, *arguments: PyTree) -> PyTree:
        """Run a kernel."""
        return await self.record_call("compute", self._node.compute(kernel, *arguments), self._hashes)

    async def read(self, value: PyTree) -> PyTree:
        """Return the numbers behind a value."""
        return await self.record_call("read", self._node.read(value))

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Send to one rank."""
        await self.record_call("send", self._node.send(dst, payload, tag=tag))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send to several ranks."""
        await self.record_call("send", self._node.multicast(dsts, payload, tag=tag))

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Wait for a message, and record the message's identity."""
        return await self.record_call("recv", self._node.recv(src, tag=tag, timeout=timeout), self._message_id)

    async def sleep(self, seconds: float) -> None:
        """Do nothing for a while."""
        await self.record_call("sleep", self._node.sleep(seconds))

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        """Run coroutines at the same time."""
        return await self.record_call("gather", self._node.gather(*map(self._recording_start, coroutines)))

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Start a coroutine beside this one."""
        return _RecordedJob(self, self._node.spawn(self._recording_start(coroutine)))

    async def restore(self, state: PyTree) -> PyTree:
        """Return the initial state; a restored state is recorded in full, as the checkpoint will be deleted."""

        def as_recorded(restored: PyTree) -> bytes | None:
            if restored is state:
                return None
            return run_checkpoints.dumps(restored)

        return await self.record_call("restore", self._node.restore(state), as_recorded)

    def saved_local(self) -> Mapping[str, Array]:
        """Return the local parameters to resume with, which are recorded in full unless empty."""
        saved = self._node.saved_local()
        if saved:
            self._add_entry("saved_local", 0, run_checkpoints.dumps(saved))
        return saved

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        """End a step, and record whether the run continues."""
        return await self.record_call("checkpoint", self._node.checkpoint(step, models, state), bool)

    async def is_last(self, step: int) -> bool:
        """Return whether the time limit ends the run at this step."""
        return await self.record_call("is_last", self._node.is_last(step), bool)

    async def consult(self, request: MembershipRequest) -> MembershipAnswer:
        """Record and return the coordinator's answer."""
        return await self.record_call("consult", self._node.consult(request), lambda answer: answer)


def _is_expendable(experiment: Experiment, rank: int) -> bool:
    """Return whether the run may continue after a rank's process has died."""
    recovery = experiment.strategy.recovery
    if recovery.elasticity is not None:
        return True
    if rank == experiment.counting_ranks[0]:
        return False
    return recovery.survives_loss or recovery.awaits_lost


def _serialize_error(error: BaseException) -> tuple[str, list[object]]:
    """Return an exception as plain data; exceptions that programs handle keep all arguments."""
    name = type(error).__name__
    if type(error) not in (PeerLost, RecvTimeout):
        return name, [str(error)]
    arguments = []
    for argument in error.args:
        if hasattr(argument, "item"):  # a numpy scalar, such as a rank that a program took from an array
            arguments.append(argument.item())
        else:
            arguments.append(argument)
    return name, arguments


class _RecordedJob:
    """A job whose cancellation is recorded on delivery to the coroutine."""

    def __init__(self, node: RecordingNode, job: Job) -> None:
        self._node = node
        self._job = job

    def cancel(self) -> None:
        self._job.cancel()

    async def wait(self) -> Any:
        return await self._node.record_call("wait", self._job.wait())


class _StartReportingCoroutine(Coroutine[Any, Any, Any]):
    """A coroutine that reports its start, or an earlier cancellation, which an `async def` wrapper would miss."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], on_start: Callable[[BaseException | None], None]) -> None:
        self._coroutine = coroutine
        self._on_start = on_start
        self._has_started = False

    def _report_start(self, error: BaseException | None) -> None:
        if not self._has_started:
            self._has_started = True
            self._on_start(error)

    def send(self, value: Any) -> Any:
        self._report_start(None)
        return self._coroutine.send(value)

    def throw(self, error: Any, *_: Any) -> Any:
        self._report_start(error)
        return self._coroutine.throw(error)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, Any]:
        self._report_start(None)
        return self._coroutine.__await__()
