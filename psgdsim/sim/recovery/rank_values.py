"""A rank's values in a checkpointed run: calls are numbered, and live results are saved by call number."""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping
from typing import Any, Final
from weakref import ref

import numpy as np

from psgdsim.base.arrays.per_rank import Each, PerRank
from psgdsim.base.arrays.trees import array_nbytes
from psgdsim.base.errors import ResumeMismatchError
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.lazy import jax
from psgdsim.base.state.containers import with_types_of
from psgdsim.base.state.serialiser import from_outline, to_outline
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.recovery.decisions import DecisionLog
from psgdsim.sim.values import Computed, Value, ValueBackend, to_numpy
from psgdsim.sim.values.handles import Leaf, SharedValue
from psgdsim.sim.values.rows import CollectiveKernel, StackedValue
from psgdsim.sim.values.shapes import BlankValue, ShapeBackend, blank_result
from psgdsim.sim.values.vectorized import VectorizedBackend

LARGE_READ_NBYTES: Final = 1024
MAX_LARGE_READS: Final = 4
"""A rank's checkpoints keep this many reads of more than `LARGE_READ_NBYTES` bytes, such as the initial model's."""

ResultKey = tuple[int, int]
"""The index of a call, and the index of a leaf in the call's result."""

MIN_RESULTS_TO_PURGE: Final = 1024
"""The references to results are purged of the dead ones when there are this many more than twice the living."""


class SavedTensors:
    """The handles of a checkpoint's tensors; ranks that have shared a tensor share it again.

    A backend computes a call only once if the ranks pass the same tensors, as when each decodes all payloads.
    """

    def __init__(self) -> None:
        self._restored: dict[Hashable, Value] = {}

    def restore(self, array: Array) -> Value:
        """Return a new handle of a saved tensor; scalars are saved for each rank, and so are known by their bits."""
        key = (array.dtype, array.tobytes()) if array.shape == () else id(array)
        return SharedValue(self._restored.setdefault(key, Computed(array)))


class ResumableBackend:
    """One rank's value backend in a run that is checkpointed, or resumed from the result of `state`.

    Attributes:
        has_caught_up: whether the rank has made all calls that were saved.
        no_replay_reason: why the rank's calls cannot be replayed without values; empty if a replay is possible.
    """

    def __init__(
        self,
        values: ValueBackend,
        shapes: ShapeBackend,
        saved: Mapping[str, Any] | None,
        changed: set[ResumableBackend],
        restored: SavedTensors,
        file: RowFile | None,
    ) -> None:
        self._restored = restored
        self._values = values
        self._shapes = shapes
        self._changed = changed  # shared: the ranks with calls since their last `pin_live_values`
        self._results: dict[ResultKey, ref[Value]] = {}  # a `WeakValueDictionary` costs more than the rest of a call
        self._purge_at = MIN_RESULTS_TO_PURGE
        self._pinned: dict[ResultKey, Value] = {}
        self._scalars: dict[ResultKey, Array] = {}  # the contents of the scalars in use
        self._num_calls = 0
        self._checksum = 0  # a checksum of the calls
        self._decisions = DecisionLog(file, saved)
        self._num_saved_calls = 0
        self._saved_checksum = None
        self._saved_tensors: dict[ResultKey, Array] = {}
        self._deferred = {tuple(key) for key in (saved or {}).get("deferred", ())}  # only vectorized ranks defer
        if saved is not None:
            self._num_saved_calls = saved["num_calls"]
            self._saved_checksum = saved["course"]
            self._saved_tensors = _load_tensors(saved)
        self.has_caught_up = not self._num_saved_calls
        self.no_replay_reason = ""
        self._num_large_reads = 0

    def call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a kernel."""
        index = self._num_calls
        self._num_calls += 1
        self._changed.add(self)
        if kernel.is_pure is False and not self.no_replay_reason:
            self.no_replay_reason = (
                f"the kernel {kernel.name!r} is neither wrapped in jax.jit nor declared with is_pure=True"
            )
        is_saved = index < self._num_saved_calls
        result = self._replay_call(kernel, arguments) if is_saved else self._compute(kernel, arguments)
        leaves, structure = jax.tree.flatten(result)
        self._checksum = zlib.crc32(f"{kernel.kind} {len(leaves)}".encode(), self._checksum)
        if self._num_calls == self._num_saved_calls:
            self.has_caught_up = self._checksum == self._saved_checksum
            if not self.has_caught_up:
                raise ResumeMismatchError
        if is_saved:
            if kernel.judge is not None and isinstance(leaves[-1], BlankValue):  # its mark must not count again
                self._saved_tensors.pop((index, len(leaves) - 1), None)
            leaves = [self._restore_value(leaf, (index, i)) for i, leaf in enumerate(leaves)]
            result = jax.tree.unflatten(structure, leaves)
        for i, leaf in enumerate(leaves):
            if isinstance(leaf, Value):
                self._results[index, i] = ref(leaf)
        if len(self._results) >= self._purge_at:
            self._values_in_use()
        return result

    def _values_in_use(self) -> dict[ResultKey, Value]:
        """Return the results that are still referenced, and forget the others."""
        in_use = {key: value for key, reference in self._results.items() if (value := reference()) is not None}
        self._results = {key: self._results[key] for key in in_use}
        self._purge_at = 2 * len(in_use) + MIN_RESULTS_TO_PURGE
        return in_use

    def _restore_value(self, value: Leaf, key: ResultKey) -> Leaf:
        """Return a replayed value, with its contents if they were saved."""
        tensor = self._saved_tensors.get(key) if isinstance(value, BlankValue) else None
        return value if tensor is None else self._restored.restore(tensor)

    def _compute(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        result = self._values.call(kernel, arguments)
        if not self.no_replay_reason and self._shapes.cached_trace(kernel, arguments) is None:
            self._decisions.add_recurring(_encode_tree(result, lambda _: None))
        return result

    def _replay_call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return blank values for a call that the run made before the checkpoint."""
        if (traced := self._shapes.cached_trace(kernel, arguments)) is not None:
            return self._shapes.call(kernel, arguments) if kernel.is_mapped else blank_result(traced)
        encoded = self._decisions.replay_next()
        if encoded is None:
            raise ResumeMismatchError
        blanks = _decode_tree(encoded, lambda dtype, _, shape: BlankValue(shape, dtype))
        state = arguments[1] if kernel.kind == "codec" else None  # the one part of a result with named tuples in it
        like: PyTree = (None, state)
        if kernel.judge is not None:
            like = (like, None)
        return with_types_of(blanks, like)

    def read(self, value: Any) -> Any:
        """Return the contents of a value."""
        if _is_large(value):
            self._num_large_reads += 1
        if self._num_large_reads > MAX_LARGE_READS and not self.no_replay_reason:
            self.no_replay_reason = "the strategy reads whole arrays, which a simulation's checkpoints do not keep"
        encoded = self._decisions.replay_next()
        if encoded is not None:
            return _decode_tree(
                encoded, lambda dtype, data, shape: np.frombuffer(bytes.fromhex(data), dtype).reshape(shape)
            )
        contents = to_numpy(value)
        if not self.no_replay_reason:
            self._decisions.add(_encode_tree(contents, lambda leaf: leaf.tobytes().hex()))
        return contents

    def pin_live_values(self) -> None:
        """Keep the values that are in use now until the run ends."""
        self._pinned.update(self._values_in_use())

    def state(self, arrays: dict[Hashable, Array]) -> dict[str, Any]:
        """Return the state needed to resume; `arrays` collects those of all ranks, so that each is saved once."""
        tensors: dict[ResultKey, Array] = {}
        scalars: dict[str, list[Any]] = defaultdict(list)  # each row of steps.csv keeps some, so they form columns
        in_use = self._values_in_use()
        self._scalars = {key: number for key, number in self._scalars.items() if key in in_use}
        for key, value in in_use.items():
            if isinstance(value, BlankValue):
                continue  # it was unreferenced at the previous checkpoint
            if type(value) is StackedValue and (value.is_blank or value.call is not None):
                continue  # likewise, or it is deferred
            if value.shape == () and type(value) is not StackedValue:
                if key not in self._scalars:
                    self._scalars[key] = value.numbers
                scalars[str(value.dtype)].append((*key, self._scalars[key]))
            else:
                if value.identity not in arrays:  # a tape makes a copy for each read
                    arrays[value.identity] = value.array
                tensors[key] = arrays[value.identity]
        columns = {dtype: [np.array(column) for column in zip(*rows, strict=True)] for dtype, rows in scalars.items()}
        return {
            "num_calls": self._num_calls,
            "course": self._checksum,
            **self._decisions.state(),
            "tensors": tensors,
            "scalars": columns,
        }


class VectorizedResumableBackend(ResumableBackend):
    """The value backend of all ranks in a checkpointed run of the vectorized engine.

    Saving computes nothing, or rounding would depend on when a run is saved. A deferred call keeps its inputs alive,
    so the inputs are saved, and the resumed run defers the call again.
    """

    _values: VectorizedBackend

    def _compute(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        if _is_per_rank(kernel, arguments):
            return self._values.call(kernel, arguments)
        return super()._compute(kernel, arguments)

    def _replay_call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        if _is_per_rank(kernel, arguments):
            return self._values.replay_call(kernel, arguments)
        return super()._replay_call(kernel, arguments)

    def _restore_value(self, value: Leaf, key: ResultKey) -> Leaf:
        if type(value) is StackedValue and key not in self._deferred:
            tensor = self._saved_tensors.get(key)
            value.set_stack(None if tensor is None else Computed(jax.device_put(tensor)))
        return super()._restore_value(value, key)

    def state(self, arrays: dict[Hashable, Array]) -> dict[str, Any]:
        """Return the state needed to resume."""
        in_use = self._values_in_use().items()
        deferred = [key for key, value in in_use if type(value) is StackedValue and value.call is not None]
        return {**super().state(arrays), "deferred": deferred}


def _is_large(value: PyTree) -> bool:
    """Return whether a value has large arrays, ignoring the scalars and flags that programs branch on."""
    arrays = [leaf for leaf in jax.tree.leaves(value) if getattr(leaf, "shape", ()) and leaf.dtype != bool]
    return sum(array_nbytes(leaf) for leaf in arrays) > LARGE_READ_NBYTES


def _is_per_rank(kernel: Kernel, arguments: tuple[Any, ...]) -> bool:
    if isinstance(kernel, CollectiveKernel):
        return True
    return any(type(leaf) in (StackedValue, PerRank, Each) for leaf in jax.tree.leaves(arguments))


def _load_tensors(saved: Mapping[str, Any]) -> dict[ResultKey, Any]:
    """Return the saved tensors, keyed by call index and by leaf index in the call's result."""
    tensors = dict(saved["tensors"])
    for calls, leaves, values in saved["scalars"].values():
        tensors |= zip(zip(calls.tolist(), leaves.tolist(), strict=True), values, strict=True)
    return tensors


def _encode_tree(tree: Any, data: Callable[[Any], Any]) -> Any:
    """Encode a tree as plain data: the structure, and the dtype, data and shape of each array."""
    plain, leaves = to_outline(tree)
    return [plain, [[str(leaf.dtype), data(leaf), *leaf.shape] for leaf in leaves]]


def _decode_tree(encoded: Any, leaf: Callable[[Any, Any, tuple[int, ...]], Any]) -> Any:
    """Rebuild a tree from the result of `_encode_tree`."""
    plain, leaves = encoded
    return from_outline(plain, [leaf(np.dtype(dtype), data, tuple(shape)) for dtype, data, *shape in leaves])
