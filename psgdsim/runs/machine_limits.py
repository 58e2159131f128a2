"""Fit a run, including locally started ranks, into this machine's limits on threads and memory."""

from __future__ import annotations

from contextlib import AbstractContextManager

from psgdsim.base.output.log import warn
from psgdsim.base.system import budget
from psgdsim.real.launchers.devices import usable_gpus
from psgdsim.scenario import Scenario
from psgdsim.scenario.building import memory
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.experiment import Experiment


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


def check_local_ranks(experiment: Experiment) -> None:
    """Raise `ScenarioError` if real ranks cannot fit on this machine; they share no array, and may have GPUs."""
    scenario, limit = experiment.scenario, memory.machine_limit()
    if memory.is_ample(limit, scenario, experiment.strategy, experiment.task) or usable_gpus():
        return
    arrays = memory.worker_arrays(scenario, experiment.strategy, experiment.task)
    states = arrays.num_workers * (arrays.params + arrays.optimizer + arrays.codec)
    advice = "use fewer workers or a smaller model, a hosts file with more machines, or a simulation"
    holder = f"{experiment.world_size} workers on this machine"
    memory.require_memory(limit, states + arrays.num_gradients * arrays.params, holder, advice)
