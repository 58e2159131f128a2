"""Train once, time many: the order of jobs that differ only in timing."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from psgdsim.base.grouping import group_pairs
from psgdsim.runs.sweeps.plan import SweepJob


def group_by_values(jobs: Iterable[SweepJob]) -> list[SweepJob]:
    """Make jobs with the same values adjacent, so that a worker keeps data and traces between jobs."""
    groups = group_pairs((job.values_key or job.name, job) for job in jobs)
    return [job for group in groups.values() for job in group]


class ValueSharingScheduler:
    """Lets one job per `SweepJob.values_key` train, and passes that job's folder to the other jobs."""

    def __init__(self, folder: Path, finished: Iterable[SweepJob]) -> None:
        self._folder = folder
        self._sources: dict[str, Path | None] = {job.values_key: folder / job.name for job in finished} | {"": None}

    def add(self, job: SweepJob, error: str | None) -> None:
        """Record a job that has ended; after a failure, the others train for themselves."""
        if job.values_key and self._sources.get(job.values_key) is None:
            self._sources[job.values_key] = None if error else self._folder / job.name

    def next_job(self, waiting: Iterable[SweepJob], running: Iterable[SweepJob]) -> SweepJob | None:
        """Return the first job whose values no running job is about to compute."""
        busy = {job.values_key for job in running} - self._sources.keys()
        job = next((job for job in waiting if job.values_key not in busy), None)
        return job and job.with_source(job.reused_run.source or self._sources.get(job.values_key))
