"""Run coroutines on SimPy's events.

A program awaits `wait(event)`, which yields the event to the runner here; the runner resumes the program
when the event fires. SimPy's `Process` would do for the plain case, but rebuilds the exceptions of failed
processes from the exceptions' arguments, and cannot end a coroutine at once without losing a value about to be
received.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Coroutine, Generator, Sequence
from typing import Any, Final

import simpy

from psgdsim.base.errors import Interrupted, ProgramError

# ruff: noqa: SLF001 - SimPy's properties would be a call each

MAX_CLOSE_ATTEMPTS: Final = 100
"""The number of awaits in `finally` blocks that are aborted before a coroutine counts as uncancellable."""

_START: Final = simpy.Environment().event().succeed()
"""The event with which each coroutine begins."""


@types.coroutine
def wait(event: simpy.Event) -> Generator[simpy.Event, Any, Any]:
    """Await a SimPy event and return its value."""
    return (yield event)


class CoroutineRunner:
    """A running coroutine, which the constructor advances to the first suspension.

    `on_end` is called once, with this object, when the coroutine has returned, failed or been cancelled. `result` and
    `error` are set by then.
    """

    __slots__ = (
        "_awaited",
        "_coroutine",
        "_env",
        "_must_cancel",
        "_on_end",
        "error",
        "is_cancelled",
        "is_done",
        "result",
    )

    def __init__(
        self, env: simpy.Environment, coroutine: Coroutine[Any, Any, Any], on_end: Callable[[CoroutineRunner], None]
    ) -> None:
        self._env = env
        self._coroutine = coroutine
        self._on_end = on_end
        self.result: Any = None
        self.error: BaseException | None = None
        self.is_done = False
        self.is_cancelled = False
        self._must_cancel = False
        self._resume(_START)

    def _resume(self, event: simpy.Event) -> None:
        """Advance the coroutine with the outcome of an event, until it awaits another."""
        if self.is_done:  # cancelled by another coroutine that the same event woke first
            event.defused = True
            return
        try:
            if event._ok:
                awaited = self._coroutine.send(event._value)
            else:
                event.defused = True
                awaited = self._coroutine.throw(event._value)
            while not isinstance(awaited, simpy.Event):
                awaited = self._coroutine.throw(self._foreign_await_error(awaited))
        except StopIteration as stop:
            self._end(stop.value, None)
        except (Exception, Interrupted) as error:  # any exception from a program becomes its outcome
            self._end(None, error)
        else:
            if self._must_cancel:
                self._cancel_now()
                return
            if awaited.callbacks is None:
                awaited = self._repeat(awaited)
            self._awaited = awaited
            awaited.callbacks.append(self._resume)

    def _repeat(self, event: simpy.Event) -> simpy.Event:
        """Return an event with the outcome of one that has fired, which comes after the events that are due."""
        repeated = self._env.event()
        repeated.trigger(event)
        repeated.defused = True
        return repeated

    def _end(self, result: Any, error: BaseException | None) -> None:
        self.result = result
        self.error = error
        self.is_done = True
        on_end = self._on_end
        # Break reference cycles, so that the coroutine's objects are freed without the garbage collector.
        del self._on_end, self._coroutine
        self._awaited = _START
        on_end(self)

    def result_or_raise(self) -> Any:
        """Return the coroutine's result, or raise the error that ended it."""
        if self.error is not None:
            raise self.error
        return self.result

    def cancel(self) -> None:
        """Cancel the coroutine at the current `await` and run the `finally` blocks; do nothing if already ended.

        Awaits in `finally` blocks are also aborted and take no time. An exception raised there becomes the coroutine's
        error.
        """
        if self.is_done:
            return
        coroutine: Any = self._coroutine
        if coroutine.cr_running:  # it is cancelling itself or its parent
            self._must_cancel = True
            return
        if self._awaited.callbacks is not None:
            self._awaited.callbacks.remove(self._resume)
        self._cancel_now()

    def _cancel_now(self) -> None:
        self.is_cancelled = True
        self._end(None, self._close())

    def _close(self) -> Exception | None:
        """Close the coroutine, however many `finally` blocks await something; return the error raised, if any."""
        coroutine: Any = self._coroutine
        for _ in range(MAX_CLOSE_ATTEMPTS):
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

    def _foreign_await_error(self, awaited: object) -> ProgramError:
        coroutine: Any = self._coroutine
        code = coroutine.cr_code
        frame = coroutine.cr_frame
        line = code.co_firstlineno if frame is None else frame.f_lineno
        return ProgramError(
            f"{code.co_filename}:{line}: program {code.co_qualname!r} awaits something that yields "
            f"{type(awaited).__name__}; a program may await only what its node offers (compute, send, recv, sleep, ...)"
        )


async def gather(env: simpy.Environment, coroutines: Sequence[Coroutine[Any, Any, Any]]) -> list[Any]:
    """Run coroutines concurrently and return the results in order; the first error cancels the rest."""
    if len(coroutines) == 1:
        return [await coroutines[0]]
    finished = env.event()
    jobs: list[CoroutineRunner] = []
    left = len(coroutines)

    def on_end(job: CoroutineRunner) -> None:
        nonlocal left
        left -= 1
        if (left == 0 or job.error is not None) and not finished.triggered:
            finished.succeed()

    try:
        for coroutine in coroutines:
            jobs.append(CoroutineRunner(env, coroutine, on_end))
        if coroutines:
            await wait(finished)
    finally:
        if left:
            for job in jobs:
                job.cancel()
    return [job.result_or_raise() for job in jobs]


class SimJob:
    """A coroutine that a program spawned (see `node.Job`).

    The job stays in `siblings` while running. `fail` is called with the job's error if no coroutine awaits the job.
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
        self._env = env
        self._ended: simpy.Event | None = None  # most jobs are never awaited
        self._num_waiters = 0
        self._unhandled_error: BaseException | None = None
        siblings[self] = None
        try:
            self._runner = CoroutineRunner(env, coroutine, self._on_end)
        except BaseException:  # such as `EngineNotApplicable`, which leaves nothing to cancel
            siblings.pop(self, None)
            raise

    def _on_end(self, runner: CoroutineRunner) -> None:
        self._siblings.pop(self, None)
        self._unhandled_error = runner.error
        if self._ended is not None:
            self._ended.succeed()
        if runner.error is not None:
            self._report_unhandled()

    def _report_unhandled(self) -> None:
        """Report the job's error if no coroutine awaits the job, so that the error is never lost."""
        if self._unhandled_error is not None and not self._num_waiters:
            self._fail(self._unhandled_error)

    def cancel(self) -> None:
        """Cancel the job at the current `await`."""
        self._runner.cancel()

    async def wait(self) -> Any:
        """Wait for the job, and return its result or raise its error."""
        self._num_waiters += 1
        try:
            if not self._runner.is_done:
                self._ended = self._ended or self._env.event()
                await wait(self._ended)
            self._unhandled_error = None
        finally:
            self._num_waiters -= 1
            self._report_unhandled()
        return self._runner.result_or_raise()
