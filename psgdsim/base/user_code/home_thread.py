"""Call a user's code from the thread that started the run, as a plain loop would.

jax runs callbacks in separate threads, but a database connection or a debugger belongs to one thread. While jax
computes, the calling thread can do nothing else. So the run moves to a new thread, and the original thread serves
calls.
"""

from __future__ import annotations

import contextvars
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, TypeVar

from psgdsim.base.system.processes import after_fork

T = TypeVar("T")

_PendingCall = tuple[Callable[[], Any], "Future[Any]"]


class _HomeThread:
    """The thread that started the run and now serves calls, if any, and the queue of calls."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.thread: threading.Thread | None = None
        self.jobs: queue.SimpleQueue[_PendingCall | None] = queue.SimpleQueue()


_home = _HomeThread()

after_fork(partial(_HomeThread.__init__, _home))


def call_in_home_thread(function: Callable[[], T]) -> T:
    """Call a function in the thread that is in `run_serving_calls`, or in this thread if there is none."""
    result: Future[T] = Future()
    with _home.lock:
        is_away = _home.thread not in (None, threading.current_thread())
        if is_away:
            _home.jobs.put((function, result))
    return result.result() if is_away else function()


def run_serving_calls(run: Callable[[], T]) -> T:
    """Call `run` in a new thread, and meanwhile serve `call_in_home_thread` in this thread."""
    with _home.lock:
        is_serving = _home.thread is not None
        if not is_serving:
            _home.thread, _home.jobs = threading.current_thread(), queue.SimpleQueue()
    if is_serving:
        return run()
    jobs, result = _home.jobs, Future[T]()
    result.add_done_callback(lambda _: _stop_serving(jobs))
    work = partial(contextvars.copy_context().run, run)
    threading.Thread(target=_resolve_future, args=(work, result), name="simulation", daemon=True).start()
    try:
        while (job := jobs.get()) is not None:
            _resolve_future(*job)
    except KeyboardInterrupt as interruption:
        while (job := jobs.get()) is not None:  # the run must not outlive this call
            job[1].set_exception(interruption)
        raise
    return result.result()


def _stop_serving(jobs: queue.SimpleQueue[_PendingCall | None]) -> None:
    with _home.lock:
        _home.thread = None
        jobs.put(None)


def _resolve_future(function: Callable[[], T], result: Future[T]) -> None:
    try:
        result.set_result(function())
    except BaseException as error:  # it is raised in the thread that waits
        result.set_exception(error)
