"""A process group that runs collectives sequentially in a dedicated thread."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

_CLOSE_TIMEOUT: Final = 1.0

GroupCall = Callable[[Any], Any]


class ThreadedProcessGroup:
    """One process group.

    A call that waits for a frozen member cannot be interrupted. The thread is then abandoned, and so is a daemon.

    Args:
        name: the same on all members.
        connect: makes the process group, in the thread.
    """

    def __init__(self, name: str, connect: Callable[[], Any]) -> None:
        self.name = name
        self._connect = connect
        self._backend: Any = None
        self._calls: queue.SimpleQueue[tuple[GroupCall, Future[Any]] | None] = queue.SimpleQueue()
        self._is_busy = False
        self._thread = threading.Thread(target=self._serve, name="collectives", daemon=True)
        self._thread.start()

    def submit(self, call: GroupCall) -> Future[Any]:
        """Queue a call that takes the process group; a call cancelled before starting is skipped."""
        result: Future[Any] = Future()
        self._calls.put((call, result))
        return result

    def _serve(self) -> None:
        while self._serve_one():
            pass
        self._backend = None  # its destructor waits for its own threads

    def _serve_one(self) -> bool:
        """Run the next call; a separate function, so that no arrays are held while the thread waits."""
        if (job := self._calls.get()) is None:
            return False
        call, result = job
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(self._call_backend(call))
            except Exception as error:  # the caller's to handle
                result.set_exception(error)
        return True

    def _call_backend(self, call: GroupCall) -> Any:
        self._is_busy = True
        try:
            if self._backend is None:
                self._backend = self._connect()
            return call(self._backend)
        finally:
            self._is_busy = False

    def close(self) -> None:
        """Disconnect after the calls so far."""
        self._calls.put(None)

    def abort(self) -> None:
        """Like `close`, but end a running call if the backend can: NCCL's would keep the GPU busy for ever."""
        if self._is_busy and (backend := self._backend) is not None:
            threading.Thread(target=_abort_backend, args=(backend,), daemon=True).start()
        self.close()

    def wait_closed(self) -> None:
        """Wait for an idle group to disconnect; one that does so while Python shuts down aborts the process."""
        if not self._is_busy:
            self._thread.join(_CLOSE_TIMEOUT)


def _abort_backend(backend: Any) -> None:
    with contextlib.suppress(AttributeError, RuntimeError):  # the gloo of older releases has no `abort`
        backend.abort()
