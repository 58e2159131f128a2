"""The work of a gradient: its operations, and its passes over a device's memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays.trees import shape_struct
from psgdsim.base.lazy import jax
from psgdsim.base.xla.passes import PRODUCTS, MemoryPass, count_passes
from psgdsim.core.compute_times.speeds import DeviceSpeeds
from psgdsim.core.task import Task
from psgdsim.models.fast_layers import reference_layers

FLOPS_PER_MULTIPLICATION: Final = 6
"""The operations of a gradient for each multiplication of the forward pass."""

PASSES_PER_ARRAY: Final = 3
"""A gradient reads each parameter twice, and writes its derivative."""

LAUNCHES_PER_PASS: Final = 2
"""PyTorch launches the element-wise operations, which a pass includes, as kernels of their own."""


class GradientWork(NamedTuple):
    """The passes of one batch's gradient, and the number type of its products."""

    passes: Counter[MemoryPass]
    number_type: str

    def seconds(self, speeds: DeviceSpeeds) -> float:
        """Return the time on a device [s]."""
        rate = speeds.product_rate("matmul", self.number_type)
        return speeds.passes_time(self.passes, rate, LAUNCHES_PER_PASS)


def passes_by_size(task: Task, flops: float) -> Counter[MemoryPass]:
    """Return the passes of a gradient of which only the operations are known, spread evenly over the arrays."""
    nbytes = task.backward.leaf_nbytes
    num = PASSES_PER_ARRAY * len(nbytes)
    return Counter({MemoryPass(flops / num, sum(nbytes) / len(nbytes)): num})


def gradient_work(task: Task, rows: int) -> GradientWork:
    """Return the work for `rows` samples. A model that jax cannot look into is counted by its multiplications."""
    leaves = jax.tree.leaves(task.backward.shapes)
    number_type = str(max(leaves, key=lambda leaf: leaf.size).dtype)
    if task.model.is_opaque:
        return GradientWork(passes_by_size(task, _opaque_flops(task, rows)), number_type)
    gradient, arguments = _gradient_function(task, rows)
    with reference_layers():
        jaxpr = jax.make_jaxpr(gradient)(*arguments).jaxpr
    products = [equation for equation in jaxpr.eqns if equation.primitive.name in PRODUCTS]
    if products:  # in mixed precision, they have another type than the parameters
        number_type = str(products[0].outvars[0].aval.dtype)
    return GradientWork(count_passes(jaxpr), number_type)


def gradient_flops(task: Task, rows: int) -> float:
    """Return the floating-point operations for `rows` samples, by XLA's cost analysis before optimization."""
    if task.model.is_opaque:
        return _opaque_flops(task, rows)
    gradient, arguments = _gradient_function(task, rows)
    with reference_layers():
        lowered: Any = jax.jit(gradient).lower(*arguments)
    return float(lowered.cost_analysis().get("flops", 0.0))


def _opaque_flops(task: Task, rows: int) -> float:
    prepared = task.model.setup.prepared
    assert prepared is not None
    per_sample = prepared.num_trained if prepared.multiplications is None else prepared.multiplications()
    return FLOPS_PER_MULTIPLICATION * per_sample * rows


def _gradient_function(task: Task, rows: int) -> tuple[Callable[..., Any], tuple[Any, ...]]:
    """Return the gradient of the mean loss, and the shapes of its arguments."""
    data, model = task.dataset, task.model
    batch = [shape_struct((rows, *array.shape[1:]), array.dtype) for array in (data.train_inputs, data.train_targets)]

    def mean_loss(params: Any, inputs: Any, targets: Any) -> Any:
        return model.loss(model.apply(params, inputs), targets).mean()

    gradient = jax.value_and_grad(mean_loss)
    if model.held is None:
        return gradient, (task.backward.shapes, *batch)
    return model.held.lifted(gradient), (model.held.shapes, task.backward.shapes, *batch)
