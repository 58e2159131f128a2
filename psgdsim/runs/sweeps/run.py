"""Run a sweep: reuse the finished runs and run the missing ones."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Literal

from psgdsim.base.errors import PsgdsimError, ScenarioError, first_line, format_count, format_list
from psgdsim.base.output.diagnostics import with_code
from psgdsim.base.output.log import log_progress, logger
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system.signals import route_interrupts
from psgdsim.base.units import time_left_text
from psgdsim.models.base import Model
from psgdsim.runs.console import console
from psgdsim.runs.preflight import hosts_for_mode
from psgdsim.runs.results.claim import claim_folder
from psgdsim.runs.results.recovery import holds_run
from psgdsim.runs.sweeps import baseline as baselines
from psgdsim.runs.sweeps import outcome
from psgdsim.runs.sweeps.additions import earlier_jobs
from psgdsim.runs.sweeps.arguments import Grid, Settings, parse_axes
from psgdsim.runs.sweeps.dask_tasks import RUNNING_FOLDER
from psgdsim.runs.sweeps.executors import SweepExecutor, choose_executor, use_executor
from psgdsim.runs.sweeps.fixed_seeds import fixed_seed_notes
from psgdsim.runs.sweeps.host_groups import estimate_concurrency, next_job
from psgdsim.runs.sweeps.ignored_axes import refuse_ignored_axes
from psgdsim.runs.sweeps.machine_shares import assign_shares
from psgdsim.runs.sweeps.plan import (
    ScenarioSource,
    SweepJob,
    job_from_settings,
    mode_in_key,
    name_jobs,
    plan,
)
from psgdsim.runs.sweeps.result import StoredSweep
from psgdsim.runs.sweeps.reuse import changed_inputs, warn_of_other_machines
from psgdsim.runs.sweeps.row_warnings import row_warnings
from psgdsim.runs.sweeps.session import ReusableRuns, ReusePolicy, SweepSession
from psgdsim.runs.sweeps.table import (
    SWEEP_FILES,
    TABLE_FILE,
    SweepRecord,
    SweepTableWriter,
    read_left_out,
    read_records,
    write_left_out,
    write_planned,
)
from psgdsim.runs.sweeps.value_sharing import ValueSharingScheduler, group_jobs
from psgdsim.runs.sweeps.workers import SweepWorker, run_all
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.names import file_stem
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.objects import DataOrSamples, SourceWithObjects
from psgdsim.scenario.reading.overrides import Overrides


@pins_digests
def sweep(
    source: ScenarioSource,
    settings: Settings | None = None,
    grid: Grid | None = None,
    *,
    model: Model | None = None,
    data: DataOrSamples | None = None,
    seeds: int | None = None,
    mode: Literal["sim", "real"] = "sim",
    out: str | os.PathLike[str] | None = None,
    jobs: int | None = None,
    executor: str = "local",
    hosts: str | os.PathLike[str] | None = None,
    reuse: bool = True,
    recompute_old: bool = True,
    overrides: Overrides = (),
    baseline: bool | None = None,
    quiet: bool = False,
    progress: bool | None = None,
    announce: Callable[[str], None] | None = None,
) -> StoredSweep:
    """Run a scenario with every combination of the given settings.

    Finished runs in the sweep's folder are reused if the fingerprint is unchanged: scenario, inputs, plugins,
    objects, mode and kind of device. With the user's code, the first updates and a small evaluation must also come out
    the same again. So the same call continues an interrupted sweep, and further settings extend the sweep.
    No finished run is ever removed; a damaged one moves to `damaged/`, and is computed again. So is a run that a
    later release may have corrected, which moves to `outdated/`.

    Args:
        source: a scenario, a scenario file or name, or a mapping with a file's content; any `sweep` section also
            applies.
        settings: a list of named settings, such as `[{"name": "ring"}, {"name": "ASGD", "strategy": "asgd"}]`; or a
            grid.
        grid: key -> values, as a list or as on the command line (`"1,2,4"`, `"2..9"`). A key of your choice, such as
            `method`, may have a list of named settings instead; if the `sweep` section has a list of that label, names
            select from it.
        model: as in `run`. If other processes cannot import the model, the runs are computed in this process.
        data: likewise.
        seeds: number of seeds per combination, counted from the scenario's seed.
        mode: as in `run`.
        out: the folder of the sweep; by default `runs/NAME-sweep`.
        jobs: number of runs at the same time; by default one per core, and in real mode one, or as many as fit
            on `hosts`.
        executor: where to run: `local`; `slurm`, as jobs in the queue; or `dask`, on an existing cluster.
        hosts: a file with machines for real mode, as in `run`; each run gets exclusive use of a subset of the machines.
        reuse: whether to reuse finished runs; if not, they move to `outdated/`.
        recompute_old: whether to recompute the runs from before a corrected result, which move to `outdated/`; if not,
            they are reused with a warning.
        overrides: changes for all runs, as in `run`.
        baseline: whether to add plain SGD on one worker, in `baseline/`, for speed-ups. By default a simulated sweep
            over `world_size` adds a baseline, unless the sweep already has a run on one worker.
        quiet: as in `run`.
        progress: whether to show a line of progress; by default on a terminal and in a notebook.
        announce: as in `run`; also called with a line for each finished run.

    Returns:
        The runs. Skipped and failed runs are reported at the end and raise no error.

    Raises:
        ScenarioError: no combination is valid.

    Example:
        >>> import psgdsim
        >>> done = psgdsim.sweep("ring_8nodes", {"world_size": [1, 2, 4]}, seeds=3)  # doctest: +SKIP
        >>> done.table["test_accuracy"]  # doctest: +SKIP
    """
    machines = None if hosts is None else _read_hosts(hosts, mode, executor)
    with console(quiet=quiet, announce=announce, progress=progress) as callbacks, use_executor(executor) as requested:
        full_source = SourceWithObjects.of_call(source, model, data)
        axes = parse_axes(settings, overrides, grid)
        planned, refused = plan(full_source, axes, seeds, mode, machines)
        refuse_ignored_axes(planned, mode)
        folder = Path("runs") / f"{file_stem(planned[0].resolved.name)}-sweep" if out is None else Path(out)
        for setting, reason in refused:
            log_progress(f"left out: {outcome.format_setting(setting)}: {reason}")
        full_source.log_interpretations()
        for note in (*full_source.notes, *with_code("fixed-seed", fixed_seed_notes([job.resolved for job in planned]))):
            logger.info(note)
        chosen = choose_executor(requested, full_source.objects, [job.resolved for job in planned], mode, jobs)
        with sweep_session(folder, mode, chosen, jobs, machines, policy=ReusePolicy(reuse, recompute_old)) as run:
            key_mode = mode_in_key(mode, machines)
            earlier = earlier_jobs(full_source, axes, key_mode, folder)
            left_out = read_left_out(folder) if earlier else []
            ended = run(_merge_earlier_jobs(planned, earlier))
            reused = tuple(path.name for path in run.session.reused)
            result = StoredSweep(folder, tuple(refused), full_source.objects, reused)
            write_left_out(folder, [*left_out, *outcome.refused_names(result.settings.values(), refused)])
            if baseline or (baseline is None and mode == "sim" and baselines.is_missing(ended)):
                baselines.run_baselines(partial(job_from_settings, full_source, mode=key_mode), ended, result, run)
        for line in (*outcome.warning_lines(result), *row_warnings(ended, folder)):
            logger.warning(line)
        for line in (*outcome.skipped_lines(result), *outcome.failure_lines(result)):
            callbacks.say(line)
    return result


def _merge_earlier_jobs(planned: Sequence[SweepJob], earlier: Sequence[SweepJob]) -> list[SweepJob]:
    """Return the earlier jobs of a sweep, followed by the jobs that this call adds."""
    if not earlier:
        return list(planned)
    keys = {job.key for job in planned}
    reused = [job for job in earlier if job.key not in keys]
    logger.info(f"adding to the {len(reused)} runs in {TABLE_FILE}")
    return list(name_jobs([*reused, *(job._replace(is_added=True) for job in planned)]))


@dataclass(frozen=True)
class RunJobs:
    """Runs the jobs that a folder lacks; `sweep_session` documents the attributes."""

    folder: Path
    mode: str
    hosts: HostsFile | None
    session: SweepSession
    on_done: Callable[[str], None]
    is_quiet: bool

    def __call__(self, planned: Sequence[SweepJob], below: Path | None = None, /) -> list[SweepJob]:
        """Run jobs in the sweep's folder, or silently in the subfolder `below`; return all jobs with folder names."""
        folder, mode, session = below or self.folder, self.mode, self.session
        is_silent = self.is_quiet or below is not None
        log = logger.debug if is_silent else logger.info
        reusable = session.find_reusable(folder, mode, planned, is_quiet=is_silent)
        if not self.is_quiet:
            session.report_moves()
        for line in session.reuse_lines(len(planned)) if reusable.reused else ():
            log(line)
        if self.hosts is not None:
            warn_of_other_machines(session.reused, self.hosts)
        missing = [job for job in reusable.jobs if job.name not in reusable.reused]
        workers = assign_shares(session.workers, missing, mode, log) if session.is_local else session.workers
        return _run_missing(mode, folder, workers, self.hosts, reusable, is_quiet=is_silent, on_done=self.on_done)


@contextmanager
def sweep_session(
    folder: Path,
    mode: str,
    place: SweepExecutor,
    num: int | None,
    hosts: HostsFile | None = None,
    *,
    is_quiet: bool = False,
    policy: ReusePolicy | None = None,
    on_done: Callable[[str], None] = lambda _key: None,
    own_files: Sequence[str] = (),
) -> Iterator[RunJobs]:
    """Yield a function that runs jobs; `on_done` gets the key of each job that has been computed.

    The folder stays locked, and the workers keep their compiled programs, from one call to the next. A quiet session
    says what it has reused or moved only at its end. `own_files` are the files that the caller adds to the
    folder.
    """
    num_without_hosts = 1 if mode == "real" else place.num_cores
    num = num or (len(hosts.hosts) if hosts else num_without_hosts)
    with claim_folder(folder, [*SWEEP_FILES, *own_files]) as lock, route_interrupts(_raise_on_signal):
        if holds_run(folder):
            raise PsgdsimError(f"{folder}: holds a single run; choose another {cli_or_python('--out', 'out=')}")
        workers = [place.make_worker(lock) for _ in range(num)]
        is_local = place.is_local and hosts is None
        session = SweepSession(folder, place, workers, policy or ReusePolicy(), is_local=is_local)
        try:
            yield RunJobs(folder, mode, hosts, session, on_done, is_quiet)
        finally:
            for worker in workers:
                worker.stop()
            session.report_moves()
        for line in session.reuse_lines() if is_quiet and session.reused else ():
            logger.info(line)


def _read_hosts(path: str | os.PathLike[str], mode: str, executor: str) -> HostsFile:
    if mode == "real" and executor != "local":
        both = cli_or_python(f"--hosts or --executor {executor}", f"hosts= or executor={executor!r}")
        raise ScenarioError(f"hosts {path}: expected either {both}, which chooses machines")
    return hosts_for_mode(path, mode)


def _raise_on_signal(signum: int) -> None:
    """Turn a signal into an exception, so that the sweep saves the results before exiting."""
    raise KeyboardInterrupt if signum == signal.SIGINT else SystemExit(128 + signum)


def _run_missing(
    mode: str,
    folder: Path,
    workers: Sequence[SweepWorker],
    hosts: HostsFile | None,
    reusable: ReusableRuns,
    *,
    is_quiet: bool,
    on_done: Callable[[str], None],
) -> list[SweepJob]:
    jobs, reused, old = reusable
    say = logger.debug if is_quiet else logger.info
    show = logger.debug if is_quiet else log_progress
    # A new run takes neither values nor first steps from an outdated one, or it would pass them off as new.
    missing = group_jobs(
        job.with_source(None) if job.reused_run.source in old else job for job in jobs if job.name not in reused
    )
    if others := [
        record for record in read_records(folder) if record.error is None and record.folder.name not in reused
    ]:
        changed = format_list(changed_inputs(others, missing), 3)
        reason = "with other settings, code, data, mode or device" + (changed and f" (changed: {changed})")
        say(f"{TABLE_FILE} leaves out {format_count(len(others), 'earlier run')} {reason}; nothing is deleted")
    for name in [RUNNING_FOLDER, *(job.name for job in missing)]:
        if (folder / name).is_dir():  # `match_finished_runs` gives a job no folder that holds anything of value
            shutil.rmtree(folder / name, ignore_errors=name == RUNNING_FOLDER)
    table = SweepTableWriter(
        folder, [job.name for job in jobs], dict.fromkeys(key for job in jobs for key in job.settings)
    )
    num_done, latest = itertools.count(1), deque[float](maxlen=20)
    at_once = len(workers) if hosts is None else min(len(workers), estimate_concurrency(hosts, jobs))
    sharing = ValueSharingScheduler(
        folder, (job for job in jobs if job.name in reused and folder / job.name not in old)
    )

    def done(job: SweepJob, error: str | None, seconds: float) -> None:
        error = error or job.changed_input_error(mode)
        record = SweepRecord(folder / job.name, job.key, job.settings, error)
        record.write()
        table.add(record)
        sharing.add(job, error)
        on_done(job.key)
        num = next(num_done)
        latest.append(seconds)
        left = time_left_text(fmean(latest) * (len(missing) - num) / at_once)
        verdict = f"failed: {first_line(error)}" if error else "completed"
        where = "" if job.hosts is None else f" on {','.join(host.name for host in job.hosts.hosts)}"
        show(f"{num}/{len(missing)}  {job.name}{where}  {verdict}  {left} left")

    write_planned(folder, len(jobs), [job.name for job in jobs if job.is_added])
    for record in reused.values():
        table.add(record)
    table.write()
    choose = sharing.next_job if hosts is None else partial(next_job, hosts)
    try:
        run_all(missing, mode, folder, workers, done, choose, table.write_if_due)
    finally:
        table.write()
        shutil.rmtree(folder / RUNNING_FOLDER, ignore_errors=True)
    return jobs
