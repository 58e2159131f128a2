"""Train once, time many: the order of jobs that differ only in their clock."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from psgdsim.runs.sweeps.plan import Job


def grouped(jobs: Iterable[Job]) -> list[Job]:
    """Put jobs with the same values in a row, so that a worker keeps their data and traces from one to the next."""
    found: dict[str, list[Job]] = {}
    for job in jobs:
        found.setdefault(job.values_key or job.name, []).append(job)
    return [job for same in found.values() for job in same]


class Sharing:
    """Lets one job of each `Job.values_key` train, and gives its folder to the others."""

    def __init__(self, folder: Path, finished: Iterable[Job]) -> None:
        self._folder = folder
        self._sources: dict[str, Path | None] = {job.values_key: folder / job.name for job in finished} | {"": None}

    def add(self, job: Job, error: str | None) -> None:
        """Record a job that has ended; after a failure, the others train for themselves."""
        if job.values_key and self._sources.get(job.values_key) is None:
            self._sources[job.values_key] = None if error else self._folder / job.name

    def next_job(self, waiting: Iterable[Job], running: Iterable[Job]) -> Job | None:
        """Return the first job whose values no running job is about to compute."""
        busy = {job.values_key for job in running} - self._sources.keys()
        job = next((job for job in waiting if job.values_key not in busy), None)
        return job and job.with_source(job.head_start.source or self._sources.get(job.values_key))
