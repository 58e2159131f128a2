"""host_arrays: memory that jax takes as it is, and numpy arithmetic with the bits of jax."""

from __future__ import annotations

import itertools

import jax.numpy as jnp
import numpy as np
import pytest

from psgdsim.base.xla import host_arrays
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.base import ADD, CUT, FROM_VECTORS, JOIN, SPLIT, VECTORS


@pytest.mark.parametrize("nbytes", [1, 200, 2**20])
def test_memory_is_aligned(nbytes):
    memory = host_arrays.empty(nbytes)
    assert (memory.size, memory.ctypes.data % host_arrays.ALIGNMENT) == (nbytes, 0)


def test_aligned_array_is_not_copied():
    array = host_arrays.empty(64).view(np.float32)
    assert host_arrays.ensure_aligned(array) is array
    array[:] = range(16)
    copy = host_arrays.ensure_aligned(array[1:])
    assert copy.ctypes.data % host_arrays.ALIGNMENT == 0
    assert copy.tolist() == array[1:].tolist()


def floats(rng, exponent):
    """Return a few numbers of both signs with this exponent field; 0 is that of zero and the subnormal numbers."""
    fractions = rng.choice([0, 1, 2**22, 2**23 - 1, *rng.integers(0, 2**23, 4)], 4)
    return (rng.integers(0, 2, 4) << 31 | exponent << 23 | fractions).astype(np.uint32).view(np.float32)


def test_a_sum_has_the_bits_of_jax_or_is_left_to_it():
    rng, add, outcomes = np.random.default_rng(0), lazy_jit(jnp.add), set()
    for first, second, _ in itertools.product([*range(32), 127, 254], [0, 1, 26, 27], range(20)):
        one, other = floats(rng, first), floats(rng, second)
        found = host_arrays.try_add(one, other)
        outcomes.add(found is NotImplemented)
        assert found is NotImplemented or found.tobytes() == np.asarray(add(one, other)).tobytes()
    assert outcomes == {False, True}


def test_a_product_has_the_bits_of_jax_or_is_left_to_it():
    rng, multiply, outcomes = np.random.default_rng(0), lazy_jit(jnp.multiply), set()
    factors = [0.0, 1e-40, 2.0**-100, 1e-9, -0.3, 1.0, 2.0**20, 1e30]
    for exponent, factor, _ in itertools.product([*range(32), 127, 254], factors, range(10)):
        one = floats(rng, exponent)
        found = host_arrays.try_scale([one], factor)
        outcomes.add(found is NotImplemented)
        assert found is NotImplemented or found[0].tobytes() == np.asarray(multiply(one, np.float32(factor))).tobytes()
    assert outcomes == {False, True}


def test_zeros_are_added_on_the_host_and_one_subnormal_number_anywhere_is_not():
    values = np.zeros((3, 100_000), np.float32)
    values[0] = 1.5
    assert np.array_equal(host_arrays.try_add(values, values), 2 * values)
    values[-1, -1] = 1e-40
    assert host_arrays.try_add(values, values) is NotImplemented


def test_arrays_side_by_side_are_joined_without_a_copy():
    arrays = host_arrays.allocate_adjacent([np.empty((1000, 300), np.float32), np.empty(5, np.float32)])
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
