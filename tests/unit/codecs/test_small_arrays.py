"""The codec `unless_larger`: small arrays cross the wire as they are."""

from __future__ import annotations

import jax
import numpy as np
import pytest
from ground_truth.codec_table import ROWS

from psgdsim import codecs
from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError
from psgdsim.codecs.shapes import payload_shapes
from psgdsim.core import wire

UPDATE = [np.float32([0.3]), np.float32([2, -2, 0, 2])]


def test_no_codec_enlarges_a_single_number():
    for row in (row for row in ROWS if row.label == row.name):
        assert wire.tensor_nbytes(payload_shapes(codecs.unless_larger(row.make()), UPDATE[0])) <= 4, row.label


def test_small_arrays_are_not_packed_but_checked():
    codec = codecs.unless_larger(codecs.qsgd(coding="elias"))
    payload, _ = jax.jit(codec.encode)(UPDATE, codec.init(UPDATE), jax.random.key(0))
    small, large = codec.pack(trees.to_host(payload), UPDATE)
    assert small == UPDATE[0]
    assert wire.tensor_nbytes(large) < UPDATE[1].nbytes
    with pytest.raises(CodecError, match=r"truncated or damaged: expected shape \[1\]"):
        codec.unpack([small[:0], large], UPDATE)


def test_small_arrays_ride_in_the_round_that_sums():
    codec = codecs.unless_larger(codecs.terngrad(clip=None))

    def of_two_equal_ranks(update):
        state, totals = codec.init(update), ()
        for start, factor in zip(codec.reduction.rounds, (1, 2), strict=True):  # the largest, then the sum
            payload = start(update, state, totals, jax.random.key(0))
            totals += (jax.tree.map(lambda leaf, factor=factor: factor * leaf, payload),)
        return codec.reduction.finish(update, state, totals, 2)[0]

    np.testing.assert_array_equal(np.concatenate(jax.jit(of_two_equal_ranks)(UPDATE)), 2 * np.concatenate(UPDATE))
