"""Fit a run, including locally started ranks, into this machine's limits on threads and memory."""

from __future__ import annotations

from contextlib import AbstractContextManager

from psgdsim.base.output.log import warn
from psgdsim.base.system import budget
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile


def within_limits(resolved: Scenario, mode: str, machines: HostsFile | None) -> AbstractContextManager[None]:
    """Return a block that keeps to the limit on threads; warn if the ranks' shares of the memory are too small."""
    starts_ranks = mode == "real" and machines is None and resolved.real.processes == "local"
    num_ranks = resolved.num_ranks if starts_ranks else 0
    if num_ranks * budget.UNSHARED_PROCESS_NBYTES > budget.memory_budget():
        warn(
            "low-memory",
            f"{num_ranks} ranks need at least {budget.UNSHARED_PROCESS_NBYTES / 1e9:g} GB each, and this run has "
            f"{budget.memory_budget() / 1e9:.3g} GB; if the system kills one, lower world_size or ask for more memory",
        )
    return budget.fit_thread_limit(num_ranks)
