"""Which runs get a tape: those whose kernels take less time than calling them from Python."""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.xla.jaxprs import count_multiplications, iter_equations
from psgdsim.core.task import Task
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.values.tape.backend import TapeBackend
from psgdsim.sim.values.tape.calls import can_record
from psgdsim.sim.values.tape.memory import free_earlier_memories
from psgdsim.sim.values.tracing import trace_kernel

MAX_STACKED_VALUES: Final = 2**22
"""Above this many parameters over all workers, a vectorized step takes longer to copy on a tape than to call."""

MAX_HELD_VALUES: Final = 2**27
"""The same limit for single workers' calls, which keeps their states within the addresses of a tape."""


def create_tape(experiment: Experiment, *, is_vectorized: bool = False) -> TapeBackend | None:
    """Return a tape for a run's values; None if the run does not meet the conditions of `fast_paths.TAPE`."""
    task = experiment.task
    if not fast_paths.TAPE.applies(experiment) or jax.default_backend() != "cpu" or jax.device_count() > 1:
        return None
    num_parameters = sum(math.prod(leaf.shape) for leaf in jax.tree.leaves(task.backward.shapes))
    max_values = MAX_STACKED_VALUES if is_vectorized else MAX_HELD_VALUES
    if num_parameters > min(fast_paths.MAX_TAPED_PARAMETERS, max_values / experiment.num_ranks):
        return None
    if not _has_quick_gradient(task, max(1, task.global_rows // experiment.world_size)):
        return None
    free_earlier_memories()
    return TapeBackend(task.optimizer, small_size=experiment.world_size if is_vectorized else 1)


def _has_quick_gradient(task: Task, num_rows: int) -> bool:
    """Return whether a gradient can be recorded and is small; in a loop, XLA is far slower at convolutions."""
    leaves, tree = jax.tree.flatten(([task.backward.shapes], [np.zeros(num_rows, np.int32)], *task.draws(1)))
    traced = trace_kernel(task.gradients, tree, leaves)
    if traced is None or not can_record(traced):
        return False
    equations = list(iter_equations(traced.jaxpr))
    has_convolutions = any(equation.primitive is jax.lax.conv_general_dilated_p for equation in equations)
    return not has_convolutions and sum(map(count_multiplications, equations)) <= fast_paths.MAX_TAPED_WORK
