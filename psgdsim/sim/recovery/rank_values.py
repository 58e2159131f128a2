"""A rank's values in a run that is checkpointed: each call has a number, under which its live results are saved."""

from __future__ import annotations

import math
import zlib
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any, Final
from weakref import WeakValueDictionary

import numpy as np

from psgdsim.base.errors import ResumeMismatchError
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.lazy import jax
from psgdsim.base.per_rank import Each, PerRank
from psgdsim.base.state.containers import with_types_of
from psgdsim.base.state.serialiser import filled, outline
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.recovery.decisions import DecisionLog
from psgdsim.sim.values import Value, Values, numbers
from psgdsim.sim.values.rows import Rows
from psgdsim.sim.values.shapes import Blank, Shapes
from psgdsim.sim.values.vectorized import VectorizedValues

FEW_NBYTES: Final = 1024
MAX_LARGE_READS: Final = 4
"""A rank's checkpoints keep this many reads of more than `FEW_NBYTES` bytes, such as those of the initial model."""

Place = tuple[int, int]
"""The index of a call, and the index of a leaf in its result."""


class RankValues:
    """One rank's value backend in a run that is checkpointed, or resumed from the result of `state`.

    Attributes:
        has_caught_up: whether the rank has made all calls that were saved.
        obstacle: why its calls cannot be replayed without their values; empty if they can.
    """

    def __init__(
        self,
        values: Values,
        shapes: Shapes,
        saved: Mapping[str, Any] | None,
        changed: set[RankValues],
        file: RowFile | None,
    ) -> None:
        self._values = values
        self._shapes = shapes
        self._changed = changed  # shared: the ranks with calls since their last `hold`
        self._in_use: WeakValueDictionary[Place, Value] = WeakValueDictionary()
        self._held: dict[Place, Value] = {}
        self._scalars: dict[Place, Array] = {}  # the contents of the scalars in use
        self._num_calls = 0
        self._course = 0  # a checksum of the calls
        self._decisions = DecisionLog(file, saved)
        self._num_known = 0
        self._known_course = None
        self._known: dict[Place, Array] = {}
        if saved is not None:
            self._num_known = saved["num_calls"]
            self._known_course = saved["course"]
            self._known = _tensors(saved)
        self.has_caught_up = not self._num_known
        self.obstacle = ""
        self._num_large_reads = 0

    def call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a kernel."""
        place = self._num_calls
        self._num_calls += 1
        self._changed.add(self)
        if kernel.is_pure is False and not self.obstacle:
            self.obstacle = f"the kernel {kernel.name!r} is neither wrapped in jax.jit nor declared with is_pure=True"
        is_known = place < self._num_known
        result = self._recall(kernel, arguments) if is_known else self._compute(kernel, arguments)
        leaves = jax.tree.leaves(result)
        self._course = zlib.crc32(f"{kernel.kind} {len(leaves)}".encode(), self._course)
        if self._num_calls == self._num_known:
            self.has_caught_up = self._course == self._known_course
            if not self.has_caught_up:
                raise ResumeMismatchError
        for i, leaf in enumerate(leaves):
            if isinstance(leaf, Value):
                self._in_use[place, i] = leaf
                if is_known:
                    self._give(leaf, (place, i))
        return result

    def _give(self, value: Value, place: Place) -> None:
        """Supply the saved contents of a replayed value."""
        if isinstance(value, Blank):
            value.give(self._known.get(place))

    def _compute(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        result = self._values.call(kernel, arguments)
        if not self.obstacle and self._shapes.of(kernel, arguments) is None:
            self._decisions.add_recurring(_noted(result, lambda _: None))
        return result

    def _recall(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return blank values for a call that the run has made before it was saved."""
        if self._shapes.of(kernel, arguments) is not None:
            return self._shapes.call(kernel, arguments)
        noted = self._decisions.recall()
        if noted is None:
            raise ResumeMismatchError
        found = _read(noted, lambda dtype, _, shape: Blank(shape, dtype))
        state = arguments[1] if kernel.kind == "codec" else None  # the one part of a result with named tuples in it
        like: PyTree = (None, state)
        if kernel.judge is not None:
            like = (like, None)
        return with_types_of(found, like)

    def read(self, value: Any) -> Any:
        """Return the contents of a value."""
        if _is_large(value):
            self._num_large_reads += 1
        if self._num_large_reads > MAX_LARGE_READS and not self.obstacle:
            self.obstacle = "the strategy reads whole arrays, which a simulation's checkpoints do not keep"
        noted = self._decisions.recall()
        if noted is not None:
            return _read(noted, lambda dtype, data, shape: np.frombuffer(bytes.fromhex(data), dtype).reshape(shape))
        found = numbers(value)
        if not self.obstacle:
            self._decisions.add(_noted(found, lambda leaf: leaf.tobytes().hex()))
        return found

    def hold(self) -> None:
        """Keep the values that are in use now until the run ends."""
        self._held.update(self._in_use.items())

    def state(self) -> dict[str, Any]:
        """Return the state needed to resume."""
        tensors: dict[Place, Array] = {}
        scalars: dict[str, list[Any]] = defaultdict(list)  # each row of steps.csv keeps some, so they form columns
        in_use = dict(self._in_use)
        self._scalars = {place: number for place, number in self._scalars.items() if place in in_use}
        for place, value in in_use.items():
            if isinstance(value, Blank) and not value.is_ready:
                continue  # it was unreferenced at the previous checkpoint
            if type(value) is Rows and (value.is_blank or value.call is not None):
                continue  # likewise, or it is deferred
            if value.shape == () and type(value) is not Rows:
                if place not in self._scalars:
                    self._scalars[place] = value.numbers
                scalars[str(value.dtype)].append((*place, self._scalars[place]))
            else:
                tensors[place] = value.array
        columns = {dtype: [np.array(column) for column in zip(*rows, strict=True)] for dtype, rows in scalars.items()}
        return {
            "num_calls": self._num_calls,
            "course": self._course,
            **self._decisions.state(),
            "tensors": tensors,
            "scalars": columns,
        }


class VectorizedRankValues(RankValues):
    """The value backend of all ranks in a checkpointed run of the vectorized engine.

    Saving computes nothing, or rounding would depend on when a run is saved. A deferred call keeps its inputs alive,
    so these are saved, and the resumed run defers the call again.
    """

    _values: VectorizedValues

    def __init__(
        self,
        values: VectorizedValues,
        shapes: Shapes,
        saved: Mapping[str, Any] | None,
        changed: set[RankValues],
        file: RowFile | None,
    ) -> None:
        super().__init__(values, shapes, saved, changed, file)
        self._deferred = set() if saved is None else {tuple(place) for place in saved["deferred"]}

    def _compute(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        if _is_per_rank(arguments):
            return self._values.call(kernel, arguments)
        return super()._compute(kernel, arguments)

    def _recall(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        if _is_per_rank(arguments):
            return self._values.recall(kernel, arguments)
        return super()._recall(kernel, arguments)

    def _give(self, value: Value, place: Place) -> None:
        if type(value) is Rows and place not in self._deferred:
            known = self._known.get(place)
            value.settle(None if known is None else jax.device_put(known))
        super()._give(value, place)

    def state(self) -> dict[str, Any]:
        """Return the state needed to resume."""
        deferred = [place for place, value in self._in_use.items() if type(value) is Rows and value.call is not None]
        return {**super().state(), "deferred": deferred}


def _is_large(value: PyTree) -> bool:
    """Return whether a value has arrays with many numbers; scalars and flags are what programs branch on."""
    arrays = [leaf for leaf in jax.tree.leaves(value) if getattr(leaf, "shape", ()) and leaf.dtype != bool]
    return sum(math.prod(leaf.shape) * leaf.dtype.itemsize for leaf in arrays) > FEW_NBYTES


def _is_per_rank(arguments: tuple[Any, ...]) -> bool:
    return any(type(leaf) in (Rows, PerRank, Each) for leaf in jax.tree.leaves(arguments))


def _tensors(saved: Mapping[str, Any]) -> dict[Place, Any]:
    """Return the saved tensors, keyed by the call that returned them and the leaf of its result."""
    known = dict(saved["tensors"])
    for calls, leaves, values in saved["scalars"].values():
        known |= zip(zip(calls.tolist(), leaves.tolist(), strict=True), values, strict=True)
    return known


def _noted(tree: Any, data: Callable[[Any], Any]) -> Any:
    """Encode a tree as plain data: its structure, and the dtype, data and shape of each array."""
    plain, leaves = outline(tree)
    return [plain, [[str(leaf.dtype), data(leaf), *leaf.shape] for leaf in leaves]]


def _read(noted: Any, leaf: Callable[[Any, Any, tuple[int, ...]], Any]) -> Any:
    """Rebuild a tree from the result of `_noted`."""
    plain, leaves = noted
    return filled(plain, [leaf(np.dtype(dtype), data, tuple(shape)) for dtype, data, *shape in leaves])
