"""Structured concurrency: gathered and spawned tasks end with the program, and no error is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from psgdsim.real.net.connection import cancel_tasks, retrieve_error, start_task


async def gather(coroutines: Sequence[Coroutine[Any, Any, Any]]) -> list[Any]:
    """Run coroutines at the same time and return their results in order.

    The first error cancels the other coroutines and is raised once all have ended; cancellation works the same way.
    """
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    if not tasks:
        return []
    try:
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
    except asyncio.CancelledError:
        await cancel_tasks(*tasks)
        raise
    await cancel_tasks(*pending)
    errors = [task.exception() for task in tasks if task in done and not task.cancelled()]
    for error in errors:
        if error is not None:
            raise error
    return [task.result() for task in tasks]


class SpawnedJob:
    """A coroutine that a program spawned (see `node.Job`).

    Args:
        task: the task that runs the coroutine.
        on_error: called with the error if the job is not awaited.
    """

    def __init__(self, task: asyncio.Task[Any], on_error: Callable[[BaseException], None]) -> None:
        self._task, self._on_error = task, on_error
        self._num_waiters = 0
        task.add_done_callback(self._report_unawaited_error)

    def cancel(self) -> None:
        """Cancel the job, if still running."""
        self._task.cancel()

    async def wait(self) -> Any:
        """Return the job's result, or raise its error; None if the job was cancelled."""
        self._num_waiters += 1
        try:
            await asyncio.wait({self._task})
        except asyncio.CancelledError:
            self._num_waiters -= 1
            self._report_unawaited_error(self._task)  # it may have failed at this very moment
            raise
        return None if self._task.cancelled() else self._task.result()

    def _report_unawaited_error(self, task: asyncio.Task[Any]) -> None:
        if task.done() and not self._num_waiters and (error := retrieve_error(task)) is not None:
            self._on_error(error)


class JobGroup:
    """The jobs of one program."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._crash: asyncio.Future[None] | None = None

    def start(self, coroutine: Coroutine[Any, Any, Any]) -> SpawnedJob:
        """Start a job."""
        return SpawnedJob(start_task(coroutine, self._tasks), self._fail)

    def _fail(self, error: BaseException) -> None:
        if self._crash is not None and not self._crash.done():
            self._crash.set_exception(error)

    async def run(self, program: Coroutine[Any, Any, None]) -> None:
        """Run a program to the end, or until an unawaited job fails; then cancel the remaining jobs."""
        self._crash = asyncio.get_running_loop().create_future()
        main = asyncio.create_task(program)
        try:
            await asyncio.wait({main, self._crash}, return_when=asyncio.FIRST_COMPLETED)
            await (self._crash if self._crash.done() else main)
        finally:
            await cancel_tasks(main, *self._tasks)
            self._crash.cancel()
