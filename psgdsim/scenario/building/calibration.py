"""Measurements of the task and the machine that compute-time models need before a run."""

from __future__ import annotations

import statistics
from collections.abc import Callable
from typing import Any

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, np
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.task import Task
from psgdsim.models.fast_layers import reference_layers
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import read_spec

Clock = Callable[[], float]


class GradientProfiler:
    """Counts the operations of one batch's gradient, and times the gradient on this machine.

    Args:
        task: the task to profile.
        rows: the batch size.
        clock: a monotonic clock [s], or None if there is none.
    """

    def __init__(self, task: Task, rows: int, clock: Clock | None) -> None:
        self._task, self._rows, self._clock = task, rows, clock

    def flops(self) -> float:
        """Return the floating-point operations by XLA's cost analysis, before optimization."""
        task, data = self._task, self._task.dataset
        if task.model.is_opaque:
            raise ScenarioError("compute: XLA cannot count the operations of a PyTorch model; use measured or constant")
        shape_of: Any = jax.ShapeDtypeStruct
        inputs, targets = (
            shape_of((self._rows, *rows.shape[1:]), rows.dtype) for rows in (data.train_inputs, data.train_targets)
        )
        key = jax.eval_shape(lambda: jax.random.key(0))
        params = jax.eval_shape(lambda key: task.model.init(key, data.input_shape, data.num_outputs), key)

        def mean_loss(params: Any, inputs: Any, targets: Any) -> Any:
            return task.model.loss(task.model.apply(params, inputs), targets).mean()

        gradient, held = jax.value_and_grad(mean_loss), task.model.held
        function, first = (gradient, ()) if held is None else (held.lifted(gradient), (held.shapes,))
        with reference_layers():
            lowered: Any = jax.jit(function).lower(*first, params, inputs, targets)
        return float(lowered.cost_analysis().get("flops", 0.0))

    def seconds(self, repeats: int) -> float:
        """Return the median time of the kernel that ranks run, after one warm-up call for compilation."""
        if self._clock is None:
            raise ScenarioError("compute: measured times need a clock; start the scenario with psgdsim.run")
        finish: Any = jax.block_until_ready
        params = self._task.init.function(0, None).params
        ids = self._task.dataset.trial_ids(np.arange(self._rows) % len(self._task.dataset.train_inputs))
        times = []
        for _ in range(repeats + 1):
            start = self._clock()
            finish(self._task.gradients.function([params], [ids]))
            times.append(self._clock() - start)
        return statistics.median(times[1:])


def resolve_compute(scenario: Scenario, task: Task, clock: Clock | None) -> Scenario:
    """Return the scenario with a compute model that depends on the task or the machine replaced by a constant.

    The constant records the batch size, so that the time scales to ranks with other batch sizes.

    Raises:
        ScenarioError: the model measures, and there is no clock.
    """
    model: ComputeTime = scenario.compute.build()
    if model.resolve is None:
        return scenario
    rows = model.rows or max(1, round(task.global_rows / scenario.world_size))
    seconds = model.resolve(GradientProfiler(task, rows, clock))
    constant = model.as_constant(seconds, rows)
    return scenario.model_copy(update={"compute": read_spec(FAMILIES["compute"], constant)})
