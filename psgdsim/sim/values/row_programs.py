"""Compile the calls of vectorized ranks: a function of one row (one rank), mapped over all and summed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla.products import matmul

if TYPE_CHECKING:
    from psgdsim.core.task import Task
    from psgdsim.sim.values.devices import Devices
    from psgdsim.sim.values.handles import DType
    from psgdsim.sim.values.tracing import Traced

CHUNK_NBYTES: Final = 8 << 20
"""The approximate size of the results that a CPU computes at once, chosen to fit in its cache [byte]."""

WORK_NBYTES: Final = 32 << 20
"""The approximate working memory on a CPU for gradients of which only the sum is needed [byte]."""

SMALLEST_CHUNK: Final = 8
"""The minimum number of rows computed at once."""

OPAQUE_CHUNK: Final = 64
OPAQUE_NBYTES: Final = 1 << 30
"""A PyTorch model takes a core per row, so its chunks have up to 64 rows if their gradients fit in this size [byte]."""

Input = Literal["row", "shared", "number"]
"""The kind of an external input: one tensor per row, one tensor for all rows, or a plain number."""

_Consts = Sequence[Sequence[Array]]
"""The constants that each kernel of a plan closes over."""

_KeptAndSums = tuple[list[Array], list[Array]]
"""The results that are kept for each row, and the sums over the rows."""

Program = Callable[[_Consts, Sequence[Array], Array], _KeptAndSums]
"""The function of a plan: `(consts, inputs, weights of the rows) -> (kept results, sums)`."""


def smallest_chunk(task: Task) -> int:
    """Return the minimum number of rows computed at once; it decides the order of sums, so it ignores the machine."""
    if not task.model.is_opaque:
        return SMALLEST_CHUNK
    fits = OPAQUE_NBYTES // sum(task.backward.leaf_nbytes)
    return max(SMALLEST_CHUNK, min(OPAQUE_CHUNK, fits))


class Source(NamedTuple):
    """A leaf of a call's result, by the call's index; with `call` -1, an external input."""

    call: int
    leaf: int


class Plan(NamedTuple):
    """The description of a computation; equal plans share one compiled function.

    Args:
        calls: the kernels, in topological order.
        sources: the sources of each call's inputs.
        inputs: the kind of each external input.
        kept: the results that are returned for each row.
        addends: the results that are summed over the rows.
        dtypes: the dtypes of the sums.
        chunk: the number of rows computed at once.
        is_one_gradient: whether the sums are computed as one gradient.
    """

    calls: tuple[Traced, ...]
    sources: tuple[tuple[Source, ...], ...]
    inputs: tuple[Input, ...]
    kept: tuple[Source, ...]
    addends: tuple[Source, ...]
    dtypes: tuple[DType, ...]
    chunk: int = 1
    is_one_gradient: bool = False

    def for_rows(self, num: int, chunk_nbytes: int | None = None, least: int = SMALLEST_CHUNK) -> Plan:
        """Return the plan with the method and chunk size for `num` rows per device; see `Devices.chunk_nbytes`."""
        objective = self.calls[0].objective
        if objective is not None and self._sums_gradients:
            fits = (chunk_nbytes or WORK_NBYTES) // max(1, objective.work_nbytes)
            return self._replace(is_one_gradient=True, chunk=_chunk(num, max(1, fits)))
        fits = (chunk_nbytes or CHUNK_NBYTES) // max(1, sum(call.nbytes for call in self.calls))
        return self._replace(chunk=_chunk(num, max(least, fits)))

    @property
    def consts(self) -> list[Sequence[Array]]:
        """The constants that each kernel closes over."""
        return [call.consts for call in self._programs]

    @property
    def _programs(self) -> list[Traced]:
        """The traced function that runs for each kernel."""
        if not self.is_one_gradient:
            return list(self.calls)
        objective = self.calls[0].objective
        assert objective is not None
        return [objective, *self.calls[1:]]

    @property
    def _sums_gradients(self) -> bool:
        """Whether the rows are gradients at the same parameters, and only linear sums of them are needed."""
        if not self.addends:
            return False
        kinds = [self.inputs[source.leaf] for source in self.sources[0]]
        num_params = len(self.calls[0].out_avals) - 1
        gradient_calls = [call for call in self.calls if call.kernel.kind == "gradient"]
        has_shared_params = "row" not in kinds[:num_params]
        has_own_samples = "row" in kinds[num_params:]
        keeps_only_losses = all(source == Source(call=0, leaf=0) for source in self.kept)
        return (
            len(gradient_calls) == 1
            and has_shared_params
            and has_own_samples
            and keeps_only_losses
            and all(map(self.is_gradient, self.addends))
        )

    def is_gradient(self, source: Source) -> bool:
        """Whether a result is a gradient, or a linear function of only gradients and plain numbers."""
        if source.call < 0:
            return False
        call = self.calls[source.call]
        if call.kernel.kind == "gradient":
            if call.objective is not None:
                return source.leaf > 0  # the first leaf is the loss
            return len(call.out_avals[source.leaf].shape) > 0
        sources = self.sources[source.call]
        trees = [each for each in sources if each.call >= 0 or self.inputs[each.leaf] != "number"]
        return call.kernel.is_linear and all(map(self.is_gradient, trees))


def _chunk(num_rows: int, most: int) -> int:
    """Return the number of rows per chunk: at most `most`, and preferably a divisor of `num_rows`."""
    if num_rows <= most:
        return num_rows
    # A remainder is traced and compiled separately, so a divisor is preferred unless it halves the chunks.
    divisor = next(each for each in range(most, 0, -1) if num_rows % each == 0)
    return divisor if 2 * divisor > most else most


def compile_plan(plan: Plan, devices: Devices) -> Program:
    """Return the jitted function of a plan."""

    def function(consts: _Consts, inputs: Sequence[Array], weights: Array) -> _KeptAndSums:
        if plan.is_one_gradient:
            return _one_gradient(plan, consts, inputs, weights)
        return _all_rows(plan, consts, inputs, weights)

    return jax.jit(devices.spread(function, [kind == "row" for kind in plan.inputs]))


def _all_rows(plan: Plan, consts: _Consts, inputs: Sequence[Array], weights: Array) -> _KeptAndSums:
    """Compute every row."""

    def one(*inputs: Array) -> _KeptAndSums:
        results = _Results(plan, consts, inputs)
        kept = [results.find(source) for source in plan.kept]
        addends = [results.find(source) for source in plan.addends]
        return kept, addends

    rows = jax.vmap(one, [_axis(kind) for kind in plan.inputs])

    def part(moving: list[Array], weights: Array) -> _KeptAndSums:
        kept, addends = rows(*_filled(plan, inputs, moving))
        return kept, [_weigh(weights, each) for each in addends]

    kept, totals = _in_chunks(part, (_moving(plan, inputs), weights), plan.chunk)
    return kept, [total.astype(dtype) for total, dtype in zip(totals, plan.dtypes, strict=True)]


def _one_gradient(plan: Plan, consts: _Consts, inputs: Sequence[Array], weights: Array) -> _KeptAndSums:
    """Compute a sum of gradients as the gradient of the sum: no row's gradient is ever in memory."""
    objective = plan.calls[0].objective
    assert objective is not None
    num_params = len(plan.calls[0].out_avals) - 1
    places = [source.leaf for source in plan.sources[0]]
    axes = [_axis(plan.inputs[place]) for place in places[num_params:]]

    def part(moving: list[Array], weights: Array) -> _KeptAndSums:
        filled = _filled(plan, inputs, moving)
        data = [filled[place] for place in places]

        def losses(params: list[Array]) -> Array:
            of_rows: Callable[..., Array] = jax.vmap(
                lambda *others: objective.program(consts[0], [*params, *others])[0], axes
            )
            return of_rows(*data[num_params:])

        # Pulling the weights back through the rows' losses gives the weighted sum of their gradients.
        found, pull_back = jax.vjp(losses, data[:num_params])
        [gradient] = pull_back(weights.astype(found.dtype))
        return [found], gradient

    [found], gradient = _in_chunks(part, (_moving(plan, inputs), weights), plan.chunk)
    # The remaining calls are linear, so they apply to the sum as they would to each row.
    results = _Results(plan, consts, inputs, [[found, *gradient]])
    totals = [results.find(source).astype(dtype) for source, dtype in zip(plan.addends, plan.dtypes, strict=True)]
    return [found for _ in plan.kept], totals


def _axis(kind: Input) -> int | None:
    """Return the axis of an input that `jax.vmap` maps over."""
    return 0 if kind == "row" else None


class _Results:
    """The results of a plan's calls; `first` supplies those of the first calls, which were computed separately."""

    def __init__(self, plan: Plan, consts: _Consts, inputs: Sequence[Array], first: Sequence[list[Array]] = ()) -> None:
        self._inputs = inputs
        self._results = list(first)
        num = len(self._results)
        for call, sources, closed_over in zip(plan.calls[num:], plan.sources[num:], consts[num:], strict=True):
            self._results.append(call.program(closed_over, [self.find(source) for source in sources]))

    def find(self, source: Source) -> Array:
        """Return the input or result that a source refers to."""
        if source.call < 0:
            return self._inputs[source.leaf]
        return self._results[source.call][source.leaf]


def _moving(plan: Plan, inputs: Sequence[Array]) -> list[Array]:
    """Return the per-row inputs."""
    return [each for each, kind in zip(inputs, plan.inputs, strict=True) if kind == "row"]


def _filled(plan: Plan, inputs: Sequence[Array], moving: list[Array]) -> list[Array]:
    """Return all inputs, with the per-row ones replaced by `moving`."""
    filled = list(inputs)
    places = [place for place, kind in enumerate(plan.inputs) if kind == "row"]
    for place, rows in zip(places, moving, strict=True):
        filled[place] = rows
    return filled


def _in_chunks(part: Callable[..., _KeptAndSums], rows: PyTree, chunk: int) -> _KeptAndSums:
    """Apply `part` to chunks of rows; concatenate its first results and sum its second results."""
    num = len(jax.tree.leaves(rows)[0])
    if num <= chunk:
        return part(*rows)

    def step(totals: list[Array], rows: PyTree) -> tuple[list[Array], list[Array]]:
        kept, more = part(*rows)
        return jax.tree.map(jnp.add, totals, more), kept

    whole = num - num % chunk
    chunks = jax.tree.map(lambda each: each[:whole].reshape(-1, chunk, *each.shape[1:]), rows)
    first_chunk = jax.tree.map(lambda each: each[0], chunks)
    _, shapes = jax.eval_shape(part, *first_chunk)
    zeros = jax.tree.map(lambda each: jnp.zeros(each.shape, each.dtype), shapes)
    totals, kept = jax.lax.scan(step, zeros, chunks)
    kept = jax.tree.map(lambda each: each.reshape(whole, *each.shape[2:]), kept)
    if whole < num:  # `scan` needs chunks of equal size, so the remaining rows take a step of their own
        totals, rest = step(totals, jax.tree.map(lambda each: each[whole:], rows))
        kept = jax.tree.map(lambda *parts: jnp.concatenate(parts), kept, rest)
    return kept, totals


def _weigh(weights: Array, rows: Array) -> Array:
    """Return the weighted sum over the first axis, in at least float32; a matmul is faster than a strided sum."""
    exact = jnp.result_type(weights.dtype, rows.dtype)
    return matmul(weights.astype(exact), rows.reshape(len(rows), -1).astype(exact)).reshape(rows.shape[1:])
