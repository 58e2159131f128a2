"""host_arrays and rounding: memory that jax takes as it is, and numpy arithmetic with the bits of jax."""

from __future__ import annotations

import platform

import jax.numpy as jnp
import numpy as np
import pytest

from psgdsim.base.xla import host_arrays, rounding
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.base import ADD, CUT, FROM_VECTORS, JOIN, SPLIT, VECTORS


@pytest.mark.parametrize("nbytes", [1, 200, 2**20])
def test_memory_is_aligned(nbytes):
    memory = host_arrays.empty(nbytes)
    assert (memory.size, memory.ctypes.data % host_arrays.ALIGNMENT) == (nbytes, 0)


def test_an_array_that_lies_right_is_not_copied():
    array = host_arrays.empty(64).view(np.float32)
    assert host_arrays.aligned(array) is array
    array[:] = range(16)
    copy = host_arrays.aligned(array[1:])
    assert copy.ctypes.data % host_arrays.ALIGNMENT == 0
    assert copy.tolist() == array[1:].tolist()


@pytest.mark.parametrize(("function", "other"), [("add", -1.4e-38), ("multiply", 0.5)])
def test_the_smallest_numbers_come_out_as_jax_has_them(function, other):
    one = np.full(100, 1.5e-38, np.float32)
    other = np.full(100, other, np.float32)
    if rounding.is_like_jax():
        expected = lazy_jit(getattr(jnp, function))(one, other)
        assert np.array_equal(host_arrays.computed(getattr(np, function), one, other), expected)
    assert getattr(np, function)(one, other)[0] > 0  # as before


def test_the_flags_are_set_where_their_offset_is_known_and_restored_after_an_error():
    is_known = platform.system() == "Linux" and platform.machine() in ("x86_64", "aarch64")
    assert rounding.is_like_jax() == is_known
    tiny = np.full(64, 1.5e-38, np.float32)
    with pytest.raises(ValueError, match="broadcast"):
        host_arrays.computed(np.add, tiny, tiny[:3])
    assert (tiny * 0.5).all()


def test_jax_adds_on_other_platforms(monkeypatch):
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")
    monkeypatch.setattr(rounding, "_control", rounding._control.__wrapped__)
    monkeypatch.setattr(rounding, "is_like_jax", rounding.is_like_jax.__wrapped__)
    assert ADD.on_host(np.ones(3, np.float32), np.ones(3, np.float32)) is NotImplemented


def test_arrays_side_by_side_are_joined_without_a_copy():
    arrays = host_arrays.side_by_side([np.empty((1000, 300), np.float32), np.empty(5, np.float32)])
    for i, array in enumerate(arrays):
        array[...] = i
    vector = host_arrays.join([array.reshape(-1) for array in arrays])
    assert (vector.size, vector.sum(), vector.ctypes.data) == (300_005, 5, arrays[0].ctypes.data)
    swapped = host_arrays.join([array.reshape(-1) for array in reversed(arrays)])
    assert (swapped.size, swapped[:6].tolist()) == (300_005, [1, 1, 1, 1, 1, 0])


@pytest.mark.parametrize(
    ("kernel", "arguments"),
    [
        (ADD, (np.ones(3, np.float32), np.arange(3, dtype=np.float32))),
        (CUT, (np.arange(7, dtype=np.float32), 3)),
        (SPLIT, (np.arange(7, dtype=np.int32), 3)),
        (JOIN, ([np.arange(2), np.arange(3)],)),
        (VECTORS, ({"a": np.ones((2, 3), np.float32), "b": np.arange(2), "c": np.zeros((), np.float32)},)),
        (FROM_VECTORS, ([np.arange(3.0), np.arange(2)], {"a": np.ones((1, 3)), "b": np.arange(2)})),
    ],
    ids=lambda value: getattr(value, "name", ""),
)
def test_kernels_do_on_the_host_what_jax_does(kernel, arguments):
    import jax

    assert kernel.on_host is not None
    found, expected = kernel.on_host(*arguments), kernel.function(*arguments)
    assert jax.tree.structure(found) == jax.tree.structure(expected)
    for leaf, other in zip(jax.tree.leaves(found), jax.tree.leaves(expected), strict=True):
        assert np.array_equal(np.asarray(leaf), np.asarray(other))
