"""Run coroutines on SimPy's events.

A program awaits `wait(event)`, which yields the event to the runner here; the runner resumes the program
when the event fires. SimPy's own `Process` would do for the plain case, but it rebuilds the exceptions of failed
processes from their arguments, and cannot end a coroutine at once without losing what it was about to receive.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Coroutine, Generator, Sequence
from typing import Any, Final

import simpy

from psgdsim.base.errors import ProgramError

MAX_CLOSINGS: Final = 100
"""The number of awaits in `finally` blocks that are aborted before a coroutine counts as uncancellable."""


@types.coroutine
def wait(event: simpy.Event) -> Generator[simpy.Event, Any, Any]:
    """Await a SimPy event and return its value."""
    return (yield event)


class Running:
    """A running coroutine; the constructor runs it up to its first suspension.

    `on_end` is called once, with this object, when the coroutine has returned, failed or been cancelled. `result` and
    `error` are set by then.
    """

    __slots__ = (
        "_callback", "_coroutine", "_env", "_must_end", "_on_end", "_waits_for", "error", "is_cancelled", "is_done",
        "result",
    )  # fmt: skip

    def __init__(
        self, env: simpy.Environment, coroutine: Coroutine[Any, Any, Any], on_end: Callable[[Running], None]
    ) -> None:
        self._env = env
        self._coroutine = coroutine
        self._on_end = on_end
        self._callback: Callable[[simpy.Event], None] = self._resume
        self._waits_for: simpy.Event | None = None
        self.result: Any = None
        self.error: BaseException | None = None
        self.is_done = False
        self.is_cancelled = False
        self._must_end = False
        self._step(coroutine.send, None)

    def _resume(self, event: simpy.Event) -> None:
        if self.is_done:  # cancelled by another coroutine that the same event woke first
            event.defused = True
            return
        self._waits_for = None
        if event.ok:
            self._step(self._coroutine.send, event.value)
        else:
            event.defused = True
            self._step(self._coroutine.throw, event.value)

    def _step(self, advance: Callable[[Any], Any], value: Any) -> None:
        """Advance the coroutine until it awaits an event that has not fired."""
        try:
            event = advance(value)
            while not isinstance(event, simpy.Event):
                event = self._coroutine.throw(self._foreign(event))
        except StopIteration as stop:
            self._end(stop.value, None)
        except Exception as error:  # any exception from a program becomes its outcome
            self._end(None, error)
        else:
            if self._must_end:
                self._cut_short()
            else:
                self._wait_for(event)

    def _wait_for(self, event: simpy.Event) -> None:
        if event.callbacks is None:
            # It has fired already: resume now, after the events that are already due.
            self._waits_for = self._env.timeout(0)
            self._callback = lambda _: self._resume(event)
        else:
            self._waits_for = event
            self._callback = self._resume
        self._waits_for.callbacks.append(self._callback)

    def _end(self, result: Any, error: BaseException | None) -> None:
        self.result = result
        self.error = error
        self.is_done = True
        on_end = self._on_end
        # Break reference cycles, so that the coroutine's objects are freed without the garbage collector.
        del self._on_end, self._callback, self._coroutine
        on_end(self)

    def cancel(self) -> None:
        """Cancel the coroutine at its current `await` and run its `finally` blocks; do nothing if it has ended.

        Awaits in `finally` blocks are also aborted and take no time. An exception raised there becomes the coroutine's
        error.
        """
        if self.is_done:
            return
        coroutine: Any = self._coroutine
        if coroutine.cr_running:  # it is cancelling itself or its parent
            self._must_end = True
            return
        if self._waits_for is not None and self._waits_for.callbacks is not None:
            self._waits_for.callbacks.remove(self._callback)
        self._cut_short()

    def _cut_short(self) -> None:
        self.is_cancelled = True
        self._end(None, self._close())

    def _close(self) -> Exception | None:
        """Close the coroutine, however many `finally` blocks await something; return the error it ended with."""
        coroutine: Any = self._coroutine
        for _ in range(MAX_CLOSINGS):
            try:
                coroutine.close()
            except Exception as error:
                if coroutine.cr_frame is None:  # it has ended with this error
                    return error
            else:
                return None
        code = coroutine.cr_code
        return ProgramError(
            f"{code.co_filename}:{code.co_firstlineno}: program {code.co_qualname!r} cannot be cancelled: it keeps "
            f"awaiting; let GeneratorExit and CancelledError pass"
        )

    def _foreign(self, awaited: object) -> ProgramError:
        coroutine: Any = self._coroutine
        code = coroutine.cr_code
        frame = coroutine.cr_frame
        line = code.co_firstlineno if frame is None else frame.f_lineno
        return ProgramError(
            f"{code.co_filename}:{line}: program {code.co_qualname!r} awaits something that yields "
            f"{type(awaited).__name__}; a program may await only what its node offers (compute, send, recv, sleep, ...)"
        )


async def gather(env: simpy.Environment, coroutines: Sequence[Coroutine[Any, Any, Any]]) -> list[Any]:
    """Run coroutines at the same time and return their results in order; the first error cancels the others."""
    if len(coroutines) == 1:
        return [await coroutines[0]]
    finished = env.event()
    jobs: list[Running] = []
    left = len(coroutines)

    def on_end(job: Running) -> None:
        nonlocal left
        left -= 1
        if (left == 0 or job.error is not None) and not finished.triggered:
            finished.succeed()

    try:
        for coroutine in coroutines:
            jobs.append(Running(env, coroutine, on_end))
        if coroutines:
            await wait(finished)
    finally:
        for job in jobs:
            job.cancel()
    for job in jobs:
        if job.error is not None:
            raise job.error
    return [job.result for job in jobs]


class SimJob:
    """A coroutine that a program spawned (see `node.Job`).

    The job stays in `siblings` until it ends. `fail` is called with its error if no coroutine is waiting for it.
    """

    def __init__(
        self,
        env: simpy.Environment,
        coroutine: Coroutine[Any, Any, Any],
        siblings: dict[SimJob, None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._siblings = siblings
        self._fail = fail
        self._ended = env.event()
        self._num_waiters = 0
        self._unheard: BaseException | None = None
        siblings[self] = None
        try:
            self._running = Running(env, coroutine, self._on_end)
        except BaseException:  # such as `Parted`, which leaves nothing to cancel
            siblings.pop(self, None)
            raise

    def _on_end(self, running: Running) -> None:
        self._siblings.pop(self, None)
        self._unheard = running.error
        self._ended.succeed()
        self._tell()

    def _tell(self) -> None:
        """Report the job's error if no coroutine is waiting for it, so that it is never lost."""
        if self._unheard is not None and not self._num_waiters:
            self._fail(self._unheard)

    def cancel(self) -> None:
        """Cancel the job at its current `await`."""
        self._running.cancel()

    async def wait(self) -> Any:
        """Wait for the job, and return its result or raise its error."""
        self._num_waiters += 1
        try:
            if not self._running.is_done:
                await wait(self._ended)
            self._unheard = None
        finally:
            self._num_waiters -= 1
            self._tell()
        if self._running.error is not None:
            raise self._running.error
        return self._running.result
