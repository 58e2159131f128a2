"""Make the calls of a PyTorch model in forked copies of this process, one call per core at a time.

Threads would share Python's lock and the generators that dropout and transforms draw from. A fork has a copy of both,
and inherits the module, the frozen parameters and the data without a copy or a pickle, as a `DataLoader`'s worker does.
Each call seeds the generators, so the result is bit-identical in any process.
"""

from __future__ import annotations

import contextlib
import contextvars
import operator
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import cache, partial
from typing import Final, TypeVar

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import jax
from psgdsim.base.output.log import warn
from psgdsim.base.system.budget import core_budget, memory_budget
from psgdsim.base.system.memory import resident_nbytes
from psgdsim.base.user_code.home_thread import call_in_home_thread, run_serving_calls
from psgdsim.models.host import PROCESSES_VARIABLE, HostCall, HostExecutor, StartProcess
from psgdsim.sim.values.fork_worker import ForkCallError, ForkWorker, call_seconds

T = TypeVar("T")

WARM_UP_SECONDS: Final = 0.2
"""A function's calls go to forks while they exceed the time of handing them over by this much in total [s]."""

HAND_OVER_OPERATIONS: Final = 70_000
"""A call in a fork costs threads, pipes and guards about as much as this many of Python's additions."""

MAX_TOGETHER: Final = 64
"""After this many short calls at once, their time decides again whether the others go to forks."""

MEMORY_SHARE: Final = 0.5
"""The forks may take this share of the memory that this process does not use."""

HANG_TIMEOUT: Final = 3.0
"""A fork hangs if it uses no CPU for this long [s], and for `TIMEOUT_FACTOR` times as long as any call has taken."""

TIMEOUT_FACTOR: Final = 5


def requested_processes() -> int | None:
    """Return the number in `PROCESSES_VARIABLE`, if set."""
    text = os.environ.get(PROCESSES_VARIABLE, "")
    if text and (not text.isdecimal() or int(text) == 0):
        raise PsgdsimError(f"{PROCESSES_VARIABLE}: expected a number of processes, at least 1; got {text!r}")
    return int(text) if text else None


def may_reorder_calls(host: HostExecutor | None) -> bool:
    """Return whether a host's calls give the same results in any order and process."""
    return host is not None and bool(host.can_fork or host.start_process) and jax.default_backend() == "cpu"


def num_processes(host: HostExecutor | None) -> int:
    """Return how many calls of a host the cores allow at once."""
    if host is None or not may_reorder_calls(host):
        return 1
    return requested_processes() or max(1, core_budget() // host.num_threads)


@cache
def _hand_over_seconds() -> float:
    """Return what a call in a fork costs beyond the call itself, at the speed of this machine [s]."""
    start = time.thread_time()
    sum(range(HAND_OVER_OPERATIONS))
    return time.thread_time() - start


def has_thread_local_config() -> bool:
    """Return whether a `with` block has given this thread jax settings that other threads would lack."""
    with ThreadPoolExecutor(1) as other:
        return bool(other.submit(lambda: jax.config.values).result() != jax.config.values)


@contextlib.contextmanager
def use_fork_pool(host: HostExecutor | None) -> Iterator[Callable[[Callable[[], T]], T]]:
    """Spread a host's calls over the cores within a block; no fork outlives the block.

    Yields:
        A function that runs a part of the simulation. The calls that no fork makes then come from the block's thread.
    """
    if host is None:
        yield operator.call
        return
    with contextlib.closing(ForkPool(host.compute, num_processes(host), host.start_process)) as forks:
        host.elsewhere = forks
        try:
            yield operator.call if has_thread_local_config() else run_serving_calls
        finally:
            host.elsewhere = None


class ForkPool:
    """Forks started on demand: one at first, then as many as peak memory use allows, up to `max_forks`.

    With `max_forks` of 1, or once a fork has failed where this process does not, all calls are made in this process.
    With `start_process`, new processes take the place of forks.
    """

    def __init__(self, compute: Callable[..., None], max_forks: int, start_process: StartProcess | None = None) -> None:
        self._compute = compute
        self._start_process = start_process
        self._max_forks = max_forks
        self._excess: dict[str, float] = {}  # by function: the time of its recent calls beyond handing them over
        self._longest_call = 0.0
        self._forks: list[ForkWorker] = []
        self._idle: list[ForkWorker] = []
        self._changed = threading.Condition()
        self._local_lock = threading.Lock()
        self._threads = ThreadPoolExecutor(max_forks, "call")
        self._background_calls: dict[int | None, Future[HostCall]] = {}  # by worker
        self._failure: ForkCallError | None = None  # the first in a fork
        self._is_closed = False
        self._spare_nbytes = 0.0 if max_forks == 1 else MEMORY_SHARE * (memory_budget() - resident_nbytes())
        self._peak_nbytes: dict[str, int] = {}  # by function
        self._context = contextvars.copy_context()  # that of the run's log

    def run(self, calls: Sequence[HostCall]) -> None:
        """Run calls in parallel; any thread may call this method."""
        while len(calls) > 1 and (num := self._num_together(calls)):
            with self._local_lock:
                self._run_locally(*calls[:num])
            calls = calls[num:]
        if len(calls) == 1:
            self._run_call(calls[0])
            return
        futures = [self._threads.submit(self._run_call, call) for call in calls]
        wait(futures)  # also after an error, because the buffers are the caller's
        for future in futures:
            future.result()

    def is_short(self, function: str) -> bool:
        """Return whether a function has been called, and is better computed in this process."""
        return function in self._excess and self._runs_locally(function)

    def _num_together(self, calls: Sequence[HostCall]) -> int:
        """Return how many of the first calls this process makes at once; calls that may be long go one by one."""
        function = calls[0].function
        if not self._runs_locally(function):
            return 0
        if self._max_forks == 1:
            return len(calls)
        return MAX_TOGETHER if self._excess.get(function) == 0 else 1

    def begin(self, call: HostCall) -> None:
        """Start a worker's call in the background, replacing any call that the worker has abandoned."""
        if (abandoned := self._background_calls.pop(call.worker, None)) is not None:
            abandoned.cancel()
        if self._max_forks > 1:
            self._background_calls[call.worker] = self._threads.submit(self._run_call, call)

    def end(self, call: HostCall) -> HostCall:
        """Return a worker's call with its outputs."""
        future = self._background_calls.pop(call.worker, None)
        return self._run_call(call) if future is None else future.result()

    def _run_call(self, call: HostCall) -> HostCall:
        if self._runs_locally(call.function):
            with self._local_lock:
                if self._runs_locally(call.function):  # another thread may have ended the warm-up while this one waited
                    self._run_locally(call)
                    return call
        try:
            self._run_in_fork(call)
        except ForkCallError as failure:
            with self._local_lock:
                self._run_locally(call)  # an error in the user's code is raised here too
                if failure is self._failure:
                    self._warn_of_fallback(failure)
        return call

    def _runs_locally(self, function: str) -> bool:
        return self._max_forks == 1 or self._failure is not None or self._excess.get(function, 0) < WARM_UP_SECONDS

    def _run_locally(self, *calls: HostCall) -> None:
        start = time.perf_counter()
        seconds = call_in_home_thread(partial(call_seconds, self._compute, *calls))
        self._longest_call = max(self._longest_call, (time.perf_counter() - start) / len(calls))
        self._add_time(calls[0].function, seconds - len(calls) * _hand_over_seconds())

    def _add_time(self, function: str, excess: float) -> None:
        """Keep the sum within bounds, so that neither many short calls nor one pause decide for long."""
        self._excess[function] = min(max(0.0, self._excess.get(function, 0.0) + excess), 2 * WARM_UP_SECONDS)

    def _run_in_fork(self, call: HostCall) -> None:
        fork = self._acquire_fork(call.function)
        start = time.perf_counter()
        try:
            seconds, nbytes = fork.run_call(call, max(HANG_TIMEOUT, TIMEOUT_FACTOR * self._longest_call))
            self._add_time(call.function, seconds - _hand_over_seconds())
            self._peak_nbytes[call.function] = max(nbytes, self._peak_nbytes.get(call.function, 0))
            self._longest_call = max(self._longest_call, time.perf_counter() - start)
        except ForkCallError as failure:
            self._failure = self._failure or failure  # before the fork is free, so that no waiting call takes it
            raise
        finally:
            with self._changed:
                self._idle.append(fork)
                self._changed.notify_all()

    def _warn_of_fallback(self, failure: ForkCallError) -> None:
        message = (
            f"model: a call works in this process, but not in a fork of it ({failure}). The run continues on one "
            f"core, as with {PROCESSES_VARIABLE}=1"
        )
        self._context.run(warn, "reduced-parallelism", message)

    def _acquire_fork(self, function: str) -> ForkWorker:
        """Return an idle or new fork, once the memory allows another call of a function."""
        with self._changed:
            self._changed.wait_for(lambda: len(self._forks) - len(self._idle) < self._num_allowed(function))
            if self._is_closed:
                raise PsgdsimError("the run has ended")
            if self._failure is not None:
                raise ForkCallError(str(self._failure))
            if self._idle:
                return self._idle.pop()
            self._forks.append(self._new_fork())
            return self._forks[-1]

    def _new_fork(self) -> ForkWorker:
        try:
            # A new thread has none of PyTorch's settings, nor a team of OpenMP threads, which a fork would wait for.
            with ThreadPoolExecutor(1) as fresh:
                return fresh.submit(ForkWorker, self._compute, self._forks, self._start_process).result()
        except (OSError, RuntimeError) as error:  # the latter if there is no room for a thread
            self._failure = ForkCallError(f"the system refuses to start one: {error}")
            raise self._failure from None

    def _num_allowed(self, function: str) -> int:
        if function not in self._peak_nbytes:  # its first call runs alone, and shows how much memory it takes
            return 1
        peak_nbytes = max(1, *self._peak_nbytes.values())
        return max(1, int(min(self._max_forks, self._spare_nbytes / peak_nbytes)))

    def close(self) -> None:
        """End the forks; a round that no worker waits for any more is cut short."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        with self._changed:
            self._is_closed = True
            for fork in self._forks:
                fork.kill()
        self._threads.shutdown()
        for fork in self._forks:
            fork.close()
