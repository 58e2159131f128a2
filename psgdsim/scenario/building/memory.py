"""Before a run, reject a scenario that certainly does not fit into this machine's memory.

Each engine adds up the arrays that it must hold at once. That is a lower bound, so a run that fits is never refused.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.log import warn
from psgdsim.base.system import control_groups
from psgdsim.base.system.limits import address_limit, machine_memory
from psgdsim.codecs.shapes import encoder_nbytes
from psgdsim.core.task import Task
from psgdsim.scenario.building.device_memory import worker_memory
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.base import Strategy

FLOAT32_NBYTES: Final = 4

USUAL_PEAK_FACTOR: Final = 3
"""Temporary arrays, messages and malloc's holes usually make the peak about this multiple of the lower bound."""

AMPLE_COPIES: Final = 50
"""With room for this many copies of the model per gradient, nothing is counted, which would take a trace."""


class MemoryLimit(NamedTuple):
    """The memory that a run may use [byte], and its name in messages."""

    nbytes: float
    name: str

    def __str__(self) -> str:
        return f"{self.name} of {_gigabytes(self.nbytes)}"


class WorkerArrays(NamedTuple):
    """The arrays that grow with the number of workers; sizes are in bytes, for one worker.

    Attributes:
        num_workers: the workers that train at a time.
        num_gradients: the gradients or updates that they have at once.
        has_own_model: whether the workers' parameters and optimizer states differ.
        params: the trained parameters, and so also a gradient.
        optimizer: the optimizer's state.
        codec: the state that the codec changes, such as the residual of error feedback.
    """

    num_workers: int
    num_gradients: int
    has_own_model: bool
    params: int
    optimizer: int
    codec: int

    @property
    def own_state(self) -> int:
        """The size of the state that a worker shares with no other."""
        return self.codec + (self.params + self.optimizer if self.has_own_model else 0)


def worker_arrays(scenario: Scenario, strategy: Strategy, task: Task) -> WorkerArrays:
    """Return the workers' arrays, from the strategy's declarations and the shapes of the task."""
    memory = worker_memory(scenario, task)
    codec = encoder_nbytes(task.codec, task.backward.shapes) if strategy.updates.is_encoded else 0
    num_gradients = strategy.steps.gradients_at_once(scenario.world_size)
    num_workers = min(scenario.world_size, num_gradients)
    has_own_models = _has_own_models(strategy)
    return WorkerArrays(num_workers, num_gradients, has_own_models, memory.gradients, memory.optimizer, codec)


def is_ample(limit: MemoryLimit, scenario: Scenario, strategy: Strategy, task: Task) -> bool:
    """Return whether the workers' arrays are too small to matter."""
    num_gradients = strategy.steps.gradients_at_once(scenario.world_size)
    return AMPLE_COPIES * num_gradients * sum(task.backward.leaf_nbytes) < limit.nbytes


def _has_own_models(strategy: Strategy) -> bool:
    return strategy.models.has_own_copies or not strategy.models.is_replicated or strategy.steps.period > 1


def machine_limit() -> MemoryLimit:
    """Return the memory that this process and its children have together."""
    nbytes = machine_memory()
    is_from_group = nbytes in set(control_groups.memory_limits())
    return MemoryLimit(nbytes, "this job's memory (cgroup)" if is_from_group else "this machine's memory")


def process_limit() -> MemoryLimit:
    """Return the memory that this process has."""
    machine, nbytes = machine_limit(), address_limit()
    return machine if nbytes is None else min(machine, MemoryLimit(nbytes, "this process's memory (ulimit -v)"))


def least_memory(scenario: Scenario) -> float:
    """Return a lower bound on the size of a simulation's arrays in any engine [byte], without loading the data."""
    if not scenario.model.build().facts.has_values:
        return 0.0
    return (_num_models(scenario) + 1) * FLOAT32_NBYTES * float(scenario.model.build().facts.least_values)


def _num_models(scenario: Scenario) -> int:
    strategy = scenario.strategy.build()
    if not _has_own_models(strategy) or scenario.real.processes == "manual":
        return 1
    return int(min(scenario.world_size, strategy.steps.gradients_at_once(scenario.world_size)))


def check_memory(scenario: Scenario, nbytes: float | None = None) -> None:
    """Reject a scenario whose models and one gradient do not fit into memory.

    Args:
        scenario: the scenario to check.
        nbytes: the size of the one model that this process builds; None for a lower bound on all that a simulation
            holds, which needs no data.

    Raises:
        ScenarioError: the run needs more memory than this process has.
    """
    num = _num_models(scenario) if nbytes is None else 1
    if nbytes is None:
        nbytes = FLOAT32_NBYTES * scenario.model.build().facts.least_values
    limit = process_limit()
    if (num + 1) * nbytes > limit.nbytes:
        copies = "" if num == 1 else f"{num} models of "
        raise ScenarioError(
            f"scenario {scenario.name!r}: model {scenario.model.kind!r} does not fit into {limit}: "
            f"{copies}{_gigabytes(nbytes)}, and a gradient of that size; use a smaller model, and timed_as for the "
            "times of this one"
        )


def require_memory(limit: MemoryLimit, nbytes: float, holder: str, advice: str) -> None:
    """Raise `ScenarioError` if the arrays of `holder`, such as an engine, exceed a limit; warn if they come close."""
    if nbytes > limit.nbytes:
        raise ScenarioError(
            f"world_size: {holder} would hold at least {_gigabytes(nbytes)}, which does not fit into {limit}; {advice}"
        )
    if USUAL_PEAK_FACTOR * nbytes > limit.nbytes:
        warn(
            "low-memory",
            f"{holder} will hold at least {_gigabytes(nbytes)}, and usually {USUAL_PEAK_FACTOR} times as much, in "
            f"{limit}; if the system kills the run, {advice}",
        )


def _gigabytes(nbytes: float) -> str:
    return f"{float(f'{nbytes / 1e9:.3g}'):,g} GB"
