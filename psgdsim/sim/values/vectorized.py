"""Compute the values of vectorized ranks, as a function of one row (one rank) mapped over all.

Nothing in a simulation depends on a value until it is read. The ranks' calls are therefore deferred until a sum over
the ranks or a value's contents are needed. The required calls are then compiled into one function of a row, and mapped
over the ranks in chunks that suit the device. If only a sum of gradients is needed, it is computed as the gradient of
the sum.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

import numpy as np

from psgdsim.base import trees
from psgdsim.base.lazy import jax
from psgdsim.base.per_rank import Each, Parted, PerRank
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.values import processes
from psgdsim.sim.values.devices import Devices, on_one
from psgdsim.sim.values.handles import Arguments, Computed, DType, Leaf, TreeDef, Value, leaf_array, numbers, wrap
from psgdsim.sim.values.one_by_one import OneByOne, piecewise
from psgdsim.sim.values.row_programs import SMALLEST_CHUNK, Input, Plan, Program, Source, compile_plan
from psgdsim.sim.values.rows import Call, OfAllRanks, Rows
from psgdsim.sim.values.shapes import Blank, Shapes
from psgdsim.sim.values.tracing import TraceCache, Traced

MAX_PENDING: Final = 64
"""The maximum number of deferred calls; each keeps its inputs alive."""

_Held = tuple[tuple[Source, bool], ...]
"""Results that are still referenced, each with whether it is needed now."""


class VectorizedValues:
    """The backend that computes the values of all vectorized ranks together."""

    def __init__(self, num_ranks: int, smallest_chunk: int = SMALLEST_CHUNK) -> None:
        self._num = num_ranks
        self._smallest_chunk = smallest_chunk
        self._alone: OneByOne | Shapes = OneByOne()
        self._shapes = Shapes()
        self._devices = Devices(num_ranks)
        self._traces = TraceCache(_kind)
        self._shared_programs: dict[Traced, Callable[..., list[Array]]] = {}
        self._programs: dict[Plan, Program] = {}
        self._compiled: dict[tuple[Plan, _Held], tuple[Plan, Program]] = {}  # the complete plan of each outline
        self._consts: dict[int, tuple[Array, Array]] = {}  # by id: the original, which keeps the id, and its replica
        self._pending: deque[weakref.ref[Call]] = deque()
        self._is_recalling = False

    # --- what programs call -----------------------------------------------------------------------------------

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Return handles for the result of a kernel called by all ranks or by one server."""
        if kernel.is_weighted_sum and type(arguments[1]) is Each:
            return self._sum(kernel, arguments[0], arguments[1])
        if isinstance(kernel, OfAllRanks):
            return self._of_all(kernel, arguments[0])
        return piecewise(self._call, kernel, arguments)

    def recall(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Like `call` for all ranks, but compute nothing: shared results are blank, and the others stay deferred."""
        alone = self._alone
        self._alone = self._shapes
        self._is_recalling = True
        try:
            return self.call(kernel, arguments)
        finally:
            self._alone = alone
            self._is_recalling = False

    def read(self, value: PyTree) -> PyTree:
        """Return the contents of a server's value."""
        return numbers(value)

    def _call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        leaves, tree = jax.tree.flatten(arguments)
        if not any(type(leaf) in (Rows, PerRank, Each) for leaf in leaves):
            return self._alone.call(kernel, arguments)
        traced = self._trace(kernel, tree, leaves)
        data = [_frozen(leaves[i]) for i in traced.dynamic]
        if not any(type(leaf) in (Rows, PerRank) for leaf in data):  # the kernel uses only their shapes
            if self._is_recalling:
                return traced.out_tree.unflatten([Blank(tuple(aval.shape), aval.dtype) for aval in traced.out_avals])
            return traced.out_tree.unflatten(wrap(self._run_alone(traced, data)))
        return traced.out_tree.unflatten(self._defer(traced, data))

    def _trace(self, kernel: Kernel, tree: TreeDef, leaves: list[Leaf]) -> Traced:
        traced = self._traces.get(kernel, tree, [_sample(leaf) for leaf in leaves])
        if traced is None or any(type(leaves[i]) is PerRank for i in traced.plain):
            raise Parted(f"kernel {kernel.name!r} needs numbers of its own for each rank")
        return traced

    def _defer(self, traced: Traced, data: list[Leaf]) -> list[Leaf]:
        """Defer a call, and return handles for the leaves of its result."""
        if traced.kernel.kind == "gradient":  # compute pending models first: deferring one step is enough
            self.run(_calls_of(data))
        call = Call(traced, data)
        results = [Rows(self.run, aval, call, leaf) for leaf, aval in enumerate(traced.out_avals)]
        for leaf, place in enumerate(traced.forwards):
            if place is None:
                call.results[leaf] = weakref.ref(results[leaf])
        self._pending.append(weakref.ref(call))
        if len(self._pending) > MAX_PENDING:
            oldest = self._pending.popleft()()
            if oldest is not None:
                self.run([oldest])
        # An argument that the kernel only forwards keeps its handle.
        for leaf, place in enumerate(traced.forwards):
            if place is not None:
                results[leaf] = data[place]
        return results

    def _sum(self, kernel: Kernel, weights: Sequence[Leaf], addends: Each) -> PyTree:
        """Compute a weighted sum over all ranks now."""
        leaves, tree = jax.tree.flatten(addends.tree)
        if not all(type(leaf) is Rows for leaf in leaves) or any(isinstance(each, Value) for each in weights):
            raise Parted(f"kernel {kernel.name!r} of other values than one of each rank")
        if self._is_recalling:
            blanks = [Blank(leaf.shape, np.dtype(trees.sum_dtype(leaf.dtype))) for leaf in leaves]
            return jax.tree.unflatten(tree, blanks)
        totals = self.run(_calls_of(leaves), leaves, np.asarray(weights, np.float32))
        return jax.tree.unflatten(tree, [Computed(on_one(each)) for each in totals])

    def _of_all(self, kernel: OfAllRanks, value: PyTree) -> PyTree:
        """Compute all ranks' values now, and the result of their collective."""
        tree: TreeDef
        leaves, tree = jax.tree.flatten(value)
        if processes.are_several() or not any(type(leaf) is Rows for leaf in leaves):
            raise Parted(f"kernel {kernel.name!r} of other values than those of each rank in one process")
        if self._is_recalling:
            stacks = tree.unflatten([Blank((self._num, *leaf.shape), leaf.dtype) for leaf in leaves])
            if kernel.is_shared:
                return self._shapes.call(kernel, (stacks,))
            return tree.unflatten([Rows(self.run, leaf, None, 0) for leaf in leaves])
        self.run(_calls_of(leaves))
        found = kernel.function(tree.unflatten([self._stacked(leaf) for leaf in leaves]))
        if kernel.is_shared:
            return wrap(jax.tree.map(on_one, found))
        results = [Rows(self.run, leaf, None, 0) for leaf in leaves]
        for rows, array in zip(results, jax.tree.leaves(found), strict=True):
            rows.settle(array)
        return tree.unflatten(results)

    def _stacked(self, leaf: Value) -> Array:
        """Return a leaf's tensors with a row per rank; one that all ranks share is repeated."""
        stack = leaf.array
        if type(leaf) is not Rows:
            stack = jax.numpy.broadcast_to(stack, (self._num, *leaf.shape))
        return self._devices.put(stack, is_row=True)

    # --- running ----------------------------------------------------------------------------------------------

    def _run_alone(self, traced: Traced, data: list[Leaf]) -> list[Array]:
        """Run a call whose data is the same for all ranks, once."""
        if traced not in self._shared_programs:
            self._shared_programs[traced] = jax.jit(traced.program)
        return self._shared_programs[traced](traced.consts, list(map(leaf_array, data)))

    def run(self, calls: Sequence[Call], addends: Sequence[Rows] = (), weights: Array = None) -> list[Leaf]:
        """Run calls and their dependencies; return the sums of `addends` over the ranks, weighted in float32.

        If there are addends, gradients that programs still hold are not materialized. They are rarely read, and are
        computed on demand.
        """
        if self._is_recalling or not (calls or addends):
            return []
        graph = _Graph(calls, addends)
        must_have = () if addends else calls
        plan, program = self._compile(graph.plan(), graph.held(must_have))
        inputs = [
            self._devices.put(_numbers(leaf, dtype), is_row=kind == "row")
            for (leaf, dtype), kind in zip(graph.outside, plan.inputs, strict=True)
        ]
        if weights is None:
            weights = np.ones(self._num, np.float32)
        weights = self._devices.put(weights, is_row=True)
        rows, totals = program([self._on_all(each) for each in plan.consts], inputs, weights)
        for source, array in zip(plan.kept, rows, strict=True):
            handle = graph.calls[source.call].wanted(source.leaf)
            if handle is not None:
                handle.settle(self._devices.settled(array))
        if processes.are_several():
            return [each.block_until_ready() for each in totals]
        return list(totals)

    def _compile(self, outline: Plan, held: _Held) -> tuple[Plan, Program]:
        """Return the complete plan and its compiled function, cached; only required gradients are kept."""
        found = self._compiled.get((outline, held))
        if found is not None:
            return found
        kept = tuple(source for source, is_needed in held if is_needed or not outline.is_gradient(source))
        rows = self._num // self._devices.num
        plan = outline._replace(kept=kept).for_rows(rows, self._devices.chunk_nbytes, self._smallest_chunk)
        if plan not in self._programs:
            self._programs[plan] = compile_plan(plan, self._devices)
        found = plan, self._programs[plan]
        self._compiled[outline, held] = found
        return found

    def _on_all(self, consts: Sequence[Array]) -> list[Array]:
        """Return a kernel's constants, replicated on all devices and shared between kernels."""
        for each in consts:
            if id(each) not in self._consts:
                self._consts[id(each)] = each, self._devices.put(each, is_row=False)
        return [self._consts[id(each)][1] for each in consts]


class _Graph:
    """Calls in topological order, with the source of each input.

    `outside` lists the external inputs, each with its dtype.
    """

    def __init__(self, wanted: Sequence[Call], addends: Sequence[Rows]) -> None:
        self.calls: list[Call] = []
        self.outside: list[tuple[Leaf, DType]] = []
        self._places: dict[int, int] = {}
        self._outside_places: dict[int, int] = {}
        for call in wanted:
            self._add(call)
        self._sources = [
            tuple(self._source(leaf, dtype) for leaf, dtype in zip(call.inputs, call.traced.dtypes, strict=True))
            for call in self.calls
        ]
        self._addends = tuple(self._source(leaf, leaf.dtype) for leaf in addends)
        self._sum_dtypes = tuple(trees.sum_dtype(leaf.dtype) for leaf in addends)

    def _add(self, call: Call) -> None:
        """Add a call after all its dependencies."""
        if id(call) not in self._places:
            for before in _calls_of(call.inputs):
                self._add(before)
            self._places[id(call)] = len(self.calls)
            self.calls.append(call)

    def _source(self, leaf: Leaf, dtype: DType) -> Source:
        if type(leaf) is Rows and leaf.call is not None:
            return Source(self._places[id(leaf.call)], leaf.leaf)
        place = self._outside_places.get(id(leaf))
        if place is None or self.outside[place][1] != dtype:
            place = len(self.outside)
            self._outside_places[id(leaf)] = place
            self.outside.append((leaf, dtype))
        return Source(-1, place)

    def plan(self) -> Plan:
        """Return the plan of the computation, with `outputs` still empty."""
        inputs = tuple(_input_kind(leaf) for leaf, _ in self.outside)
        calls = tuple(call.traced for call in self.calls)
        sources = tuple(self._sources)
        return Plan(calls, sources, inputs, kept=(), addends=self._addends, dtypes=self._sum_dtypes)

    def held(self, must_have: Sequence[Call]) -> _Held:
        """Return the results that are still referenced."""
        return tuple(
            (Source(place, leaf), call in must_have)
            for place, call in enumerate(self.calls)
            for leaf in range(len(call.results))
            if call.wanted(leaf) is not None
        )


def _calls_of(leaves: Sequence[Leaf]) -> list[Call]:
    """Return the pending calls that these leaves depend on."""
    return list(dict.fromkeys(leaf.call for leaf in leaves if type(leaf) is Rows and leaf.call is not None))


def _sample(leaf: Leaf) -> Leaf:
    """Return the first rank's item of a per-rank leaf, or any other leaf unchanged."""
    if type(leaf) is Each:
        raise Parted("a list of all ranks in a kernel that is no sum of them")
    if type(leaf) is PerRank:
        return leaf.items[0]
    return leaf


def _frozen(leaf: Leaf) -> Leaf:
    """Copy a writable numpy array, so that later changes do not affect a deferred call."""
    if isinstance(leaf, np.ndarray) and leaf.flags.writeable:
        return leaf.copy()
    return leaf


def _kind(leaf: Leaf) -> object:
    """Return a leaf's key in the trace cache; a different key requires a new trace."""
    if isinstance(leaf, Value):
        return leaf.code
    if isinstance(leaf, int | float):
        return type(leaf)
    if hasattr(leaf, "dtype"):
        return leaf.shape, leaf.dtype
    return leaf


def _input_kind(leaf: Leaf) -> Input:
    if type(leaf) in (Rows, PerRank):
        return "row"
    if hasattr(leaf, "dtype") and not isinstance(leaf, np.generic):
        return "shared"
    return "number"


def _numbers(leaf: Leaf, dtype: DType) -> Array:
    """Return a leaf's array; per-rank data is stacked along the first axis."""
    if isinstance(leaf, Value):
        return leaf.array
    if type(leaf) is PerRank:
        return np.asarray(leaf.items, dtype)
    return np.asarray(leaf, dtype)
