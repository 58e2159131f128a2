"""Sweep workers: each runs jobs in sequence, in a process started locally or by a cluster's scheduler."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import IO, Final, Protocol

from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.base.system import signals
from psgdsim.base.system.budget import MachineShare
from psgdsim.base.system.processes import send_signal, start_module
from psgdsim.runs.reused_run import TaskCache
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.runs.worker import MODULE, RunReply, RunRequest, execute_request
from psgdsim.scenario.parts.local_code import context_with_digests
from psgdsim.scenario.reading.user_parts import unlisted_modules
from psgdsim.scenario.yaml.writer import write

IDLE_PERIOD: Final = 0.25
"""The interval between two calls of `on_idle` in `run_all` [s]."""


class SweepWorker(Protocol):
    """Runs jobs, one at a time."""

    def run(self, job: SweepJob, mode: str, out: Path) -> str | None:
        """Run a job into a folder that does not exist yet; return the error message, or None on success."""

    def stop(self) -> None:
        """Abort the current job; its result is lost."""


class ProcessWorker:
    """A process that starts on first use and runs jobs in sequence.

    Args:
        prefix: the prefix of the worker's command.
        lock: a file that the process keeps open, so that no other sweep writes to the folder meanwhile.
        variables: given a job and the mode, returns the variables to add to the process environment.

    Attributes:
        share: the worker's share of the machine for the next job.
    """

    def __init__(
        self, prefix: Sequence[str], lock: IO[str], variables: Callable[[SweepJob, str], dict[str, str]]
    ) -> None:
        self.share = MachineShare()
        self._prefix, self._lock = prefix, lock.fileno()
        self._variables_for, self._variables = variables, dict[str, str]()
        self._process: subprocess.Popen[str] | None = None

    def run(self, job: SweepJob, mode: str, out: Path) -> str | None:
        """Run a job; return the error message, or None on success."""
        if (variables := self._variables_for(job, mode)) != self._variables:  # jax reads them only once
            self.stop()
            self._variables = variables
        try:
            process = self._process = self._process or self._start()
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write(build_request(job, mode, out)._replace(share=self.share).to_json_line())
            process.stdin.flush()
            answer = process.stdout.readline()
        except OSError as error:
            self.stop()
            return f"its process could not be used: {error.strerror}"
        if answer:
            return RunReply(**json.loads(answer)).error
        code = signals.signed_exit_code(process.wait())
        self.stop()
        return f"its process ended with exit code {code}"

    def _start(self) -> subprocess.Popen[str]:
        return start_module(
            MODULE,
            variables=self._variables,
            prefix=self._prefix,
            pass_fds=[self._lock],
            is_detached=True,  # the sweep handles Ctrl-C and then stops the worker
        )

    def stop(self) -> None:
        """Terminate the process; its current job is lost."""
        process, self._process = self._process, None
        if process is None:
            return
        send_signal(process, signals.TERMINATE)
        with suppress(OSError):
            process.communicate(timeout=10)


class InlineWorker:
    """Runs jobs in this process, for objects or parts that no other process can import."""

    def __init__(self) -> None:
        self._cache = TaskCache()

    def run(self, job: SweepJob, mode: str, out: Path) -> str | None:
        """Run a job; return the error message, or None on success."""
        try:  # in a context of its own, the run's messages go only to its own log
            request = build_request(job, mode, out)
            error = context_with_digests().run(execute_request, request, job.resolved, cache=self._cache)
        except (PsgdsimError, Interrupted) as refusal:
            error = refusal
        if isinstance(error, Interrupted):  # the run has taken a signal that is meant for the whole sweep
            signals.pass_on(error.signum)
        return None if error is None else str(error)

    def stop(self) -> None:
        """Do nothing: an inline job ends before the caller can request a stop."""


def build_request(job: SweepJob, mode: str, out: Path) -> RunRequest:
    """Return the request that makes a worker process run a job."""
    hosts = None if job.hosts is None else job.hosts.document()
    written = write({**job.written, "seed": job.resolved.seed})
    modules = unlisted_modules(job.resolved)
    request = RunRequest(job.text, written, mode, str(out.resolve()), hosts, job.reused_run.document(), modules=modules)
    return request._replace(probe=None if job.probe is None else job.probe._asdict(), may_defer_timeline=True)


def run_all(
    jobs: Iterable[SweepJob],
    mode: str,
    folder: Path,
    workers: Sequence[SweepWorker],
    on_done: Callable[[SweepJob, str | None, float], None],
    choose: Callable[[Iterable[SweepJob], Iterable[SweepJob]], SweepJob | None],
    on_idle: Callable[[], None] = lambda: None,
) -> None:
    """Run jobs concurrently on several workers, with one subfolder of `folder` per job.

    `choose` gets the waiting and the running jobs, and returns the next job to start, or None to wait until a job ends.
    `on_done` gets each finished job, the error or None, and the duration [s]; calls never overlap.
    `on_idle` is called every `IDLE_PERIOD` in which no job ends.
    """
    free, waiting, running = list(workers), {job.name: job for job in jobs}, dict[str, SweepJob]()
    ended: SimpleQueue[tuple[SweepWorker, SweepJob, str | None, float]] = SimpleQueue()
    calls: dict[str, Future[None]] = {}

    def run(worker: SweepWorker, job: SweepJob) -> None:
        started = time.monotonic()
        try:
            error = worker.run(job, mode, folder / job.name)
        except Exception as unexpected:  # the sweep waits for an answer, whatever happens
            error = f"{type(unexpected).__name__}: {unexpected}"
        ended.put((worker, job, error, time.monotonic() - started))

    def next_ended() -> tuple[SweepWorker, SweepJob, str | None, float]:
        while True:
            with suppress(Empty):
                return ended.get(timeout=IDLE_PERIOD)
            on_idle()

    with ThreadPoolExecutor(len(workers)) as threads:
        try:
            while waiting or running:
                while free and (job := choose(waiting.values(), running.values())):
                    del waiting[job.name]
                    running[job.name] = job
                    worker = free.pop()  # the most recently used one already has a process
                    if isinstance(worker, InlineWorker):  # only this thread gets Ctrl-C
                        run(worker, job)
                    else:
                        calls[job.name] = threads.submit(run, worker, job)
                worker, job, error, seconds = next_ended()
                free.append(worker)
                on_done(running.pop(job.name), error, seconds)
        except BaseException:
            _stop_all(workers, list(calls.values()))
            raise


def _stop_all(workers: Sequence[SweepWorker], calls: Sequence[Future[None]]) -> None:
    """Stop workers repeatedly until all calls have ended, because a thread may start a job just after a stop."""
    while True:
        for worker in workers:
            worker.stop()
        if not wait(calls, timeout=0.5).not_done:
            return
