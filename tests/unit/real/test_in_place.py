"""real.in_place: a vector that is given up is summed in its own memory, with jax's bits, and no other one is."""

from __future__ import annotations

import gc

import jax
import numpy as np
import pytest

from psgdsim.base.arrays import trees
from psgdsim.base.xla import host_arrays
from psgdsim.base.xla.buffer_pool import BUFFER_POOL, BufferPool
from psgdsim.core.collectives import ADD, CUT, FROM_VECTORS, JOIN, TO_SUM, VECTORS
from psgdsim.real.in_place import run_on_host


def compute(kernel, *arguments):
    result = run_on_host(kernel, arguments)
    return kernel.function(*arguments) if result is NotImplemented else result


def ring_of_two(first, tree, other):
    """Return the sum as one rank of a ring finds it, and its vector."""
    [vector] = compute(first, tree)
    whole = np.asarray(ADD.function(vector, other))
    own, _ = compute(CUT, vector, 2)
    parts = [compute(ADD, own, other[: len(own)]), whole[len(own) :]]
    return compute(FROM_VECTORS, [compute(JOIN, parts)], tree), vector


@pytest.fixture(params=[True, False], ids=["in blocks", "on the heap"])
def has_blocks(request, monkeypatch):
    monkeypatch.setattr(BUFFER_POOL, "is_enabled", request.param)
    monkeypatch.setattr(host_arrays, "MIN_NBYTES", 1)
    return request.param


def test_the_sum_has_the_bits_of_jax_and_the_memory_of_the_vector(has_blocks):
    draw = np.random.default_rng(0).normal
    tree = {"bias": draw(size=10).astype(np.float32), "weight": draw(size=(400, 500)).astype(np.float32)}
    other = draw(size=200_010).astype(np.float32)
    tree["bias"][0] = other[0] = 1e-40  # jax takes these for zeros
    expected = FROM_VECTORS.function([ADD.function(VECTORS.function(tree)[0], other)], tree)
    total, vector = ring_of_two(TO_SUM, tree, other)
    assert trees.digest(total) == trees.digest(expected)
    assert np.shares_memory(total["bias"], vector)
    assert not any(leaf.ctypes.data % host_arrays.ALIGNMENT for leaf in jax.tree.leaves(total))
    assert np.shares_memory(total["weight"], vector) or not has_blocks


def test_other_vectors_and_a_finished_sum_are_not_overwritten():
    ones = np.ones(32, np.float32)
    _, vector = ring_of_two(VECTORS, [ones], ones)
    assert vector.tolist() == [1] * 32
    [total], _ = ring_of_two(TO_SUM, [ones], ones)
    ring_of_two(VECTORS, [total], ones)
    assert (total.tolist(), ones.tolist()) == ([2] * 32, [1] * 32)


def test_a_block_is_reused_once_it_is_free_and_released_after_an_idle_step():
    gc.collect()  # if `allocate` finalized the garbage of other tests, their tracebacks could keep its frame alive
    blocks = BufferPool()
    first = blocks.allocate(1000)
    first[:] = 7
    second = blocks.allocate(1000)
    assert not np.shares_memory(first, second)
    del first
    blocks.release_idle()
    assert blocks.allocate(900)[0] == 7
    blocks.release_idle()
    blocks.release_idle()
    assert blocks.allocate(900)[0] == 0
