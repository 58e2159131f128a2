"""Make the calls of a PyTorch model in forked copies of this process, one call per core at a time.

Threads would share Python's lock and the generators that dropout and transforms draw from. A fork has its own, and
inherits the module, its frozen parameters and the data without a copy or a pickle, as a `DataLoader`'s worker does.
A call seeds the generators itself, so its bits do not depend on where it is made.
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
from functools import partial
from typing import Final, TypeVar

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.home_thread import at_home, serving
from psgdsim.base.lazy import jax
from psgdsim.base.log import warn
from psgdsim.base.system.budget import own_cores, own_memory
from psgdsim.base.system.memory import resident_nbytes
from psgdsim.models.host import PROCESSES_VARIABLE, Call, Host, StartProcess
from psgdsim.sim.values.fork import Failed, Fork

T = TypeVar("T")

WARM_UP: Final = 0.2
"""Calls are made in this process until they have taken this long [s]; a shorter run would not repay the forks."""

MEMORY_SHARE: Final = 0.5
"""The forks may take this share of the memory that this process does not use."""

TIMEOUT: Final = 3.0
"""A fork hangs if it uses no CPU for this long [s], and for `TIMEOUT_FACTOR` times as long as any call has taken."""

TIMEOUT_FACTOR: Final = 5


def asked_processes() -> int | None:
    """Return the number in `PROCESSES_VARIABLE`, if it is set."""
    asked = os.environ.get(PROCESSES_VARIABLE, "")
    if asked and (not asked.isdecimal() or int(asked) == 0):
        raise PsgdsimError(f"{PROCESSES_VARIABLE}: expected a number of processes, at least 1; got {asked!r}")
    return int(asked) if asked else None


def num_processes(host: Host | None) -> int:
    """Return how many calls of a host the cores allow at once."""
    if host is None or not (host.can_fork or host.start_process) or jax.default_backend() != "cpu":
        return 1
    return asked_processes() or max(1, own_cores() // host.num_threads)


def has_own_settings() -> bool:
    """Return whether a `with` block has changed jax's settings for this thread; other threads would lack them."""
    with ThreadPoolExecutor(1) as other:
        return bool(other.submit(lambda: jax.config.values).result() != jax.config.values)


@contextlib.contextmanager
def forking(host: Host | None) -> Iterator[Callable[[Callable[[], T]], T]]:
    """Spread a host's calls over the cores within a block; no fork outlives it.

    Yields:
        A function that runs a part of the simulation. The calls that no fork makes then come from the block's thread.
    """
    if host is None:
        yield operator.call
        return
    with contextlib.closing(Forks(host.compute, num_processes(host), host.start_process)) as forks:
        host.elsewhere = forks
        try:
            yield operator.call if has_own_settings() else serving
        finally:
            host.elsewhere = None


class Forks:
    """Forks started on demand: one at first, then as many as their peak memory allows, up to `max_forks`.

    With `most` of 1, or once a fork has failed where this process does not, all calls are made in this process. With
    `start_process`, new processes take the place of forks.
    """

    def __init__(self, compute: Callable[[Call], None], most: int, start_process: StartProcess | None = None) -> None:
        self._compute = compute
        self._start_process = start_process
        self._most = most
        self._seconds = 0.0  # of the calls in this process
        self._longest = 0.0
        self._all: list[Fork] = []
        self._idle: list[Fork] = []
        self._changed = threading.Condition()
        self._here = threading.Lock()
        self._threads = ThreadPoolExecutor(most, "call")
        self._begun: dict[int | None, Future[Call]] = {}  # by worker
        self._failure: Failed | None = None  # the first in a fork
        self._is_closed = False
        self._spare_nbytes = 0.0 if most == 1 else MEMORY_SHARE * (own_memory() - resident_nbytes())
        self._peak_nbytes: dict[str, int] = {}  # by function
        self._context = contextvars.copy_context()  # that of the run's log

    def run(self, calls: Sequence[Call]) -> None:
        """Run calls in parallel; any thread may call this method."""
        if len(calls) == 1 or self._most == 1:
            for call in calls:
                self._make(call)
            return
        futures = [self._threads.submit(self._make, call) for call in calls]
        wait(futures)  # also after an error, because the buffers are the caller's
        for future in futures:
            future.result()

    def begin(self, call: Call) -> None:
        """Start a worker's call in the background, replacing any call that the worker has abandoned."""
        if (abandoned := self._begun.pop(call.worker, None)) is not None:
            abandoned.cancel()
        if self._most > 1:
            self._begun[call.worker] = self._threads.submit(self._make, call)

    def end(self, call: Call) -> Call:
        """Return a worker's call with its outputs."""
        begun = self._begun.pop(call.worker, None)
        return self._make(call) if begun is None else begun.result()

    def _make(self, call: Call) -> Call:
        if self._stays_here:
            with self._here:
                if self._stays_here:  # another thread may have ended the warm-up while this one waited
                    return self._make_here(call)
        try:
            self._make_in_fork(call)
        except Failed as failure:
            with self._here:
                self._make_here(call)  # an error in the user's code is raised here too
                if failure is self._failure:
                    self._give_up_forks(failure)
        return call

    @property
    def _stays_here(self) -> bool:
        return self._most == 1 or self._failure is not None or self._seconds < WARM_UP

    def _make_here(self, call: Call) -> Call:
        start = time.perf_counter()
        at_home(partial(self._compute, call))
        seconds = time.perf_counter() - start
        self._seconds += seconds
        self._longest = max(self._longest, seconds)
        return call

    def _make_in_fork(self, call: Call) -> None:
        fork = self._take(call.function)
        start = time.perf_counter()
        try:
            nbytes = fork.make(call, max(TIMEOUT, TIMEOUT_FACTOR * self._longest))
            self._peak_nbytes[call.function] = max(nbytes, self._peak_nbytes.get(call.function, 0))
            self._longest = max(self._longest, time.perf_counter() - start)
        except Failed as failure:
            self._failure = self._failure or failure  # before the fork is free, so that no waiting call takes it
            raise
        finally:
            with self._changed:
                self._idle.append(fork)
                self._changed.notify_all()

    def _give_up_forks(self, failure: Failed) -> None:
        message = (
            f"model: a call works in this process, but not in a fork of it ({failure}). The run continues on one "
            f"core, as with {PROCESSES_VARIABLE}=1"
        )
        self._context.run(warn, "reduced-parallelism", message)

    def _take(self, function: str) -> Fork:
        """Return an idle fork or a new one, once the memory allows another call of a function."""
        with self._changed:
            self._changed.wait_for(lambda: len(self._all) - len(self._idle) < self._num_allowed(function))
            if self._is_closed:
                raise PsgdsimError("the run has ended")
            if self._failure is not None:
                raise Failed(str(self._failure))
            if self._idle:
                return self._idle.pop()
            self._all.append(self._new_fork())
            return self._all[-1]

    def _new_fork(self) -> Fork:
        try:
            # A new thread has none of PyTorch's settings, nor a team of OpenMP threads, which a fork would wait for.
            with ThreadPoolExecutor(1) as fresh:
                return fresh.submit(Fork, self._compute, self._all, self._start_process).result()
        except (OSError, RuntimeError) as error:  # the latter if there is no room for a thread
            self._failure = Failed(f"the system refuses to start one: {error}")
            raise self._failure from None

    def _num_allowed(self, function: str) -> int:
        if function not in self._peak_nbytes:  # its first call runs alone, and shows how much memory it takes
            return 1
        peak_nbytes = max(1, *self._peak_nbytes.values())
        return max(1, int(min(self._most, self._spare_nbytes / peak_nbytes)))

    def close(self) -> None:
        """End the forks; a round that no worker waits for any more is cut short."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        with self._changed:
            self._is_closed = True
            for fork in self._all:
                fork.kill()
        self._threads.shutdown()
        for fork in self._all:
            fork.close()
