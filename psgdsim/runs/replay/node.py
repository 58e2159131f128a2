"""The node of a replay: each call blocks until the matching record entry supplies the result.

The record alone decides scheduling, timeouts and cancellation. Calls are numbered as in `real.worker.recorder`.
"""

from __future__ import annotations

import contextlib
import inspect
import itertools
from asyncio import CancelledError
from collections import Counter
from collections.abc import Coroutine, Generator, Iterator, Sequence
from dataclasses import dataclass
from types import FrameType
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError, PeerLost, ProgramError, PsgdsimError, RecvTimeout, format_error
from psgdsim.core import run_checkpoints
from psgdsim.core.node import ANY, Kernel, Message, Node, snapshot
from psgdsim.core.views.protocol import MembershipRequest
from psgdsim.real import fingerprint
from psgdsim.real.record_format import CallKind, RecordEntry
from psgdsim.runs.replay.divergence import Divergence, hash_mismatch
from psgdsim.runs.replay.message_store import MessageStore
from psgdsim.scenario.experiment import Experiment

MAX_CANCELS: Final = 100
"""The maximum number of attempts to cancel a coroutine that keeps awaiting."""

_RECORDED_ERRORS: Final[dict[str, type[BaseException]]] = {
    kind.__name__: kind for kind in (CancelledError, PeerLost, RecvTimeout, CodecError, ProgramError)
}
"""Exceptions that are rebuilt from the record. Programs and kernels raise all other exceptions again."""


@dataclass
class AwaitedCall:
    """A call that waits for a record entry; `detail` is the message tag or the kernel name."""

    call: CallKind
    detail: str = ""

    def __await__(self) -> Generator[AwaitedCall, RecordEntry, RecordEntry]:
        return (yield self)

    def __str__(self) -> str:
        return f"{self.call} {self.detail!r}" if self.detail else self.call


@dataclass
class ReplayTask:
    """A `Job` for one coroutine: the main program, or a spawned or gathered coroutine."""

    coroutine: Coroutine[Any, Any, Any]
    pending: AwaitedCall
    result: Any = None
    error: Exception | None = None

    def cancel(self) -> None:
        """Do nothing: the record determines where the cancellation is delivered."""

    async def wait(self) -> Any:
        """Return the coroutine's result, or raise its error."""
        await _await_entry("wait", tasks=[self])
        return self.result

    def close(self) -> None:
        """Close the coroutine; a `finally` block that awaits is cut short."""
        held = [value for frame in self.frames() for value in frame.f_locals.values() if inspect.iscoroutine(value)]
        with contextlib.suppress(Exception, CancelledError):
            for _ in range(MAX_CANCELS):
                self.coroutine.throw(CancelledError())
        for coroutine in held:  # Python would warn that they were never awaited
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                coroutine.close()

    def frames(self) -> Iterator[FrameType]:
        """Yield the program's suspended frames, the outermost first."""
        coroutine: Any = self.coroutine
        while (frame := getattr(coroutine, "cr_frame", None)) is not None and frame.f_globals is not globals():
            yield frame
            coroutine = coroutine.cr_await


async def _await_entry(call: CallKind, detail: str = "", tasks: Sequence[ReplayTask] = ()) -> Any:
    """Wait for a call's entry; return the answer or raise the error, which may come from one of `tasks`."""
    entry = await AwaitedCall(call, detail)
    if entry.error is None:
        return entry.answer
    name, [text] = entry.error
    candidates = [task.error for task in tasks if task.error and type(task.error).__name__ == name]
    raise min(candidates, key=lambda error: str(error) != text, default=PsgdsimError(text))


class ReplayNode(Node):
    """One process of a recorded run.

    Args:
        experiment: the recorded experiment.
        rank: the rank of the process.
        incarnation: the number of this process among the processes with the same rank.
        entries: the record of the process, after `begin`.
        store: the in-flight messages of all ranks.

    Attributes:
        next_entry: the next entry; None at the end of the record.
        waiting: the coroutines that have not ended, by the number of the awaited call.
        step: the last finished step.
        models: the models last passed to `checkpoint`.
        state: the state last passed to `checkpoint`.
        kernels: the number of calls of each kernel.
        num_hashed: the number of kernel results that were compared with hashes.
        num_messages: the number of messages received.
        has_ended: whether the program has finished.
    """

    def __init__(
        self, experiment: Experiment, rank: int, incarnation: int, entries: Iterator[RecordEntry], store: MessageStore
    ) -> None:
        self.rank = rank
        self.world_size = experiment.world_size
        self.num_servers = experiment.strategy.num_servers
        self.incarnation = incarnation
        self._entries = entries
        self._messages = store
        self.next_entry = next(entries, None)
        self.waiting: dict[int, ReplayTask] = {}
        self.step = experiment.task.first_step - 1 if rank in experiment.counting_ranks else 0
        self.models: Sequence[Any] = ()
        self.state: Any = None
        self.kernels: Counter[str] = Counter()
        self.num_hashed = self.num_messages = 0
        self.has_ended = False
        self._numbers = itertools.count(1)
        self._divergence: Divergence | None = None
        self._error: Exception | None = None  # the last error that ended a coroutine
        self._program = self.spawn(experiment.strategy.program(rank, self.world_size)(self, experiment.task))

    @property
    def name(self) -> str:
        """The name of the process in error messages."""
        return f"rank {self.rank}" + (f" (incarnation {self.incarnation})" if self.incarnation > 1 else "")

    @property
    def error(self) -> Exception | None:
        """The error that ended the program, if any."""
        return self._program.error

    @property
    def awaited_message(self) -> tuple[int, str]:
        """The sender and the tag of the message that `advance` is waiting for."""
        assert self.next_entry is not None
        return self.next_entry.answer[0], self.waiting[self.next_entry.number].pending.detail

    # --- the record -------------------------------------------------------------------------------------------

    def advance(self) -> bool:
        """Execute the next entry; return False if a required message has not been sent yet.

        Raises:
            Divergence: the program's actions or results differ from the record.
        """
        entry = self.next_entry
        assert entry is not None
        if entry.call == "end":
            self._verify_and_end(entry)
            return True
        task = self.waiting.get(entry.number)
        if task is None or task.pending.call != entry.call:
            raise self._unexpected_call(entry.call, "no such call" if task is None else task.pending)
        if entry.call == "recv" and entry.error is None:
            src, group, checksum = entry.answer
            message = self._messages.take(src, self.rank, task.pending.detail, group, checksum)
            if message is None:
                return False
            entry.answer = message
        self.next_entry = next(self._entries, None)
        self._resume_task(self.waiting.pop(entry.number), entry)
        if self._divergence is not None:  # even if the program has caught it
            raise self._divergence
        return True

    def _resume_task(self, task: ReplayTask, entry: RecordEntry) -> None:
        """Run a coroutine until it waits again."""
        if entry.call == "start" and entry.error is not None:
            task.close()
            return
        try:
            if entry.error is not None and entry.error[0] in _RECORDED_ERRORS:
                task.pending = task.coroutine.throw(_RECORDED_ERRORS[entry.error[0]](*entry.error[1]))
            else:
                task.pending = task.coroutine.send(None if entry.call == "start" else entry)
        except StopIteration as end:
            task.result = end.value
        except CancelledError:
            return
        except Exception as error:
            task.error = self._error = error
        else:
            self.waiting[next(self._numbers)] = task
            if not isinstance(task.pending, AwaitedCall):
                raise ProgramError(f"{self.name} awaits something that is not its node's, and so is in no record")

    def _verify_and_end(self, entry: RecordEntry) -> None:
        if mismatch := hash_mismatch(self.models[0] if len(self.models) == 1 else self.models, entry.answer):
            raise Divergence(f"the replay diverges in the final parameters of {self.name}, {mismatch}")
        self.next_entry, self.has_ended = None, True

    def diverge(self, detail: str) -> Divergence:
        """Return the error for a mismatch with the record; the first mismatch is kept."""
        where = f"{self.name}, step {self.step + 1}"
        self._divergence = self._divergence or Divergence(f"the replay diverges at {where}: {detail}")
        return self._divergence

    def _unexpected_call(self, expected: str, got: object) -> Divergence:
        failure = "" if self._error is None else f", after {format_error(self._error)}"
        return self.diverge(f"the program takes another way: expected {expected}; got {got}{failure}")

    def close(self) -> None:
        """Close all waiting coroutines."""
        while self.waiting:
            self.waiting.popitem()[1].close()

    # --- what programs call -----------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """The recorded time of this clock reading [s]."""
        entry = self.next_entry
        if entry is None or entry.call != "now":
            raise self._unexpected_call("nothing" if entry is None else entry.call, "now")
        self.next_entry = next(self._entries, None)
        return entry.time

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Run a kernel unless the call was cancelled, and compare the result with any recorded hashes."""
        if kernel.is_pure is not False:
            arguments = snapshot(arguments)
        entry = await AwaitedCall("compute", kernel.name)
        result = _call_kernel(kernel, arguments)
        if entry.error is not None:
            raise self._unexpected_call(f"{entry.error[0]} of kernel {kernel.name!r}", "a result")
        self.kernels[kernel.name] += 1
        if entry.answer is not None:
            self.num_hashed += 1
            if mismatch := hash_mismatch(result, entry.answer):
                detail = "update" if kernel.kind == "update" else "call"
                raise self.diverge(f"{detail} {self.kernels[kernel.name]} of kernel {kernel.name!r}, {mismatch}")
        return result

    async def read(self, value: Any) -> Any:
        """Return the numbers behind a value."""
        value = snapshot(value)
        await _await_entry("read")
        return trees.to_host(value)

    async def send(self, dst: int, payload: Any, *, tag: str) -> None:
        """Send to one rank."""
        await self.multicast([dst], payload, tag=tag)

    async def multicast(self, dsts: Sequence[int], payload: Any, *, tag: str) -> None:
        """Send to several ranks; each receiver's record says whether the message arrived."""
        with contextlib.suppress(CodecError):  # the error is in the record
            self._messages.put(self.rank, dsts, tag, payload)
        await _await_entry("send", tag)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:  # noqa: ARG002 - in the record
        """Return the message that the real run got here."""
        message: Message = await _await_entry("recv", tag)
        if src not in (ANY, message.src):
            raise self._unexpected_call(f"recv from rank {message.src}", f"recv from rank {src}")
        self.num_messages += 1
        return message

    async def sleep(self, seconds: float) -> None:  # noqa: ARG002 - in the record
        """Yield to the coroutines that ran first in the real run."""
        await _await_entry("sleep")

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        """Run coroutines concurrently, in the recorded order."""
        tasks = [self.spawn(coroutine) for coroutine in coroutines]
        await _await_entry("gather", tasks=tasks)
        return [task.result for task in tasks]

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> ReplayTask:
        """Register a coroutine, which waits for its recorded start."""
        task = self.waiting[next(self._numbers)] = ReplayTask(coroutine, AwaitedCall("start"))
        return task

    def record(self, **values: Any) -> None:
        """Do nothing: the run folder already has the rows."""

    async def restore(self, state: Any) -> Any:
        """Return the state that the process started with."""
        saved = await _await_entry("restore")
        return (
            state
            if saved is None
            else run_checkpoints.to_program_state(run_checkpoints.loads("the record", saved), state)
        )

    def saved_local(self) -> Any:
        """Return the local parameters that the process started with."""
        entry = self.next_entry
        if entry is None or entry.call != "saved_local":
            return {}
        self.next_entry = next(self._entries, None)
        return run_checkpoints.to_program_state(run_checkpoints.loads("the record", entry.answer), None)

    async def checkpoint(self, step: int, models: Sequence[Any], state: Any = None) -> bool:
        """End a step; return whether the run continued."""
        self.step = step
        self.models, self.state = models, state
        return bool(await _await_entry("checkpoint"))

    async def is_last(self, step: int) -> bool:  # noqa: ARG002 - in the record
        """Return whether the time limit ended the run at this step."""
        return bool(await _await_entry("is_last"))

    async def consult(self, request: MembershipRequest) -> Any:
        """Return the coordinator's answer."""
        return await _await_entry("consult", request.kind)

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002 - the run has its rows
        """End a step."""
        self.step = step


def _call_kernel(kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
    """Call a kernel through the same code path as real mode."""
    if kernel.on_host is not None and fingerprint.is_on_host():
        result = kernel.on_host(*arguments)
        if result is not NotImplemented:
            return result
    if kernel.judge is None:
        return kernel.function(*arguments)
    result, mark = kernel.function(*arguments)
    kernel.judge(*arguments)(mark)
    return result
