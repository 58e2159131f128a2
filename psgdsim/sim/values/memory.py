"""The least memory that each engine holds for the workers, and the refusal of a run that needs more than there is.

A PyTorch model's forks are not counted: `fork_pool` starts only as many as the remaining memory allows.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from psgdsim.base.lazy import jax
from psgdsim.core.trace import EngineName
from psgdsim.scenario.building import memory
from psgdsim.scenario.building.memory import WorkerArrays
from psgdsim.scenario.experiment import Experiment


def _event_driven(arrays: WorkerArrays, _num_steps: float) -> int:
    """Each program holds its state and its gradient; equal arrays are shared."""
    return arrays.num_workers * arrays.own_state + arrays.num_gradients * arrays.params


def _vectorized(arrays: WorkerArrays, num_steps: float) -> int:
    """Gradients are summed in chunks. A step between the first and the last holds both the old and the new states."""
    return (2 if num_steps > 2 else 1) * arrays.num_workers * arrays.own_state


_HELD_NBYTES: Final[dict[EngineName, Callable[[WorkerArrays, float], int]]] = {
    "event-driven": _event_driven,
    "vectorized": _vectorized,
}


def held_nbytes(experiment: Experiment, engine: EngineName) -> int:
    """Return a lower bound on the workers' arrays that an engine with values holds at once [byte]."""
    arrays = memory.worker_arrays(experiment.scenario, experiment.strategy, experiment.task)
    return _HELD_NBYTES[engine](arrays, experiment.expected_steps)


def check_engine_memory(experiment: Experiment, engine: EngineName) -> None:
    """Raise `ScenarioError` if an engine's arrays cannot fit; on an accelerator, the allocation itself fails."""
    scenario, limit = experiment.scenario, memory.process_limit()
    if jax.default_backend() != "cpu" or memory.is_ample(limit, scenario, experiment.strategy, experiment.task):
        return
    advice = "use fewer workers, or a smaller model with timed_as for the times of this one"
    if scenario.execution == "exact":
        advice += "; execution: batched may need less"
    holder = f"the engine {engine!r} with {experiment.world_size} workers"
    memory.require_memory(limit, held_nbytes(experiment, engine) / jax.process_count(), holder, advice)
