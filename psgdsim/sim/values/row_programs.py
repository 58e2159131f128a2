"""Compile the calls of vectorized ranks: a function of one row (one rank), mapped over all and summed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla.products import matmul
from psgdsim.sim.values.handles import DType, replace_leaves

if TYPE_CHECKING:
    from psgdsim.core.task import Task
    from psgdsim.sim.values.devices import DeviceMesh
    from psgdsim.sim.values.tracing import TracedKernel

CHUNK_NBYTES: Final = 8 << 20
"""The approximate size of the results that a CPU computes at once, chosen to fit in the CPU cache [byte]."""

WORK_NBYTES: Final = 32 << 20
"""The approximate working memory on a CPU for gradients of which only the sum is needed [byte]."""

SMALLEST_CHUNK: Final = 8
"""The minimum number of rows computed at once."""

OPAQUE_CHUNK: Final = 64
OPAQUE_NBYTES: Final = 1 << 30
"""A PyTorch model takes a core per row, so chunks have up to 64 rows if the gradients fit in this size [byte]."""

InputKind = Literal["row", "shared", "number"]
"""The kind of an external input: one tensor per row, one tensor for all rows, or a plain number."""

_Consts = Sequence[Sequence[Array]]
"""The constants that each kernel of a plan closes over."""

_OutputsAndSums = tuple[list[Array], list[Array]]
"""The results that are kept for each row, and the sums over the rows."""

RowProgram = Callable[[_Consts, Sequence[Array], Array], _OutputsAndSums]
"""The function of a plan: `(consts, inputs, weights of the rows) -> (kept results, sums)`."""


def smallest_chunk(task: Task) -> int:
    """Return the minimum number of rows computed at once, which fixes the order of sums on every machine."""
    if not task.model.is_opaque:
        return SMALLEST_CHUNK
    fits = OPAQUE_NBYTES // sum(task.backward.leaf_nbytes)
    return max(SMALLEST_CHUNK, min(OPAQUE_CHUNK, fits))


class LeafSource(NamedTuple):
    """A leaf of a call's result, by the call's index; with `call` -1, an external input."""

    call: int
    leaf: int


class RowPlan(NamedTuple):
    """The description of a computation; equal plans share one compiled function.

    Args:
        calls: the kernels, in topological order.
        sources: the sources of each call's inputs.
        inputs: the kind of each external input.
        outputs: the results that are returned for each row.
        addends: the results that are summed over the rows.
        dtypes: the dtypes of the sums.
        chunk: the number of rows computed at once.
        is_one_gradient: whether the sums are computed as one gradient.
    """

    calls: tuple[TracedKernel, ...]
    sources: tuple[tuple[LeafSource, ...], ...]
    inputs: tuple[InputKind, ...]
    outputs: tuple[LeafSource, ...]
    addends: tuple[LeafSource, ...]
    dtypes: tuple[DType, ...]
    chunk: int = 1
    is_one_gradient: bool = False

    def for_rows(self, num: int, chunk_nbytes: int | None = None, min_chunk: int = SMALLEST_CHUNK) -> RowPlan:
        """Return the plan with the method and chunk size for `num` rows per device; see `DeviceMesh.chunk_nbytes`."""
        objective = self.calls[0].objective
        if objective is not None and self._sums_gradients:
            fits = (chunk_nbytes or WORK_NBYTES) // max(1, objective.work_nbytes)
            return self._replace(is_one_gradient=True, chunk=_chunk_size(num, max(1, fits)))
        fits = (chunk_nbytes or CHUNK_NBYTES) // max(1, sum(call.nbytes for call in self.calls))
        return self._replace(chunk=_chunk_size(num, max(min_chunk, fits)))

    @property
    def consts(self) -> list[Sequence[Array]]:
        """The constants that each kernel closes over."""
        return [call.consts for call in self._traced_kernels]

    @property
    def _traced_kernels(self) -> list[TracedKernel]:
        """The traced function that runs for each kernel."""
        if not self.is_one_gradient:
            return list(self.calls)
        objective = self.calls[0].objective
        assert objective is not None
        return [objective, *self.calls[1:]]

    @property
    def _sums_gradients(self) -> bool:
        """Whether the rows are gradients at the same parameters, and only linear sums of the rows are needed."""
        if not self.addends:
            return False
        kinds = [self.inputs[source.leaf] for source in self.sources[0]]
        num_params = len(self.calls[0].out_avals) - 1
        gradient_calls = [call for call in self.calls if call.kernel.kind == "gradient"]
        has_shared_params = "row" not in kinds[:num_params]
        has_own_samples = "row" in kinds[num_params:]
        keeps_only_losses = all(source == LeafSource(call=0, leaf=0) for source in self.outputs)
        return (
            len(gradient_calls) == 1
            and has_shared_params
            and has_own_samples
            and keeps_only_losses
            and all(map(self.is_gradient, self.addends))
        )

    def is_gradient(self, source: LeafSource) -> bool:
        """Whether a result is a gradient, or a linear function of only gradients and plain numbers."""
        if source.call < 0:
            return False
        call = self.calls[source.call]
        if call.kernel.kind == "gradient":
            if call.objective is not None:
                return source.leaf > 0  # the first leaf is the loss
            return len(call.out_avals[source.leaf].shape) > 0
        sources = self.sources[source.call]
        trees = [operand for operand in sources if operand.call >= 0 or self.inputs[operand.leaf] != "number"]
        return call.kernel.is_linear and all(map(self.is_gradient, trees))


def _chunk_size(num_rows: int, max_rows: int) -> int:
    """Return the number of rows per chunk: at most `max_rows`, and preferably a divisor of `num_rows`."""
    if num_rows <= max_rows:
        return num_rows
    # A remainder is traced and compiled separately, so a divisor is preferred unless it halves the chunks.
    divisor = next(size for size in range(max_rows, 0, -1) if num_rows % size == 0)
    return divisor if 2 * divisor > max_rows else max_rows


def compile_plan(plan: RowPlan, devices: DeviceMesh) -> RowProgram:
    """Return the jitted function of a plan."""

    def function(consts: _Consts, inputs: Sequence[Array], weights: Array) -> _OutputsAndSums:
        if plan.is_one_gradient:
            return _gradient_of_sum(plan, consts, inputs, weights)
        return _compute_all_rows(plan, consts, inputs, weights)

    return jax.jit(devices.shard_function(function, [kind == "row" for kind in plan.inputs]))


def _compute_all_rows(plan: RowPlan, consts: _Consts, inputs: Sequence[Array], weights: Array) -> _OutputsAndSums:
    """Compute every row."""

    def compute_row(*inputs: Array) -> _OutputsAndSums:
        results = _PlanResults(plan, consts, inputs)
        outputs = [results.find(source) for source in plan.outputs]
        addends = [results.find(source) for source in plan.addends]
        return outputs, addends

    rows = jax.vmap(compute_row, [_vmap_axis(kind) for kind in plan.inputs])

    def compute_chunk(per_row: list[Array], weights: Array) -> _OutputsAndSums:
        outputs, addends = rows(*_merge_inputs(plan, inputs, per_row))
        return outputs, [_weighted_sum(weights, addend) for addend in addends]

    outputs, totals = _scan_chunks(compute_chunk, (_per_row_inputs(plan, inputs), weights), plan.chunk)
    return outputs, [total.astype(dtype) for total, dtype in zip(totals, plan.dtypes, strict=True)]


def _gradient_of_sum(plan: RowPlan, consts: _Consts, inputs: Sequence[Array], weights: Array) -> _OutputsAndSums:
    """Compute a sum of gradients as the gradient of the sum: no row's gradient is ever in memory."""
    objective = plan.calls[0].objective
    assert objective is not None
    num_params = len(plan.calls[0].out_avals) - 1
    places = [source.leaf for source in plan.sources[0]]
    axes = [_vmap_axis(plan.inputs[place]) for place in places[num_params:]]

    def compute_chunk(per_row: list[Array], weights: Array) -> _OutputsAndSums:
        filled = _merge_inputs(plan, inputs, per_row)
        data = [filled[place] for place in places]

        def losses(params: list[Array]) -> Array:
            mapped: Any = jax.vmap(lambda *others: objective.program(consts[0], [*params, *others])[0], axes)
            return mapped(*data[num_params:])

        # Pulling the weights back through the rows' losses gives the weighted sum of their gradients.
        row_losses, pull_back = jax.vjp(losses, data[:num_params])
        [gradient] = pull_back(weights.astype(row_losses.dtype))
        return [row_losses], gradient

    [row_losses], gradient = _scan_chunks(compute_chunk, (_per_row_inputs(plan, inputs), weights), plan.chunk)
    # The remaining calls are linear, so they apply to the sum as they would to each row.
    results = _PlanResults(plan, consts, inputs, [[row_losses, *gradient]])
    totals = [results.find(source).astype(dtype) for source, dtype in zip(plan.addends, plan.dtypes, strict=True)]
    return [row_losses for _ in plan.outputs], totals


def _vmap_axis(kind: InputKind) -> int | None:
    """Return the axis of an input that `jax.vmap` maps over."""
    return 0 if kind == "row" else None


class _PlanResults:
    """The results of a plan's calls; `first` has the results of the first calls, computed separately."""

    def __init__(
        self, plan: RowPlan, consts: _Consts, inputs: Sequence[Array], first: Sequence[list[Array]] = ()
    ) -> None:
        self._inputs = inputs
        self._results = list(first)
        num = len(self._results)
        for call, sources, closed_over in zip(plan.calls[num:], plan.sources[num:], consts[num:], strict=True):
            self._results.append(call.program(closed_over, [self.find(source) for source in sources]))

    def find(self, source: LeafSource) -> Array:
        """Return the input or result that a source refers to."""
        if source.call < 0:
            return self._inputs[source.leaf]
        return self._results[source.call][source.leaf]


def _per_row_inputs(plan: RowPlan, inputs: Sequence[Array]) -> list[Array]:
    """Return the per-row inputs."""
    return [array for array, kind in zip(inputs, plan.inputs, strict=True) if kind == "row"]


def _merge_inputs(plan: RowPlan, inputs: Sequence[Array], per_row: list[Array]) -> list[Array]:
    """Return all inputs, with the per-row ones replaced by `per_row`."""
    return replace_leaves(inputs, [place for place, kind in enumerate(plan.inputs) if kind == "row"], per_row)


def _scan_chunks(function: Callable[..., _OutputsAndSums], rows: PyTree, chunk: int) -> _OutputsAndSums:
    """Apply `function` to chunks of rows; concatenate the first results and sum the second results."""
    num = len(jax.tree.leaves(rows)[0])
    if num <= chunk:
        return function(*rows)

    def step(totals: list[Array], rows: PyTree) -> tuple[list[Array], list[Array]]:
        outputs, sums = function(*rows)
        return jax.tree.map(jnp.add, totals, sums), outputs

    whole = num - num % chunk
    chunks = jax.tree.map(lambda array: array[:whole].reshape(-1, chunk, *array.shape[1:]), rows)
    first_chunk = jax.tree.map(lambda array: array[0], chunks)
    _, shapes = jax.eval_shape(function, *first_chunk)
    zeros = jax.tree.map(lambda array: jnp.zeros(array.shape, array.dtype), shapes)
    totals, outputs = jax.lax.scan(step, zeros, chunks)
    outputs = jax.tree.map(lambda array: array.reshape(whole, *array.shape[2:]), outputs)
    if whole < num:  # `scan` needs chunks of equal size, so the remaining rows take a step of their own
        totals, rest = step(totals, jax.tree.map(lambda array: array[whole:], rows))
        outputs = jax.tree.map(lambda *parts: jnp.concatenate(parts), outputs, rest)
    return outputs, totals


def _weighted_sum(weights: Array, rows: Array) -> Array:
    """Return the weighted sum over the first axis, in at least float32; a matmul is faster than a strided sum."""
    exact = jnp.result_type(weights.dtype, rows.dtype)
    return matmul(weights.astype(exact), rows.reshape(len(rows), -1).astype(exact)).reshape(rows.shape[1:])
