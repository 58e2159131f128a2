"""Make the calls of a PyTorch model in forked copies of this process, one call per core at a time.

Threads would share Python's lock and the generators that dropout and transforms draw from. A fork has its own, and
inherits the module, its frozen parameters and the data without a copy or a pickle, as a `DataLoader`'s worker does.
Arrays pass through shared memory. A call seeds the generators itself, so its bits do not depend on where it is made.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import math
import mmap
import os
import signal
import stat
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

import msgspec
import numpy as np

from psgdsim.base import global_rng
from psgdsim.base.cores import num_cores
from psgdsim.base.errors import PsgdsimError, told
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array
from psgdsim.models.host import PROCESSES_VARIABLE, Call, Host
from psgdsim.scenario.building.memory import machine_memory
from psgdsim.sim.values.handles import DType

WARM_UP: Final = 0.2
"""Calls are made in this process until they have taken this long [s]; a shorter run would not repay the forks."""

MEMORY_SHARE: Final = 0.5
"""The forks may take this share of the memory that this process does not use."""

ALIGNMENT: Final = 64


class _Slot(NamedTuple):
    """One array of a call, without its contents."""

    name: str
    shape: tuple[int, ...]
    dtype: DType


def num_processes(host: Host | None) -> int:
    """Return how many calls of a host the cores allow at once."""
    if host is None or not host.can_fork or jax.default_backend() != "cpu":
        return 1
    asked = os.environ.get(PROCESSES_VARIABLE, "")
    if not asked:
        return max(1, num_cores() // host.num_threads)
    if not asked.isdecimal() or int(asked) == 0:
        raise PsgdsimError(f"{PROCESSES_VARIABLE}: expected a number of processes, at least 1; got {asked!r}")
    return int(asked)


@contextlib.contextmanager
def forking(host: Host | None) -> Iterator[None]:
    """Spread a host's calls over the cores within a block; no fork outlives it."""
    most = num_processes(host)
    if host is None or most == 1:
        yield
        return
    forks = Forks(host.compute, most)
    host.elsewhere = forks.run
    try:
        yield
    finally:
        host.elsewhere = None
        forks.close()


class Forks:
    """Forks that are started as calls need them: one at first, then as many as its peak memory allows, up to `most`."""

    def __init__(self, compute: Callable[[Call], None], most: int) -> None:
        self._compute = compute
        self._most = most
        self._seconds = 0.0
        self._all: list[_Fork] = []
        self._idle: list[_Fork] = []
        self._changed = threading.Condition()
        self._threads = ThreadPoolExecutor(most, "call")
        self._spare_nbytes = MEMORY_SHARE * (machine_memory() - _memory("VmRSS"))
        self._peak_nbytes: dict[str, int] = {}  # by function

    def run(self, calls: Sequence[Call]) -> None:
        """Make calls side by side; any thread may use this."""
        if len(calls) == 1:
            self._make(calls[0])
            return
        futures = [self._threads.submit(self._make, call) for call in calls]
        wait(futures)  # also after an error, because the buffers are the caller's
        for future in futures:
            future.result()

    def _make(self, call: Call) -> None:
        if self._seconds < WARM_UP:
            with global_rng.LOCK:
                if self._seconds < WARM_UP:  # another thread may have ended the warm-up while this one waited
                    self._make_here(call)
                    return
        fork = self._take(call.function)
        try:
            nbytes = fork.make(call)
            self._peak_nbytes[call.function] = max(nbytes, self._peak_nbytes.get(call.function, 0))
        finally:
            with self._changed:
                self._idle.append(fork)
                self._changed.notify_all()

    def _make_here(self, call: Call) -> None:
        start = time.perf_counter()
        self._compute(call)
        self._seconds += time.perf_counter() - start

    def _take(self, function: str) -> _Fork:
        """Return an idle fork or a new one, once the memory allows another call of a function."""
        with self._changed:
            self._changed.wait_for(lambda: len(self._all) - len(self._idle) < self._num_allowed(function))
            if self._idle:
                return self._idle.pop()
            # A new thread has none of PyTorch's settings, nor a team of OpenMP threads, which a fork would wait for.
            with ThreadPoolExecutor(1) as fresh:
                fork = fresh.submit(_Fork, self._compute, self._all).result()
                self._all.append(fork)
            return fork

    def _num_allowed(self, function: str) -> int:
        if function not in self._peak_nbytes:  # its first call runs alone, and shows how much memory it takes
            return 1
        peak_nbytes = max(1, *self._peak_nbytes.values())
        return max(1, int(min(self._most, self._spare_nbytes / peak_nbytes)))

    def close(self) -> None:
        """End the forks."""
        self._threads.shutdown(cancel_futures=True)
        for fork in self._all:
            fork.close()


class _Fork:
    """One fork, with the memory that it shares with this process."""

    def __init__(self, compute: Callable[[Call], None], others: Sequence[_Fork]) -> None:
        self._shared = _Shared()
        self._pipe, theirs = Pipe()
        self._death = ""
        _flush()  # otherwise the fork would inherit the buffered output, and print it again
        with global_rng.LOCK, warnings.catch_warnings(action="ignore"):  # jax warns, but the fork does not use it
            self._pid = os.fork()
        if not self._pid:
            for each in (self, *others):  # so that each fork sees the end of its pipe if this process is killed
                each._pipe.close()  # noqa: SLF001 (the same class)
            _serve(compute, theirs, self._shared)
        theirs.close()

    def make(self, call: Call) -> int:
        """Make a call, and return the most memory that the fork has added so far [byte]."""
        request = _request(call.function, _slots(call.inputs), _slots(call.outputs))
        shared = self._shared.call(request)
        for name, array in call.inputs.items():
            np.copyto(shared.inputs[name], array)
        try:
            self._pipe.send_bytes(request)
            error, nbytes = msgspec.msgpack.decode(self._pipe.recv_bytes())
        except (EOFError, OSError):
            raise PsgdsimError(self._how_it_died()) from None
        if error is not None:
            raise PsgdsimError(error)
        for name, array in call.outputs.items():
            np.copyto(array, shared.outputs[name])
        return int(nbytes)

    def _how_it_died(self) -> str:
        if not self._death:
            _, status = os.waitpid(self._pid, 0)
            how = _describe_exit(os.waitstatus_to_exitcode(status))
            self._death = f"model: a process that computed it ended with {how}; {PROCESSES_VARIABLE}=1 starts none"
        return self._death

    def close(self) -> None:
        """End the fork."""
        if not self._death:
            with contextlib.suppress(OSError):
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)
        self._pipe.close()
        os.close(self._shared.file)


def _describe_exit(code: int) -> str:
    """Describe an exit code; a negative one is the number of the signal that ended the process."""
    if code >= 0:
        return f"exit code {code}"
    if code == -signal.SIGKILL:
        return "SIGKILL, perhaps for lack of memory"
    return signal.Signals(-code).name


def _slots(arrays: dict[str, Array]) -> tuple[_Slot, ...]:
    return tuple(_Slot(name, array.shape, array.dtype) for name, array in arrays.items())


@functools.lru_cache(maxsize=64)
def _request(function: str, inputs: tuple[_Slot, ...], outputs: tuple[_Slot, ...]) -> bytes:
    """Encode a call without its contents, which pass through shared memory."""
    both = [[(slot.name, slot.shape, slot.dtype.name) for slot in slots] for slots in (inputs, outputs)]
    return msgspec.msgpack.encode([function, both])


class _Shared:
    """Memory for the arrays of one call; it grows as calls need."""

    def __init__(self) -> None:
        self.file = os.memfd_create("psgdsim")
        self._memory: mmap.mmap | bytes = b""
        self._calls: dict[bytes, Call] = {}

    def call(self, request: bytes) -> Call:
        """Return a call whose arrays are in this memory, at the same places in both processes."""
        if request in self._calls:
            return self._calls[request]
        function, (inputs, outputs) = msgspec.msgpack.decode(request)
        sizes = [_aligned(math.prod(shape) * np.dtype(dtype).itemsize) for _, shape, dtype in inputs + outputs]
        self._reserve(sum(sizes))
        starts = iter(np.cumsum([0, *sizes]).tolist())
        call = Call(function, {}, {})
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


def _aligned(nbytes: int) -> int:
    padding = -nbytes % ALIGNMENT
    return nbytes + padding


def _serve(compute: Callable[[Call], None], pipe: Connection, shared: _Shared) -> NoReturn:
    """Make calls until the pipe is closed."""
    code = 1
    try:
        gc.freeze()  # jax's objects must not be freed here
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM, signal.SIGHUP})  # the parent ends us
        _reopen_files()
        start = _memory("VmRSS")
        while True:
            call = shared.call(pipe.recv_bytes())
            error = None
            try:
                compute(call)
            except Exception as failure:
                error = told(failure)
            _flush()
            pipe.send_bytes(msgspec.msgpack.encode([error, _peak_memory() - start]))
    except SystemExit as end:
        if isinstance(end.code, int):
            code = end.code
    finally:
        os._exit(code)  # a fork must not return into its parent's stack, nor run its exit handlers


def _reopen_files() -> None:
    """Give each file that is open for reading a position of its own; a `Dataset` may seek in one."""
    import fcntl

    for link in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(OSError):
            file = int(link.name)
            is_regular = stat.S_ISREG(os.fstat(file).st_mode)
            access = fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE
            if is_regular and access == os.O_RDONLY:
                again = os.open(link, os.O_RDONLY)
                position = os.lseek(file, 0, os.SEEK_CUR)
                os.lseek(again, position, os.SEEK_SET)
                os.dup2(again, file, inheritable=False)
                os.close(again)


def _memory(key: str) -> int:
    """Return a figure of this process's memory [byte]."""
    lines = Path("/proc/self/status").read_text(encoding="utf-8").splitlines()
    for line in lines:
        if line.startswith(key):
            return 1024 * int(line.split()[1])
    return 0


def _peak_memory() -> int:
    import resource

    return 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def _flush() -> None:
    for stream in (sys.__stdout__, sys.__stderr__):
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()  # type: ignore[union-attr]
