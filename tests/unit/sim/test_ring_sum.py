"""The sum of a ring all-reduce as one kernel."""

from __future__ import annotations

import functools
import itertools

import jax
import numpy as np
import pytest

from psgdsim.core.collectives.base import chunk_offsets
from psgdsim.sim.collectives.results import RING_SUM


@pytest.mark.parametrize(("num", "length"), [(5, 3), (7, 101)])
def test_each_chunk_is_summed_from_its_own_rank_on(num, length):
    vectors = np.random.default_rng(0).normal(size=(num, length)).astype(np.float32)
    chunks = itertools.pairwise(chunk_offsets(length, num))
    parts = [functools.reduce(np.add, np.roll(vectors[:, a:b], -i, axis=0)) for i, (a, b) in enumerate(chunks)]
    assert np.asarray(RING_SUM.function(list(vectors))).tolist() == np.concatenate(parts).tolist()


@pytest.mark.parametrize("length", [124 * 10**6, 7 * 10**9])
def test_the_shape_of_a_large_sum_takes_no_memory(length):
    traced = jax.make_jaxpr(RING_SUM.function)([jax.ShapeDtypeStruct((length,), "bfloat16")] * 4)
    assert [aval.shape for aval in traced.out_avals] == [(length,)]
    assert sum(each.size for each in traced.consts) < 100
