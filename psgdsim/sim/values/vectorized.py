"""Compute the values of vectorized ranks, as a function of one row (one rank) mapped over all.

Nothing in a simulation depends on a value until it is read. The ranks' calls are therefore deferred until a sum over
the ranks or a value's contents are needed. The required calls are then compiled into one function of a row, and mapped
over the ranks in chunks that suit the device. If only a sum of gradients is needed, that sum is computed as the
gradient of the sum.
"""

from __future__ import annotations

import math
import weakref
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Final

import numpy as np

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.per_rank import Each, EngineNotApplicable, PerRank
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.values import ValueBackend, processes
from psgdsim.sim.values.devices import DeviceMesh, to_single_device
from psgdsim.sim.values.eager import EagerBackend, call_per_element
from psgdsim.sim.values.handles import (
    Arguments,
    Computed,
    DType,
    Leaf,
    TreeDef,
    Value,
    leaf_array,
    snapshot_leaf,
    unwrap,
    wrap,
)
from psgdsim.sim.values.row_programs import SMALLEST_CHUNK, InputKind, LeafSource, RowPlan, compile_plan
from psgdsim.sim.values.rows import CollectiveKernel, StackedValue, VectorizedCall
from psgdsim.sim.values.shapes import BlankValue, ShapeBackend, blank_result
from psgdsim.sim.values.tape.backend import TapeBackend
from psgdsim.sim.values.tracing import TraceCache, TracedKernel

MAX_PENDING: Final = 64
"""The maximum number of deferred calls; each keeps its inputs alive."""

_LiveResults = tuple[tuple[LeafSource, bool], ...]
"""Results that are still referenced, each with a flag that says whether the result is needed now."""


class VectorizedBackend:
    """The backend that computes the values of all vectorized ranks together, on a tape if it is given one."""

    def __init__(self, num_ranks: int, smallest_chunk: int = SMALLEST_CHUNK, tape: TapeBackend | None = None) -> None:
        self._num_ranks = num_ranks
        self._smallest_chunk = smallest_chunk
        self._tape = tape
        self._shared_backend: ValueBackend = tape or EagerBackend()
        self._shapes = ShapeBackend()
        self._devices = DeviceMesh(num_ranks)
        self._traces = TraceCache()
        self._shared_programs: dict[TracedKernel, Kernel] = {}
        self._repeat = Kernel("repeat", lambda array: jax.numpy.broadcast_to(array, (num_ranks, *array.shape)))
        self._programs: dict[RowPlan, Kernel] = {}
        self._compiled: dict[tuple[RowPlan, _LiveResults], tuple[RowPlan, Kernel]] = {}  # by outline
        self._consts: dict[int, tuple[Array, Array]] = {}  # by id: the original, which keeps the id, and its replica
        self._pending: deque[weakref.ref[VectorizedCall]] = deque()
        self._scalars = weakref.WeakValueDictionary[int, StackedValue]()
        self._is_replaying = False

    # --- what programs call -----------------------------------------------------------------------------------

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Return handles for the result of a kernel called by all ranks or by one server."""
        if kernel.is_weighted_sum and type(arguments[1]) is Each:
            return self._sum_over_ranks(kernel, arguments[0], arguments[1])
        if isinstance(kernel, CollectiveKernel):
            return self._run_collective(kernel, arguments[0])
        return call_per_element(self._call, kernel, arguments)

    def replay_call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Like `call` for all ranks, but compute nothing: shared results are blank, and the others stay deferred."""
        backend = self._shared_backend
        self._shared_backend = self._shapes
        self._is_replaying = True
        try:
            return self.call(kernel, arguments)
        finally:
            self._shared_backend = backend
            self._is_replaying = False

    def read(self, value: PyTree) -> PyTree:
        """Return the contents of a server's value."""
        return self._shared_backend.read(value)

    def compute_scalars(self) -> None:
        """Compute the scalars that are still deferred, such as the last losses, and wait for all scalars."""
        stacks = [scalar.stack for scalar in list(self._scalars.values()) if not scalar.is_blank]
        if self._tape is None:
            jax.block_until_ready(unwrap(stacks))  # type: ignore[no-untyped-call]
        else:
            self._tape.play()

    def _call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        leaves, tree = jax.tree.flatten(arguments)
        if not any(type(leaf) in (StackedValue, PerRank, Each) for leaf in leaves):
            return self._shared_backend.call(kernel, arguments)
        traced = self._trace(kernel, tree, leaves)
        data = [snapshot_leaf(leaves[i]) for i in traced.dynamic]
        if not any(type(leaf) in (StackedValue, PerRank) for leaf in data):  # the kernel uses only their shapes
            if self._is_replaying:
                return blank_result(traced)
            return traced.out_tree.unflatten(self._run_shared(traced, data))
        return traced.out_tree.unflatten(self._defer(traced, data))

    def _trace(self, kernel: Kernel, tree: TreeDef, leaves: list[Leaf]) -> TracedKernel:
        traced = self._traces.get(kernel, tree, [_first_rank_item(leaf) for leaf in leaves])
        if traced is None or any(type(leaves[i]) is PerRank for i in traced.static):
            raise EngineNotApplicable(f"kernel {kernel.name!r} needs numbers of its own for each rank")
        return traced

    def _defer(self, traced: TracedKernel, data: list[Leaf]) -> list[Leaf]:
        """Defer a call, and return handles for the leaves of the result."""
        if traced.kernel.kind == "gradient":  # compute pending models first: deferring one step is enough
            self.run(_pending_calls(data))
        call = VectorizedCall(traced, data)
        results = [StackedValue(self.run, aval, call, leaf) for leaf, aval in enumerate(traced.out_avals)]
        for leaf, place in enumerate(traced.forwards):
            if place is None:
                call.results[leaf] = weakref.ref(results[leaf])
                if math.prod(results[leaf].shape) == 1:
                    self._scalars[id(results[leaf])] = results[leaf]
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

    def _sum_over_ranks(self, kernel: Kernel, weights: Sequence[Leaf], addends: Each) -> PyTree:
        """Compute a weighted sum over all ranks now."""
        leaves, tree = jax.tree.flatten(addends.tree)
        are_stacked = all(type(leaf) is StackedValue for leaf in leaves)
        if not are_stacked or any(isinstance(weight, Value) for weight in weights):
            raise EngineNotApplicable(f"kernel {kernel.name!r} of other values than one of each rank")
        if self._is_replaying:
            blanks = [BlankValue(leaf.shape, np.dtype(trees.sum_dtype(leaf.dtype))) for leaf in leaves]
            return jax.tree.unflatten(tree, blanks)
        totals = self.run(_pending_calls(leaves), leaves, np.asarray(weights, np.float32))
        return jax.tree.unflatten(tree, list(map(self._on_one_device, totals)))

    def _run_collective(self, kernel: CollectiveKernel, value: PyTree) -> PyTree:
        """Compute all ranks' values now, and the result of the collective."""
        tree: TreeDef
        leaves, tree = jax.tree.flatten(value)
        if processes.is_distributed() or not all(isinstance(leaf, Value) for leaf in leaves):
            raise EngineNotApplicable(f"kernel {kernel.name!r} of anything but values in one process")
        if self._is_replaying:
            stacks = tree.unflatten([BlankValue((self._num_ranks, *leaf.shape), leaf.dtype) for leaf in leaves])
            if kernel.is_shared:
                return self._shapes.call(kernel, (stacks,))
            return tree.unflatten([StackedValue(self.run, leaf, None, 0) for leaf in leaves])
        self.run(_pending_calls(leaves))
        result = self._execute(kernel, tree.unflatten([self._stack_rows(leaf) for leaf in leaves]))
        if kernel.is_shared:
            return jax.tree.map(self._on_one_device, result)
        results = [StackedValue(self.run, leaf, None, 0) for leaf in leaves]
        for rows, stack in zip(results, jax.tree.leaves(result), strict=True):
            rows.set_stack(stack)
        return tree.unflatten(results)

    def _stack_rows(self, leaf: Value) -> Leaf:
        """Return a leaf's tensors with a row per rank; one that all ranks share is repeated."""
        stack = leaf.stack if type(leaf) is StackedValue else self._execute(self._repeat, leaf)
        return self._place(stack, is_row=True)

    # --- running ----------------------------------------------------------------------------------------------

    def _execute(self, kernel: Kernel, *arguments: PyTree) -> PyTree:
        """Return handles for the result of a kernel that takes the rows of all ranks as single tensors."""
        if self._tape is None:
            return wrap(kernel.function(*unwrap(arguments)))
        return self._tape.record(kernel, arguments)

    def _place(self, leaf: Leaf, *, is_row: bool) -> Leaf:
        """Shard or replicate a tensor, if there are several devices."""
        return leaf if self._devices.num_devices == 1 else self._devices.put(leaf_array(leaf), is_row=is_row)

    def _on_one_device(self, value: Value) -> Value:
        return value if self._devices.num_devices == 1 else Computed(to_single_device(value.array))

    def _run_shared(self, traced: TracedKernel, data: list[Leaf]) -> list[Value]:
        """Run a call whose data is the same for all ranks, once."""
        if traced not in self._shared_programs:
            self._shared_programs[traced] = Kernel(traced.kernel.name, partial(jax.jit(traced.program), traced.consts))
        results: list[Value] = self._execute(self._shared_programs[traced], data)
        return results

    def run(
        self, calls: Sequence[VectorizedCall], addends: Sequence[StackedValue] = (), weights: Array = None
    ) -> list[Leaf]:
        """Run calls and their dependencies; return the sums of `addends` over the ranks, weighted in float32.

        If there are addends, gradients that programs still hold are not materialized. Such gradients are rarely read,
        and are computed on demand.
        """
        if self._is_replaying or not (calls or addends):
            return []
        graph = _KernelGraph(calls, addends)
        must_have = () if addends else calls
        plan, program = self._compile(graph.plan(), graph.live_results(must_have))
        inputs = [
            self._place(_input_tensor(leaf, dtype), is_row=kind == "row")
            for (leaf, dtype), kind in zip(graph.externals, plan.inputs, strict=True)
        ]
        if weights is None:
            weights = np.ones(self._num_ranks, np.float32)
        rows, totals = self._execute(program, inputs, self._place(weights, is_row=True))
        if processes.is_distributed():
            rows = [Computed(self._devices.synchronize(stack.array)) for stack in rows]
            jax.block_until_ready(unwrap(totals))  # type: ignore[no-untyped-call]
        for source, stack in zip(plan.outputs, rows, strict=True):
            handle = graph.calls[source.call].pending_result(source.leaf)
            if handle is not None:
                handle.set_stack(stack)
        return list(totals)

    def _compile(self, outline: RowPlan, live: _LiveResults) -> tuple[RowPlan, Kernel]:
        """Return the complete plan and its compiled function, cached; only required gradients are kept."""
        compiled = self._compiled.get((outline, live))
        if compiled is not None:
            return compiled
        outputs = tuple(source for source, is_needed in live if is_needed or not outline.is_gradient(source))
        rows = self._num_ranks // self._devices.num_devices
        plan = outline._replace(outputs=outputs).for_rows(rows, self._devices.chunk_nbytes, self._smallest_chunk)
        if plan not in self._programs:
            consts = [self._replicate_consts(consts) for consts in plan.consts]
            self._programs[plan] = Kernel("rows", partial(compile_plan(plan, self._devices), consts))
        return self._compiled.setdefault((outline, live), (plan, self._programs[plan]))

    def _replicate_consts(self, consts: Sequence[Array]) -> list[Array]:
        """Return a kernel's constants, replicated on all devices and shared between kernels."""
        for const in consts:
            if id(const) not in self._consts:
                self._consts[id(const)] = const, self._devices.put(const, is_row=False)
        return [self._consts[id(const)][1] for const in consts]


class _KernelGraph:
    """Calls in topological order, with the source of each input.

    `externals` lists the external inputs, each with its dtype.
    """

    def __init__(self, wanted: Sequence[VectorizedCall], addends: Sequence[StackedValue]) -> None:
        self.calls: list[VectorizedCall] = []
        self.externals: list[tuple[Leaf, DType]] = []
        self._call_indices: dict[int, int] = {}
        self._external_indices: dict[int, int] = {}
        for call in wanted:
            self._add(call)
        self._sources = [
            tuple(self._leaf_source(leaf, dtype) for leaf, dtype in zip(call.inputs, call.traced.dtypes, strict=True))
            for call in self.calls
        ]
        self._addends = tuple(self._leaf_source(leaf, leaf.dtype) for leaf in addends)
        self._sum_dtypes = tuple(trees.sum_dtype(leaf.dtype) for leaf in addends)

    def _add(self, call: VectorizedCall) -> None:
        """Add a call after all its dependencies."""
        if id(call) not in self._call_indices:
            for before in _pending_calls(call.inputs):
                self._add(before)
            self._call_indices[id(call)] = len(self.calls)
            self.calls.append(call)

    def _leaf_source(self, leaf: Leaf, dtype: DType) -> LeafSource:
        if type(leaf) is StackedValue and leaf.call is not None:
            return LeafSource(self._call_indices[id(leaf.call)], leaf.leaf)
        place = self._external_indices.get(id(leaf))
        if place is None or self.externals[place][1] != dtype:
            place = len(self.externals)
            self._external_indices[id(leaf)] = place
            self.externals.append((leaf, dtype))
        return LeafSource(-1, place)

    def plan(self) -> RowPlan:
        """Return the plan of the computation, with `outputs` still empty."""
        inputs = tuple(_input_kind(leaf) for leaf, _ in self.externals)
        calls = tuple(call.traced for call in self.calls)
        sources = tuple(self._sources)
        return RowPlan(calls, sources, inputs, outputs=(), addends=self._addends, dtypes=self._sum_dtypes)

    def live_results(self, must_have: Sequence[VectorizedCall]) -> _LiveResults:
        """Return the results that are still referenced."""
        return tuple(
            (LeafSource(place, leaf), call in must_have)
            for place, call in enumerate(self.calls)
            for leaf in range(len(call.results))
            if call.pending_result(leaf) is not None
        )


def _pending_calls(leaves: Sequence[Leaf]) -> list[VectorizedCall]:
    """Return the pending calls that `leaves` depend on."""
    return list(dict.fromkeys(leaf.call for leaf in leaves if type(leaf) is StackedValue and leaf.call is not None))


def _first_rank_item(leaf: Leaf) -> Leaf:
    """Return the first rank's item of a per-rank leaf, or any other leaf unchanged."""
    if type(leaf) is Each:
        raise EngineNotApplicable("a list of all ranks in a kernel that is no sum of them")
    if type(leaf) is PerRank:
        return leaf.items[0]
    return leaf


def _input_kind(leaf: Leaf) -> InputKind:
    if type(leaf) in (StackedValue, PerRank):
        return "row"
    if hasattr(leaf, "dtype") and not isinstance(leaf, np.generic):
        return "shared"
    return "number"


def _input_tensor(leaf: Leaf, dtype: DType) -> Leaf:
    """Return a leaf's handle or array; per-rank data is stacked along the first axis."""
    if isinstance(leaf, Value):
        return leaf.stack if type(leaf) is StackedValue else leaf
    if type(leaf) is PerRank:
        return np.asarray(leaf.items, dtype)
    return np.asarray(leaf, dtype)
