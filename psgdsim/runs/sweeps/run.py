"""Run a sweep: reuse the finished runs and run the missing ones."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import signal
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TextIO

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.lazy import np
from psgdsim.base.log import logger, messages_to
from psgdsim.base.signals import signals_to
from psgdsim.models.base import Model
from psgdsim.real.launchers.ray_cluster import find_hosts
from psgdsim.runs.results import RunResult, liveness, load_run, write_text
from psgdsim.runs.results.frames import read_frame
from psgdsim.runs.results.pid import this_process
from psgdsim.runs.results.provenance import count_versions
from psgdsim.runs.sweeps import outdated
from psgdsim.runs.sweeps.executors import Executor, fitting, use_executor
from psgdsim.runs.sweeps.groups import next_job, num_at_once
from psgdsim.runs.sweeps.plan import Job, Refused, Source, plan
from psgdsim.runs.sweeps.reuse import find
from psgdsim.runs.sweeps.sharing import Sharing, grouped
from psgdsim.runs.sweeps.table import PLAN, TABLE, Record, Table, read_columns, read_records, text_columns
from psgdsim.runs.sweeps.tasks import RUNNING
from psgdsim.runs.sweeps.workers import Worker, run_all
from psgdsim.scenario.hosts import Hosts
from psgdsim.scenario.local_code import holding_code
from psgdsim.scenario.objects import Data, Objects, WithObjects, given_objects
from psgdsim.scenario.sweep import as_yaml, split_values
from psgdsim.scenario.yaml.writer import without_numpy

if TYPE_CHECKING:
    import pandas as pd

LOCK: Final = ".lock"

LOCK_TIMEOUT: Final = 10.0
"""How long to wait for the workers of a killed sweep to exit [s]."""


@dataclass(frozen=True)
class SweepResult:
    """The results of a sweep.

    Attributes:
        folder: the sweep's folder.
        refused: the invalid combinations, which were skipped.
    """

    folder: Path
    refused: tuple[Refused, ...] = ()
    _objects: Objects = field(default_factory=dict, repr=False, compare=False)

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the model and the data, which a process pool could not send back."""
        return vars(self) | {"_objects": {}}

    @cached_property
    def table(self) -> dict[str, np.ndarray]:
        """The columns of `sweep.csv`, one row per run."""
        return read_columns(self.folder / TABLE)

    def to_pandas(self) -> pd.DataFrame:
        """Return the table as a data frame."""
        return read_frame(self.folder / TABLE, {name: self.table[name] for name in text_columns(self.table)})

    @cached_property
    def runs(self) -> list[RunResult]:
        """The runs that completed, in the order of the table."""
        rows = zip(self.table["folder"].tolist(), self.table["status"].tolist(), strict=True)
        runs = (load_run(self.folder / folder) for folder, status in rows if status == "completed")
        return [replace(run, _objects=self._objects) for run in runs]


def load_sweep(folder: str | os.PathLike[str]) -> SweepResult:
    """Open the folder of a sweep.

    Raises:
        PsgdsimError: the folder contains no sweep.
    """
    if not (Path(folder) / TABLE).is_file():
        raise PsgdsimError(f"{folder}: expected the folder of a sweep; it has no {TABLE}")
    return SweepResult(Path(folder))


@holding_code
def sweep(
    source: Source,
    settings: Mapping[str, str | Sequence[Any]] | None = None,
    *,
    model: Model | None = None,
    data: Data | None = None,
    seeds: int | None = None,
    mode: Literal["sim", "real"] = "sim",
    out: str | os.PathLike[str] | None = None,
    jobs: int | None = None,
    executor: str = "local",
    hosts: str | os.PathLike[str] | None = None,
    recompute_old: bool = False,
    announce: Callable[[str], None] | None = None,
) -> SweepResult:
    """Run a scenario with every combination of some settings.

    Finished runs in the sweep's folder are reused if their fingerprint is unchanged: scenario, inputs, plugins,
    objects, mode and kind of device. So the same call continues an interrupted sweep, and further settings
    extend it. No finished run is ever removed. Runs from before a corrected result are reused with a warning.

    Args:
        source: a scenario, its file or name, or a mapping with a file's content; its `sweep` section counts, too.
        settings: key -> its values, as a list or as on the command line (`"1,2,4"`, `"2..9"`).
        model: as in `run`. If other processes cannot import it, the runs are computed in this one.
        data: likewise.
        seeds: number of seeds per combination, counted from the scenario's seed.
        mode: as in `run`.
        out: the folder of the sweep; by default `runs/NAME-sweep`.
        jobs: number of runs at the same time; by default one per core, and in real mode one, or as many as fit
            on `hosts`.
        executor: where to run: `local`; `slurm`, as jobs in the queue; or `dask`, on an existing cluster.
        hosts: a file with machines for real mode, as in `run`; each run gets some of them for itself.
        recompute_old: whether to recompute the runs from before a corrected result; they move to `outdated/`.
        announce: called with a line for each finished run.

    Raises:
        ScenarioError: no combination is valid.

    Example:
        >>> import psgdsim
        >>> done = psgdsim.sweep("ring_8nodes", {"world_size": [1, 2, 4]}, seeds=3)  # doctest: +SKIP
        >>> done.table["test_accuracy"]  # doctest: +SKIP
    """
    whole = WithObjects(source, given_objects(model, data))
    machines = None if hosts is None else _read_hosts(hosts, mode, executor)
    with messages_to(announce), use_executor(executor) as place:
        axes = {key: _texts(key, values) for key, values in (settings or {}).items()}
        planned, refused = plan(whole, axes, seeds, mode, machines)
        folder = Path("runs") / f"{json.loads(planned[0].text)['name']}-sweep" if out is None else Path(out)
        for setting, why in refused:
            logger.info(f"left out: {', '.join(f'{key}={value}' for key, value in setting.items())}: {why}")
        for note in whole.notes:
            logger.info(note)
        chosen = fitting(place, whole.objects, [job.resolved for job in planned], mode, jobs)
        with session(folder, mode, chosen, jobs, machines, recompute_old=recompute_old) as run:
            run(planned)
    return SweepResult(folder, tuple(refused), whole.objects)


@contextmanager
def session(
    folder: Path,
    mode: str,
    place: Executor,
    num: int | None,
    hosts: Hosts | None = None,
    *,
    is_quiet: bool = False,
    recompute_old: bool = False,
) -> Iterator[Callable[[Sequence[Job]], list[Job]]]:
    """Yield a function that runs the jobs that a folder lacks, and returns all with the names of their folders.

    The folder stays locked, and the workers keep their compiled programs, from one call to the next.
    """
    num = num or (len(hosts.hosts) if hosts else 1 if mode == "real" else place.num_cores)
    is_here = place.is_here and hosts is None
    reuse = partial(_reuse, folder, mode, is_here=is_here, is_quiet=is_quiet, recompute_old=recompute_old)
    say = logger.debug if is_quiet else logger.info
    with _alone(folder) as lock, signals_to(_end):
        workers = [place.worker(lock) for _ in range(num)]
        try:
            yield partial(_run_missing, mode, folder, workers, hosts, say, reuse)
        finally:
            for worker in workers:
                worker.stop()


def _read_hosts(path: str | os.PathLike[str], mode: str, executor: str) -> Hosts:
    if mode != "real":
        raise ScenarioError(f"hosts {path}: only real mode runs on machines: add --mode real")
    if executor != "local":
        raise ScenarioError(f"hosts {path}: expected either --hosts or --executor {executor}, which chooses machines")
    return find_hosts(path)


@contextmanager
def _alone(folder: Path) -> Iterator[TextIO]:
    """Lock a folder against other sweeps until the block and every process that holds the lock file have ended."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with (folder / LOCK).open("a") as file:
            _lock(file, folder)
            file.truncate(0)
            json.dump(this_process() or {"machine": socket.gethostname()}, file)
            file.flush()
            heartbeat = liveness.Heartbeat(folder / LOCK)
            try:
                yield file
            finally:
                heartbeat.stop()
                file.truncate(0)
    except OSError as error:
        raise PsgdsimError(f"cannot write to {folder}: {error.strerror}") from None


def _end(signum: int) -> None:
    """Turn a signal into an exception, so that the sweep saves its results before it exits."""
    raise KeyboardInterrupt if signum == signal.SIGINT else SystemExit(128 + signum)


def _lock(file: TextIO, folder: Path) -> None:
    end = time.monotonic() + LOCK_TIMEOUT
    while (is_ours := liveness.try_lock(file)) is False and time.monotonic() < end:
        time.sleep(0.1)
    is_elsewhere = is_ours is not False and liveness.seems_alive(folder / LOCK, has_locks=bool(is_ours))
    if is_ours is False or (is_elsewhere and not liveness.await_silence(folder / LOCK, has_locks=bool(is_ours))):
        raise PsgdsimError(f"{folder}: another sweep is running in this folder")


def _texts(key: str, values: str | Iterable[Any]) -> list[str]:
    if isinstance(values, str):
        return split_values(values, key)
    plain = without_numpy(values)
    is_several = isinstance(plain, Iterable) and not isinstance(plain, Mapping)
    return [as_yaml(without_numpy(value)) for value in (plain if is_several else [plain])]


class _Found(NamedTuple):
    """The result of `find`, and the folders of the outdated runs in it."""

    jobs: list[Job]
    kept: dict[str, Record]
    old: set[Path]


def _reuse(
    folder: Path, mode: str, planned: Sequence[Job], *, is_here: bool, is_quiet: bool, recompute_old: bool
) -> _Found:
    """Find the runs to reuse; outdated ones are moved aside, or else reused with a warning."""
    while True:  # moving a run may uncover an outdated copy of it
        jobs, kept = find(planned, folder, mode, is_here=is_here)
        old = outdated.outdated_runs(record.folder for record in kept.values())
        if not (old and recompute_old):
            break
        outdated.move_aside(old, folder)
        logger.info(
            f"recomputing runs of psgdsim {count_versions(old)}; the old ones are in {folder / outdated.FOLDER}"
        )
    if old and not is_quiet:
        logger.warning(outdated.reuse_warning(old))
    return _Found(jobs, kept, {run.folder for run in old})


def _run_missing(
    mode: str,
    folder: Path,
    workers: Sequence[Worker],
    hosts: Hosts | None,
    say: Callable[[str], None],
    reuse: Callable[[Sequence[Job]], _Found],
    planned: Sequence[Job],
) -> list[Job]:
    jobs, kept, old = reuse(planned)
    # A new run takes neither values nor first steps from an outdated one, or it would pass them off as new.
    missing = grouped(job._replace(source=None) if job.source in old else job for job in jobs if job.name not in kept)
    if kept:
        say(f"{len(kept)} of {len(jobs)} runs are there already")
    if num_others := sum(each.error is None and each.folder.name not in kept for each in read_records(folder)):
        say(f"{num_others} finished runs differ in settings, inputs, mode or device: they stay, but not in {TABLE}")
    for name in [RUNNING, *(job.name for job in missing)]:
        if (folder / name).is_dir():  # `find` gives a job no folder that holds anything of value
            shutil.rmtree(folder / name, ignore_errors=name == RUNNING)
    table = Table(folder, [job.name for job in jobs], dict.fromkeys(key for job in jobs for key in job.settings))
    num_done, latest = itertools.count(1), deque[float](maxlen=20)
    at_once = len(workers) if hosts is None else min(len(workers), num_at_once(hosts, jobs))
    sharing = Sharing(folder, (job for job in jobs if job.name in kept and folder / job.name not in old))

    def done(job: Job, error: str | None, seconds: float) -> None:
        error = error or job.change()
        record = Record(folder / job.name, job.key, job.settings, error)
        record.write()
        table.add(record)
        sharing.add(job, error)
        num = next(num_done)
        latest.append(seconds)
        left = duration(fmean(latest) * (len(missing) - num) / at_once)
        outcome = f"failed: {error.partition(chr(10))[0]}" if error else "completed"
        where = "" if job.hosts is None else f" on {','.join(host.name for host in job.hosts.hosts)}"
        say(f"{num}/{len(missing)}  {job.name}{where}  {outcome}  {left} left")

    write_text(folder / PLAN, json.dumps({"runs": len(jobs)}) + "\n")
    for record in kept.values():
        table.add(record)
    table.write()
    choose = sharing.next_job if hosts is None else partial(next_job, hosts)
    try:
        run_all(missing, mode, folder, workers, done, choose, table.write_if_due)
    finally:
        table.write()
        shutil.rmtree(folder / RUNNING, ignore_errors=True)
    return jobs


def duration(seconds: float) -> str:
    """Format a duration for display.

    Example:
        >>> duration(42), duration(600), duration(9000)
        ('42 s', '10 min', '2.5 h')
    """
    if seconds < 100:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 6000 else f"{seconds / 3600:.1f} h"
