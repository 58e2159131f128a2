"""Divide this machine among the workers of a sweep."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from psgdsim.base.system import budget
from psgdsim.data.streams import MAX_LOADED_NBYTES
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.runs.sweeps.workers import ProcessWorker, SweepWorker
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.memory import least_memory
from psgdsim.scenario.reading.inputs import data_files


def assign_shares(
    workers: Sequence[SweepWorker], jobs: Sequence[SweepJob], mode: str, log: Callable[[str], None]
) -> list[SweepWorker]:
    """Return as many workers as the jobs need and the machine holds, with shares assigned; log any limit."""
    num = _max_concurrency(min(len(workers), len(jobs)), jobs, mode, log) if jobs else 1
    chosen = list(workers[:num])
    for place, worker in enumerate(chosen):
        if isinstance(worker, ProcessWorker):
            worker.share = budget.MachineShare(place, num)
    return chosen


def _max_concurrency(wanted: int, jobs: Sequence[SweepJob], mode: str, log: Callable[[str], None]) -> int:
    if wanted == 1:
        return 1
    num_children = max(job.resolved.num_ranks for job in jobs) if mode == "real" else 0
    data_nbytes = _max_data_nbytes(jobs)
    model_nbytes = max(least_memory(job.resolved) for job in jobs)
    nbytes = model_nbytes + data_nbytes + num_children * (budget.PROCESS_NBYTES + data_nbytes)
    num, limit = min(
        (budget.num_within_threads(wanted, 1 + num_children), budget.THREAD_LIMIT_TEXT),
        (budget.num_within_memory(wanted, nbytes), f"the memory of {budget.memory_budget() / 1e9:.3g} GB"),
    )
    if num < wanted:
        log(f"{limit} leaves room for {num} of {wanted} runs at once")
    return num


def _max_data_nbytes(jobs: Sequence[SweepJob]) -> int:
    """Estimate from file sizes how much data one process loads, capped at the streaming threshold."""
    by_inputs = {frozenset(job.inputs): job.resolved for job in jobs}
    return min(MAX_LOADED_NBYTES, max(map(_nbytes_on_disk, by_inputs.values())))


def _nbytes_on_disk(scenario: Scenario) -> int:
    return sum(file.stat().st_size for files in data_files(scenario).values() for file in files.values())
