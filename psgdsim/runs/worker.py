"""A process that runs scenarios for a sweep or for `fork_guard`; runs in one process share compiled code.

The worker reads a `RunRequest` from standard input and writes a `RunReply` to standard output, each as a line of JSON.
Any launcher that can start a command, locally or remotely, can therefore run a sweep. The argument selects how long the
worker lives:

    (none)     runs requests until standard input closes
    LOCK       runs one request; exits early if the sweep that holds this lock file ends
    --follow   runs one request, and writes `[event, value, ...]` lines before the reply; ends with its parent
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NamedTuple, cast

from psgdsim.base.output.diagnostics import from_label
from psgdsim.base.output.log import messages_to
from psgdsim.base.system import budget
from psgdsim.base.system.processes import PARENT_VARIABLE
from psgdsim.base.system.streams import reserve_stdin, reserve_stdout
from psgdsim.base.user_code.outside_inputs import OpenedFiles, file_digests
from psgdsim.base.xla.heap import keep_freed_memory

if TYPE_CHECKING:
    from psgdsim.runs.results import StoredRun
    from psgdsim.runs.reused_run import TaskCache
    from psgdsim.scenario import Scenario

MODULE: Final = "psgdsim.runs.worker"
FOLLOW_FLAG: Final = "--follow"

PROBE_MODE: Final = "probe"
PROBE_FILE: Final = "probe.json"
"""A request in this mode only computes its `probe`, and writes the result to this file in its folder."""

POLL_INTERVAL: Final = 1.0
"""The interval between checks that the sweep is still alive [s]."""


class RunRequest(NamedTuple):
    """A run to execute: the scenario (resolved, as JSON; and as written), mode, folder, hosts and parts of `RunStart`.

    `modules` register parts of the scenario, and are not listed in `plugins`. `share` is a `budget.MachineShare`.
    `probe` is a `CodeProbe` as plain data, which the run stores. `may_defer_timeline` is as in `RunStart`.
    """

    text: str
    written: str
    mode: str
    out: str
    hosts: Any = None
    head_start: Mapping[str, Any] | None = None
    warnings: Sequence[tuple[str, str]] = ()
    modules: Sequence[str] = ()
    share: Sequence[int] = ()
    probe: Mapping[str, Any] | None = None
    may_defer_timeline: bool = False

    def to_json_line(self) -> str:
        """Return the request as one line of JSON."""
        return json.dumps(self._asdict()) + "\n"


class RunReply(NamedTuple):
    """The message and class name of a run's error, if any, whether the run has results, and its signal, or 0."""

    error: str | None
    kind: str = ""
    has_results: bool = False
    signum: int = 0


def main(arguments: list[str]) -> None:
    """Run the scenarios from standard input."""
    keep_freed_memory(keeps_large=False)  # before the first thread
    pipe = reserve_stdout()

    def send(value: object) -> None:
        pipe.write(json.dumps(value) + "\n")

    if arguments == [FOLLOW_FLAG]:
        from psgdsim.base.system.lifetime import end_with_parent

        def event(name: str) -> Callable[..., None]:
            return lambda *values: send([name, *values])

        end_with_parent()
        with messages_to(event("message")):
            send(_handle_request(RunRequest(**json.load(sys.stdin)), event("progress"), event("stage"))._asdict())
        return
    os.environ.pop(PARENT_VARIABLE, None)  # the parent may be on another machine
    if arguments:
        # Not in the thread: when two threads import the same packages at once, one gets a half-initialized module.
        from psgdsim.runs.results.liveness import is_alive

        Thread(target=_exit_when_unneeded, args=(partial(is_alive, Path(arguments[0])),), daemon=True).start()
        request = RunRequest(**json.load(sys.stdin))
        shutil.rmtree(request.out, ignore_errors=True)  # left by a lost machine
        send(_handle_request(request)._asdict())
        return
    lines: SimpleQueue[bytes] = SimpleQueue()
    Thread(target=_queue_requests, args=(reserve_stdin(), lines), daemon=True).start()
    from psgdsim.runs.reused_run import TaskCache

    cache = TaskCache()
    while True:
        request = RunRequest(**json.loads(lines.get()))
        with budget.restrict_to_share(budget.MachineShare(*request.share)):
            send(_handle_request(request, cache=cache)._asdict())


def _queue_requests(requests: BinaryIO, lines: SimpleQueue[bytes]) -> None:
    """Queue requests; when standard input closes, exit immediately, even during a run."""
    for line in requests:
        lines.put(line)
    os._exit(0)


def _exit_when_unneeded(is_needed: Callable[[], bool]) -> None:
    """Exit immediately, even during a run, as soon as the process is no longer needed."""
    while is_needed():
        time.sleep(POLL_INTERVAL)
    os._exit(1)


def _handle_request(
    request: RunRequest,
    progress: Callable[..., None] | None = None,
    stage: Callable[..., None] | None = None,
    cache: TaskCache | None = None,
) -> RunReply:
    from psgdsim import scenario
    from psgdsim.base.errors import Interrupted, PsgdsimError
    from psgdsim.real.launchers import devices
    from psgdsim.scenario.parts.families import import_plugin
    from psgdsim.scenario.parts.local_code import pins_digests

    try:
        for module in request.modules:
            import_plugin(module, has_objects=True)
        resolved = scenario.from_dict(json.loads(request.text))
        if request.mode != "real":  # the sweep cannot know the GPUs of a cluster's machines
            devices.prepare(resolved, is_real=False)
        failure = pins_digests(execute_request)(request, resolved, progress, stage, cache)
    except (PsgdsimError, Interrupted) as error:
        return _reply(error, has_results=False)
    return _reply(failure, has_results=True)


def _reply(error: BaseException | None, *, has_results: bool) -> RunReply:
    from psgdsim.base.errors import Interrupted

    message = None if error is None else str(error)
    signum = error.signum if isinstance(error, Interrupted) else 0
    return RunReply(message, type(error).__name__, has_results, signum)


def execute_request(
    request: RunRequest,
    resolved: Scenario,
    progress: Callable[..., None] | None = None,
    stage: Callable[..., None] | None = None,
    cache: TaskCache | None = None,
) -> BaseException | None:
    """Serve a request in this process; return the error of a run that has failed."""
    if request.probe is None:
        return _run_request(request, resolved, progress, stage, cache).error
    from psgdsim.runs.probe import CodeProbe, run_probe, store_probe

    probe, folder = CodeProbe(**request.probe), Path(request.out)
    if request.mode == PROBE_MODE:
        document = run_probe(probe.scenario, resolved)._asdict()
        folder.mkdir(parents=True, exist_ok=True)
        (folder / PROBE_FILE).write_text(json.dumps(document), encoding="utf-8")
        return None
    files = OpenedFiles() if cache is None else cache.opened_files
    started = time.time()
    with files.recording():
        run = _run_request(request, resolved, progress, stage, cache)
    store_probe(run.folder, probe, file_digests(files.paths, unchanged_since=started) | _inherited_files(request))
    return run.error


def _inherited_files(request: RunRequest) -> dict[str, str]:
    """Return `CodeProbe.run_files` of the run whose values or checkpoint a request takes."""
    from psgdsim.runs.probe import stored_probe
    from psgdsim.runs.reused_run import ReusedRun

    source = ReusedRun.from_document(request.head_start).source
    probe = None if source is None else stored_probe(source)
    return {} if probe is None else dict(probe.run_files)


def _run_request(
    request: RunRequest,
    resolved: Scenario,
    progress: Callable[..., None] | None,
    stage: Callable[..., None] | None,
    cache: TaskCache | None,
) -> StoredRun:
    from psgdsim.runs import preflight
    from psgdsim.runs.execute import execute, extend_shorter_run, prepare
    from psgdsim.runs.folder import RunStart
    from psgdsim.runs.reused_run import ReusedRun
    from psgdsim.runs.workload import Mode
    from psgdsim.scenario.cluster.hosts import HostsFile

    mode = cast(Mode, request.mode)
    hosts = HostsFile.from_document(request.hosts) if request.hosts else None
    folder, machines = preflight.check(resolved, mode, request.out, hosts)
    head_start = ReusedRun.from_document(request.head_start)
    warnings = tuple(from_label(label, text) for label, text in request.warnings)
    start = RunStart(request.written, warnings=warnings, reused_run=head_start, cache=cache, probe=request.probe)
    with preflight.claim_run_folder(folder):
        if head_start.source and resolved.checkpoint:
            if result := extend_shorter_run(resolved, folder, start):
                return result
            start = RunStart(request.written, probe=request.probe)
        start = start._replace(may_defer_timeline=request.may_defer_timeline)
        with prepare(resolved, mode, start, machines, stage) as prepared:
            return execute(prepared, folder, start, progress)


if __name__ == "__main__":
    main(sys.argv[1:])
