"""Compile the calls of vectorized ranks: a function of one row (one rank), mapped over all and summed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from psgdsim.base.lazy import jax, jnp

if TYPE_CHECKING:
    from psgdsim.core.task import Task
    from psgdsim.sim.values.devices import Devices
    from psgdsim.sim.values.tracing import Traced

CHUNK_NBYTES: Final = 8 << 20
"""The approximate size of the results that a CPU computes at once, chosen to fit in its cache [byte]."""

WORK_NBYTES: Final = 32 << 20
"""The approximate working memory on a CPU for gradients of which only the sum is needed [byte]."""

SMALLEST_CHUNK: Final = 8
"""The minimum number of rows computed at once."""

OPAQUE_CHUNK: Final = 64
OPAQUE_NBYTES: Final = 1 << 30
"""That number for a PyTorch model, whose rows each take a core, as far as their gradients fit into this size [byte]."""

Input = Literal["row", "shared", "number"]
"""The kind of an external input: one tensor per row, one tensor for all rows, or a plain number."""


def smallest_chunk(task: Task) -> int:
    """Return the minimum number of rows computed at once; it decides the order of sums, so not by the machine."""
    if not task.model.is_opaque:
        return SMALLEST_CHUNK
    return max(SMALLEST_CHUNK, min(OPAQUE_CHUNK, OPAQUE_NBYTES // sum(task.backward.leaf_nbytes)))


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
    dtypes: tuple[Any, ...]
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
    def consts(self) -> list[Sequence[Any]]:
        """The constants that each kernel closes over."""
        return [call.consts for call in self._programs]

    @property
    def _programs(self) -> list[Any]:
        """The traced function that runs for each kernel."""
        return [self.calls[0].objective, *self.calls[1:]] if self.is_one_gradient else list(self.calls)

    @property
    def _sums_gradients(self) -> bool:
        """Whether the rows are gradients at the same parameters, and only linear sums of them are needed."""
        if not self.addends:
            return False
        kinds = [self.inputs[source.leaf] for source in self.sources[0]]
        num_params = len(self.calls[0].out_avals) - 1
        return (
            sum(call.kernel.kind == "gradient" for call in self.calls) == 1
            and "row" not in kinds[:num_params]
            and "row" in kinds[num_params:]
            and all(source == (0, 0) for source in self.kept)
            and all(map(self.is_gradient, self.addends))
        )

    def is_gradient(self, source: Source) -> bool:
        """Whether a result is a gradient, or a linear function of only gradients and plain numbers."""
        if source.call < 0:
            return False
        call = self.calls[source.call]
        if call.kernel.kind == "gradient":
            return source.leaf > 0 if call.objective is not None else call.out_avals[source.leaf].shape != ()
        sources = self.sources[source.call]
        trees = [each for each in sources if each.call >= 0 or self.inputs[each.leaf] != "number"]
        return call.kernel.is_linear and all(map(self.is_gradient, trees))


def _chunk(num_rows: int, most: int) -> int:
    """Return the number of rows per chunk: at most `most`, and preferably a divisor of `num_rows`."""
    if num_rows <= most:
        return num_rows
    even = next(each for each in range(most, 0, -1) if num_rows % each == 0)
    return even if 2 * even > most else most


def compile_plan(plan: Plan, devices: Devices) -> Callable[..., Any]:
    """Return the jitted function of a plan, `(consts, inputs, weights of the rows) -> (kept results, sums)`."""

    def function(consts: Any, inputs: Any, weights: Any) -> tuple[list[Any], list[Any]]:
        return (_one_gradient if plan.is_one_gradient else _all_rows)(plan, consts, inputs, weights)

    return jax.jit(devices.spread(function, [kind == "row" for kind in plan.inputs]))


def _all_rows(plan: Plan, consts: Any, inputs: Any, weights: Any) -> tuple[list[Any], list[Any]]:
    """Compute every row."""

    def one(*inputs: Any) -> tuple[list[Any], list[Any]]:
        results = _Results(plan, consts, inputs)
        return [results.find(source) for source in plan.kept], [results.find(source) for source in plan.addends]

    rows = jax.vmap(one, [0 if kind == "row" else None for kind in plan.inputs])

    def part(moving: Any, weights: Any) -> tuple[list[Any], list[Any]]:
        kept, addends = rows(*_filled(plan, inputs, moving))
        return kept, [_weigh(weights, each) for each in addends]

    kept, totals = _in_chunks(part, (_moving(plan, inputs), weights), plan.chunk)
    return kept, [total.astype(dtype) for total, dtype in zip(totals, plan.dtypes, strict=True)]


def _one_gradient(plan: Plan, consts: Any, inputs: Any, weights: Any) -> tuple[list[Any], list[Any]]:
    """Compute a sum of gradients as the gradient of the sum: no row's gradient is ever in memory."""
    objective: Any = plan.calls[0].objective
    num_params = len(plan.calls[0].out_avals) - 1
    places = [source.leaf for source in plan.sources[0]]
    axes = [0 if plan.inputs[place] == "row" else None for place in places[num_params:]]

    def part(moving: Any, weights: Any) -> tuple[list[Any], list[Any]]:
        filled = _filled(plan, inputs, moving)
        data = [filled[place] for place in places]

        def losses(params: Any) -> Any:
            return jax.vmap(lambda *others: objective.program(consts[0], [*params, *others])[0], axes)(
                *data[num_params:]
            )

        found, pull_back = jax.vjp(losses, data[:num_params])
        [gradient] = pull_back(weights.astype(found.dtype))
        return [found], gradient

    [found], gradient = _in_chunks(part, (_moving(plan, inputs), weights), plan.chunk)
    results = _Results(plan, consts, inputs, [[found, *gradient]])
    totals = zip(plan.addends, plan.dtypes, strict=True)
    return [found for _ in plan.kept], [results.find(source).astype(dtype) for source, dtype in totals]


class _Results:
    """The results of a plan's calls; `first` supplies those of the first calls, which were computed separately."""

    def __init__(self, plan: Plan, consts: Any, inputs: Any, first: Sequence[Any] = ()) -> None:
        self._inputs, self._results = inputs, list(first)
        num = len(self._results)
        for call, sources, closed_over in zip(plan.calls[num:], plan.sources[num:], consts[num:], strict=True):
            self._results.append(call.program(closed_over, [self.find(source) for source in sources]))

    def find(self, source: Source) -> Any:
        """Return the input or result that a source refers to."""
        return self._inputs[source.leaf] if source.call < 0 else self._results[source.call][source.leaf]


def _moving(plan: Plan, inputs: Any) -> list[Any]:
    """Return the per-row inputs."""
    return [each for each, kind in zip(inputs, plan.inputs, strict=True) if kind == "row"]


def _filled(plan: Plan, inputs: Any, moving: Any) -> list[Any]:
    """Return all inputs, with the per-row ones replaced by `moving`."""
    moves = iter(moving)
    return [next(moves) if kind == "row" else each for each, kind in zip(inputs, plan.inputs, strict=True)]


def _in_chunks(part: Callable[..., Any], rows: Any, chunk: int) -> tuple[list[Any], list[Any]]:
    """Apply `part` to chunks of rows; concatenate its first results and sum its second results."""
    num = len(jax.tree.leaves(rows)[0])
    if num <= chunk:
        return part(*rows)  # type: ignore[no-any-return]

    def step(totals: Any, rows: Any) -> tuple[Any, Any]:
        kept, more = part(*rows)
        return jax.tree.map(jnp.add, totals, more), kept

    whole = num - num % chunk
    chunks = jax.tree.map(lambda each: each[:whole].reshape(-1, chunk, *each.shape[1:]), rows)
    shapes = jax.eval_shape(part, *jax.tree.map(lambda each: each[0], chunks))[1]
    zeros = jax.tree.map(lambda each: jnp.zeros(each.shape, each.dtype), shapes)
    totals, kept = jax.lax.scan(step, zeros, chunks)
    kept = jax.tree.map(lambda each: each.reshape(whole, *each.shape[2:]), kept)
    if whole < num:
        totals, rest = step(totals, jax.tree.map(lambda each: each[whole:], rows))
        kept = jax.tree.map(lambda *parts: jnp.concatenate(parts), kept, rest)
    return kept, totals


def _weigh(weights: Any, rows: Any) -> Any:
    """Return the weighted sum over the first axis, in at least float32; a matmul is faster than a strided sum."""
    exact = jnp.result_type(weights.dtype, rows.dtype)
    return (weights.astype(exact) @ rows.reshape(len(rows), -1).astype(exact)).reshape(rows.shape[1:])
