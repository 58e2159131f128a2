"""Executors, which determine where the workers of a sweep run."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import IO, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.output.log import logger
from psgdsim.base.system.limits import num_cores
from psgdsim.base.system.platforms import require_unix
from psgdsim.real.launchers import devices
from psgdsim.runs import fork_guard
from psgdsim.runs.importing import require_importable, why_not_importable
from psgdsim.runs.sweeps.dask_tasks import DaskWorker, connect_dask
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.runs.sweeps.workers import InlineWorker, ProcessWorker, SweepWorker
from psgdsim.scenario import Scenario
from psgdsim.scenario.reading.objects import UserObjects

DASK: Final = "dask"

COMMAND_PREFIXES: Final[dict[str, tuple[str, ...]]] = {
    "local": (),
    "slurm": ("srun", "--quiet", "--nodes=1", "--ntasks=1", "--job-name=psgdsim"),
}
"""The prefix of a worker's command, by executor."""

WORKERS_PER_GPU: Final = 4
"""The default limit of workers per GPU: each needs a few hundred MB of GPU memory even when idle."""


class SweepExecutor(NamedTuple):
    """A factory of workers.

    Args:
        num_cores: the default number of concurrent runs.
        make_worker: creates a worker, given the lock file of the sweep's folder.
        is_local: whether the workers compute on this machine.
        need: the feature that needs other processes; empty if this process could compute the runs instead.
    """

    num_cores: int
    make_worker: Callable[[IO[str]], SweepWorker]
    is_local: bool = False
    need: str = "this command"


class _ProcessWorkerFactory:
    """The worker processes of a sweep; local workers are assigned to GPUs round-robin and share GPU memory."""

    def __init__(self, prefix: Sequence[str]) -> None:
        self._prefix, self._num = prefix, 0

    def add(self, lock: IO[str]) -> SweepWorker:
        """Create a worker."""
        self._num += 1
        return ProcessWorker(self._prefix, lock, partial(self._device_environment, self._num - 1))

    def _device_environment(self, number: int, job: SweepJob, mode: str) -> dict[str, str]:
        if self._prefix or mode == "real":  # Slurm assigns the GPU, or a real run does so for each rank
            return devices.device_environments(None, 1)[0]
        flags = devices.kernel_flags(job.resolved, is_real=False) if devices.usable_gpus() else []
        return devices.device_environments([], self._num, flags)[number]


def _num_local_workers() -> int:
    num_gpus = len(devices.usable_gpus())
    return min(num_cores(), WORKERS_PER_GPU * num_gpus) if num_gpus and devices.has_cuda() else num_cores()


@contextmanager
def use_executor(name: str) -> Iterator[SweepExecutor]:
    """Connect to an executor for the duration of a block.

    Raises:
        PsgdsimError: the executor is unknown or cannot be reached.
    """
    if name in (DASK, "slurm"):
        require_unix(f"executor {name}", "local")
    if name == DASK:
        with connect_dask() as client:
            yield SweepExecutor(sum(client.nthreads().values()) or 1, partial(DaskWorker, client))
    elif name == "slurm" and "SLURM_JOB_ID" in os.environ:  # without --exact, each step takes all cores of its node
        tasks = os.environ.get("SLURM_NTASKS", "")
        yield SweepExecutor(
            int(tasks) if tasks.isdecimal() else num_cores(),
            _ProcessWorkerFactory([*COMMAND_PREFIXES[name], "--exact"]).add,
        )
    elif name in COMMAND_PREFIXES:
        prefix = COMMAND_PREFIXES[name]
        num_workers = num_cores() if prefix else _num_local_workers()
        yield SweepExecutor(num_workers, _ProcessWorkerFactory(prefix).add, is_local=not prefix)
    else:
        raise PsgdsimError(f"no executor is called {name!r}; {name_hint(name, [*COMMAND_PREFIXES, DASK])}")


def choose_executor(
    executor: SweepExecutor, objects: UserObjects, scenarios: Sequence[Scenario], mode: str, jobs: int | None
) -> SweepExecutor:
    """Return the executor, or an in-process executor if other processes cannot import the user's code.

    Raises:
        ScenarioError: other processes are needed, and cannot import the objects or the scenarios' parts.
    """
    needs = {
        "real mode": mode == "real",
        "this executor": not executor.is_local,
        f"jobs={jobs}": (jobs or 1) > 1,
        "a sweep in a fork that has used jax": fork_guard.is_needed(),
    }
    if need := next((name for name, is_needed in needs.items() if is_needed), None):
        require_importable(objects, scenarios, need)
    elif problem := why_not_importable(objects, scenarios):
        if jobs is None:
            logger.info(f"the runs are computed one by one in this process, and not in others: {problem}")
        return SweepExecutor(1, lambda _: InlineWorker(), is_local=True)
    return executor._replace(need=need or "")
