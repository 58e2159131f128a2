"""Divide this machine among the workers of a sweep."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from psgdsim.base.system import budget
from psgdsim.data.streams import MAX_LOADED
from psgdsim.runs.sweeps.plan import Job
from psgdsim.runs.sweeps.workers import ProcessWorker, Worker
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.memory import least_memory
from psgdsim.scenario.reading.inputs import data_files


def with_shares(workers: Sequence[Worker], jobs: Sequence[Job], mode: str, say: Callable[[str], None]) -> list[Worker]:
    """Return as many workers as the jobs need and the machine holds, each with its share; log any limit."""
    num = _num_at_once(min(len(workers), len(jobs)), jobs, mode, say) if jobs else 1
    chosen = list(workers[:num])
    for place, worker in enumerate(chosen):
        if isinstance(worker, ProcessWorker):
            worker.share = budget.MachineShare(place, num)
    return chosen


def _num_at_once(wanted: int, jobs: Sequence[Job], mode: str, say: Callable[[str], None]) -> int:
    if wanted == 1:
        return 1
    num_children = max(job.resolved.num_ranks for job in jobs) if mode == "real" else 0
    data_nbytes = _most_data_nbytes(jobs)
    model_nbytes = max(least_memory(job.resolved) for job in jobs)
    nbytes = model_nbytes + data_nbytes + num_children * (budget.PROCESS_NBYTES + data_nbytes)
    num, limit = min(
        (budget.num_within_threads(wanted, 1 + num_children), budget.THREAD_LIMIT),
        (budget.num_within_memory(wanted, nbytes), f"the memory of {budget.own_memory() / 1e9:.3g} GB"),
    )
    if num < wanted:
        say(f"{limit} leaves room for {num} of {wanted} runs at once")
    return num


def _most_data_nbytes(jobs: Sequence[Job]) -> int:
    """Estimate the data that one process loads by the size of its files, up to the size at which it streams them."""
    by_inputs = {frozenset(job.inputs): job.resolved for job in jobs}
    return min(MAX_LOADED, max(map(_nbytes_on_disk, by_inputs.values())))


def _nbytes_on_disk(scenario: Scenario) -> int:
    return sum(file.stat().st_size for files in data_files(scenario).values() for file in files.values())
