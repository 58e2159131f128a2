"""The order of jobs that share work: one training serves many clocks, and one clock many learning rates."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path

from psgdsim.base.grouping import group_pairs
from psgdsim.runs.reused_run import clock_key
from psgdsim.runs.sweeps.plan import SweepJob


def group_jobs(jobs: Iterable[SweepJob]) -> list[SweepJob]:
    """Make jobs with the same values adjacent, and of the others those that differ only in the learning rate.

    A worker then keeps its data, traces and tape between jobs.
    """
    by_values = group_pairs((job.values_key or job.name, job) for job in jobs).values()
    retimed = [job for group in by_values if len(group) > 1 for job in group]
    by_clock = group_pairs((clock_key(json.loads(job.text)), job) for job, *others in by_values if not others)
    return retimed + [
        job._replace(reused_run=job.reused_run._replace(clock=key if len(group) > 1 else ""))
        for key, group in by_clock.items()
        for job in group
    ]


class ValueSharingScheduler:
    """Lets one job per `SweepJob.values_key` train, and passes that job's folder to the other jobs.

    A worker that has simulated a clock gets its other learning rates; further workers help only if nothing else waits.
    """

    def __init__(self, folder: Path, finished: Iterable[SweepJob]) -> None:
        self._folder = folder
        self._sources: dict[str, Path | None] = {job.values_key: folder / job.name for job in finished} | {"": None}

    def add(self, job: SweepJob, error: str | None) -> None:
        """Record a job that has ended; after a failure, the others train for themselves."""
        if job.values_key and self._sources.get(job.values_key) is None:
            self._sources[job.values_key] = None if error else self._folder / job.name

    def next_job(self, waiting: Iterable[SweepJob], running: Iterable[SweepJob]) -> SweepJob | None:
        """Return the first job whose values no running job is about to compute; if possible, with another clock."""
        running = list(running)
        busy = {job.values_key for job in running} - self._sources.keys()
        taken = {job.reused_run.clock for job in running} - {""}
        chosen = None
        for job in waiting:
            if job.values_key not in busy:
                chosen = chosen or job
                if job.reused_run.clock not in taken:
                    chosen = job
                    break
        return chosen and chosen.with_source(chosen.reused_run.source or self._sources.get(chosen.values_key))
