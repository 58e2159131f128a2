"""Sum a vector in place, with the same bits, if the program no longer needs the vector.

A program donates the vectors returned by `TO_SUM`. The kernels of a collective may therefore overwrite the vectors
until `FROM_VECTORS` takes the sums. That saves a rank the memory and time for up to three copies of the model.
"""

from __future__ import annotations

import ctypes
import itertools
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla import host_arrays
from psgdsim.base.xla.host_arrays import ALIGNMENT
from psgdsim.core.collectives.base import ADD, FROM_VECTORS, JOIN, TO_SUM
from psgdsim.core.node import Kernel

_DONATED_BUFFERS: Final = weakref.WeakValueDictionary[int, Any]()
"""The buffers of the donated vectors, by id; each buffer holds one vector."""


def run_on_host(kernel: Kernel, arguments: Sequence[PyTree]) -> PyTree:
    """Run a kernel's host version, in place if possible; the result may be `NotImplemented`."""
    assert kernel.on_host is not None
    in_place = _IN_PLACE_KERNELS.get(id(kernel))
    result = NotImplemented if in_place is None else in_place(*arguments)
    return kernel.on_host(*arguments) if result is NotImplemented else result


def is_donated(array: Array) -> bool:
    """Return whether an array is a donated vector, or a slice of one."""
    return type(array) is np.ndarray and id(array.base) in _DONATED_BUFFERS and array.flags.writeable


def _to_donated_vectors(tree: PyTree) -> list[Array]:
    vectors = trees.to_vectors(trees.to_host(tree), host_arrays.join)
    if len(vectors) == 1:  # those of several dtypes may share a buffer
        _DONATED_BUFFERS[id(vectors[0].base)] = vectors[0].base
    return vectors


def _add(total: Array, addend: Array) -> Array:
    if not is_donated(total):
        return NotImplemented
    return host_arrays.try_add_in_place(total, addend, ADD.function)


def _join(parts: Sequence[Array]) -> Array:
    """Concatenate in place: copy the other parts around the parts that lie in a donated vector."""
    inside = [i for i, part in enumerate(parts) if is_donated(part) and part.size]
    if not inside:
        return NotImplemented
    buffer = parts[inside[0]].base
    offsets = list(itertools.accumulate((part.nbytes for part in parts), initial=0))
    start = _byte_offset(parts[inside[0]], buffer) - offsets[inside[0]]
    are_in_place = all(parts[i].base is buffer and _byte_offset(parts[i], buffer) == start + offsets[i] for i in inside)
    if not (are_in_place and 0 <= start <= len(buffer) - offsets[-1]):
        return NotImplemented
    for i, part in enumerate(parts):
        if i not in inside:
            buffer[start + offsets[i] : start + offsets[i + 1]].view(part.dtype)[...] = part
    return buffer[start : start + offsets[-1]].view(parts[0].dtype)


def _from_vectors(totals: Sequence[Array], like: PyTree) -> PyTree:
    """Return the sums to the program, with each array moved up to an address that jax uses without copying."""
    if len(totals) != 1 or not is_donated(totals[0]):
        return NotImplemented
    [total] = totals
    buffer = _DONATED_BUFFERS.pop(id(total.base))
    leaves, structure = jax.tree.flatten(trees.from_vectors(totals, like))
    sizes = (-(-leaf.nbytes // ALIGNMENT) * ALIGNMENT for leaf in leaves)
    *starts, end = itertools.accumulate(sizes, initial=_byte_offset(total, buffer))
    if end > len(buffer):
        return NotImplemented
    pairs = list(zip(starts, leaves, strict=True))
    for start, leaf in reversed(pairs):  # numpy would make a temporary copy, because the ranges overlap
        ctypes.memmove(buffer.ctypes.data + start, leaf.ctypes.data, leaf.nbytes)
    moved = [buffer[start : start + leaf.nbytes].view(leaf.dtype).reshape(leaf.shape) for start, leaf in pairs]
    return jax.tree.unflatten(structure, moved)


def _byte_offset(array: Any, buffer: Any) -> int:
    return int(array.ctypes.data - buffer.ctypes.data)


_IN_PLACE_KERNELS: Final[dict[int, Callable[..., Any]]] = {
    id(TO_SUM): _to_donated_vectors,
    id(ADD): _add,
    id(JOIN): _join,
    id(FROM_VECTORS): _from_vectors,
}
