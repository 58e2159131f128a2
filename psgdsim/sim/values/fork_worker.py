"""A forked copy of this process that makes calls of a PyTorch model; arrays pass through shared memory."""

from __future__ import annotations

import contextlib
import functools
import gc
import math
import mmap
import os
import signal
import sys
import time
import warnings
from collections.abc import Callable, Sequence
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import Final, NamedTuple, NoReturn

import msgspec
import numpy as np

from psgdsim.base.errors import PsgdsimError, format_error
from psgdsim.base.randomness import global_rng
from psgdsim.base.system import memory, signals
from psgdsim.base.system.files import reopen_after_fork
from psgdsim.base.system.processes import cpu_seconds
from psgdsim.base.types import Array
from psgdsim.models.host import PROCESSES_VARIABLE, HostCall, StartProcess
from psgdsim.sim.values.handles import DType

ALIGNMENT: Final = 64

POLL_SECONDS: Final = 0.5
"""The interval at which a fork that has not answered is checked for progress [s]."""

WAITING_SHARE: Final = 0.25
"""Waiting for a file is worth a fork, but waiting for a core of a busy machine is not, and the two look alike."""


class ForkCallError(PsgdsimError):
    """A call has raised an error in a fork, or hangs there; the call may still work in this process."""


class _ArraySpec(NamedTuple):
    """The name, shape and dtype of one array of a call."""

    name: str
    shape: tuple[int, ...]
    dtype: DType


class ForkWorker:
    """One fork, or else a process from `start`, with the memory shared with this process."""

    def __init__(
        self, compute: Callable[[HostCall], None], others: Sequence[ForkWorker], start: StartProcess | None
    ) -> None:
        self._shared, self._dynamic_outputs = (_SharedCallMemory(memory.shared_file()) for _ in range(2))
        self._pipe, child_pipe = Pipe()
        self._exit_message = ""
        with child_pipe:
            files = [child_pipe.fileno(), self._shared.file, self._dynamic_outputs.file]
            try:
                self._process = None if start is None else start(len(others), files)
                self._pid = self._fork(compute, others, files) if self._process is None else self._process.pid
            except OSError:
                self._close_files()
                raise

    def _fork(self, compute: Callable[[HostCall], None], others: Sequence[ForkWorker], files: list[int]) -> int:
        _flush_stdio()  # otherwise the fork would inherit the buffered output, and print it again
        with global_rng.RNG_LOCK, warnings.catch_warnings(action="ignore"):  # jax warns, but the fork does not use it
            pid = os.fork()
        if not pid:
            for fork in (self, *others):  # so that each fork sees the end of its pipe if this process is killed
                fork._pipe.close()  # noqa: SLF001 (the same class)
            serve(compute, files)
        return pid

    def _exit_code(self) -> int:
        if self._process is not None:
            return int(self._process.wait())
        return os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])

    def run_call(self, call: HostCall, timeout: float) -> tuple[float, int]:
        """Make a call; return its `call_seconds`, and the most memory that the fork has added so far [byte].

        Raises:
            ForkCallError: the call has raised an error, or the fork has used no CPU time for `timeout` seconds.
        """
        fixed = {name: array for name, array in call.outputs.items() if array is not None}
        request = _encode_request(call.function, _array_specs(call.inputs), _array_specs(fixed))
        shared = self._shared.map_call(request)
        for name, array in call.inputs.items():
            np.copyto(shared.inputs[name], array)
        try:
            self._pipe.send_bytes(msgspec.msgpack.encode([request, [*call.outputs.keys() - fixed.keys()]]))
            self._wait(timeout)
            error, sized, seconds, nbytes = msgspec.msgpack.decode(self._pipe.recv_bytes())
        except (EOFError, OSError):
            raise PsgdsimError(self._describe_death()) from None
        if error is not None:
            raise ForkCallError(error)
        for name, array in fixed.items():
            np.copyto(array, shared.outputs[name])
        if sized is not None:
            dynamic = self._dynamic_outputs.map_call(sized).outputs
            call.outputs.update({name: array.copy() for name, array in dynamic.items()})
        return seconds, nbytes

    def _wait(self, timeout: float) -> None:
        used, waited = None, 0.0
        while not self._pipe.poll(POLL_SECONDS):
            before, used = used, cpu_seconds(self._pid)
            waited = waited + POLL_SECONDS if used == before else 0.0
            if waited >= timeout:
                self.kill()
                raise ForkCallError(f"it has waited for {waited:g} s, perhaps for threads that a fork does not have")

    def _describe_death(self) -> str:
        if not self._exit_message:
            how = _describe_exit(self._exit_code())
            self._exit_message = (
                f"model: a process that computed it ended with {how}; {PROCESSES_VARIABLE}=1 starts none"
            )
        return self._exit_message

    def kill(self) -> None:
        """Stop the fork; a call in progress fails."""
        if not self._exit_message:
            with contextlib.suppress(OSError):
                signals.send(self._pid, signals.KILL)

    def close(self) -> None:
        """Release the fork that has been killed."""
        if not self._exit_message:
            with contextlib.suppress(OSError):
                self._exit_code()
        self._close_files()

    def _close_files(self) -> None:
        self._pipe.close()
        os.close(self._shared.file)
        os.close(self._dynamic_outputs.file)


def _describe_exit(code: int) -> str:
    """Describe an exit code; a negative code is the number of the signal that ended the process."""
    if code >= 0:
        return f"exit code {code}"
    if code == -signals.KILL:
        return "SIGKILL, perhaps for lack of memory"
    return signals.signal_name(-code)


def _array_specs(arrays: dict[str, Array]) -> tuple[_ArraySpec, ...]:
    return tuple(_ArraySpec(name, array.shape, array.dtype) for name, array in arrays.items())


@functools.lru_cache(maxsize=64)
def _encode_request(function: str, inputs: tuple[_ArraySpec, ...], outputs: tuple[_ArraySpec, ...]) -> bytes:
    """Encode a call without the array contents, which pass through shared memory."""
    specs = [[(slot.name, slot.shape, slot.dtype.name) for slot in slots] for slots in (inputs, outputs)]
    return msgspec.msgpack.encode([function, specs])


class _SharedCallMemory:
    """Memory for the arrays of one call, which grows on demand."""

    def __init__(self, file: int) -> None:
        self.file = file
        self._memory: mmap.mmap | bytes = b""
        self._calls: dict[bytes, HostCall] = {}

    def map_call(self, request: bytes) -> HostCall:
        """Return a call whose arrays are in this memory, at the same places in both processes."""
        if request in self._calls:
            return self._calls[request]
        function, (inputs, outputs) = msgspec.msgpack.decode(request)
        sizes = [_aligned_size(math.prod(shape) * np.dtype(dtype).itemsize) for _, shape, dtype in inputs + outputs]
        self._reserve(sum(sizes) + ALIGNMENT)  # an empty array needs a place too
        starts = iter(np.cumsum([0, *sizes]).tolist())
        call = HostCall(function, {}, {})
        for arrays, slots in ((call.inputs, inputs), (call.outputs, outputs)):
            for name, shape, dtype in slots:
                arrays[name] = np.ndarray(shape, dtype, buffer=self._memory, offset=next(starts))
        self._calls[request] = call
        return call

    def _reserve(self, nbytes: int) -> None:
        if nbytes > len(self._memory):
            # The other process may have grown the file already; it must never shrink.
            os.ftruncate(self.file, max(nbytes, os.fstat(self.file).st_size))
            self._memory = mmap.mmap(self.file, nbytes)
            self._calls = {}  # their arrays are views of the old mapping


def _aligned_size(nbytes: int) -> int:
    padding = -nbytes % ALIGNMENT
    return nbytes + padding


def call_seconds(compute: Callable[..., None], *calls: HostCall) -> float:
    """Make calls; return their CPU time, or a share of the time that has passed if they mostly wait [s]."""
    start, cpu_start = time.perf_counter(), time.thread_time()
    compute(*calls)
    return max(time.thread_time() - cpu_start, WAITING_SHARE * (time.perf_counter() - start))


def serve(compute: Callable[[HostCall], None], files: Sequence[int]) -> NoReturn:
    """Make calls until the pipe is closed; the files are the pipe and the two shared memories."""
    pipe = Connection(files[0])
    shared, sized = map(_SharedCallMemory, files[1:])
    code = 1
    try:
        gc.freeze()  # jax's objects must not be freed here
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM, signal.SIGHUP})  # the parent ends us
        reopen_after_fork()  # a `Dataset` may seek in its file
        start = memory.resident_nbytes()
        while True:
            request, unsized = msgspec.msgpack.decode(pipe.recv_bytes())
            call = shared.map_call(request)
            call = call._replace(outputs=call.outputs | dict.fromkeys(unsized))
            error = answer = seconds = None
            try:
                seconds = call_seconds(compute, call)
                answer = _share_outputs({name: call.outputs[name] for name in unsized}, sized) if unsized else None
            except Exception as failure:
                error = format_error(failure)
            _flush_stdio()
            pipe.send_bytes(msgspec.msgpack.encode([error, answer, seconds, memory.peak_nbytes() - start]))
    except SystemExit as end:
        if isinstance(end.code, int):
            code = end.code
    finally:
        os._exit(code)  # a fork must not return into its parent's stack, nor run its exit handlers


def _share_outputs(outputs: dict[str, Array], shared: _SharedCallMemory) -> bytes:
    """Put the outputs whose sizes a call has chosen into shared memory, and return their description."""
    answer = _encode_request("", (), _array_specs(outputs))
    for name, array in shared.map_call(answer).outputs.items():
        np.copyto(array, outputs[name])
    return answer


def _flush_stdio() -> None:
    for stream in (sys.__stdout__, sys.__stderr__):
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()  # type: ignore[union-attr]
