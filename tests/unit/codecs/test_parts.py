"""Updates in parts: cutting and joining, and the states of a second encoding."""

from __future__ import annotations

from dataclasses import replace

import jax
import numpy as np
import pytest

from psgdsim import codecs
from psgdsim.base.errors import CodecError
from psgdsim.codecs.base import without_momentum
from psgdsim.codecs.parts import UpdateSplitter, in_parts, splitter_for, stacked

UPDATE = {
    "empty": np.zeros((0, 3), np.float32),
    "half": np.arange(1, 4, dtype=np.float16),
    "matrix": np.arange(1, 15, dtype=np.float32).reshape(2, 7),
    "scalar": np.float32(5),
}


@pytest.mark.parametrize("is_by_array", [False, True])
@pytest.mark.parametrize("num", [1, 3, 20])
def test_joining_undoes_cutting(num, is_by_array):
    parts = UpdateSplitter(num, is_by_array)
    joined = jax.jit(lambda update: parts.join(parts.cut(update), update))(UPDATE)
    jax.tree.map(lambda got, given: np.testing.assert_array_equal(got, given, strict=True), joined, UPDATE)


def test_a_codec_of_columns_gets_each_array_cut_along_its_longest_axis():
    cut = jax.jit(splitter_for(codecs.one_bit(), 3).cut)(UPDATE)
    assert cut["matrix"].tolist() == [[[1, 2, 3], [8, 9, 10]], [[4, 5, 0], [11, 12, 0]], [[6, 7, 0], [13, 14, 0]]]


def test_each_part_has_its_own_random_numbers():
    codec, update = (
        in_parts(codecs.qsgd(levels=1), UpdateSplitter(2)),
        np.tile(np.linspace(0, 1, 64, dtype=np.float32), 2),
    )
    codes = jax.jit(codec.encode)(update, codec.init(update), jax.random.key(0))[0]["codes"]
    assert codes[0].tolist() != codes[1].tolist()


def test_a_packed_message_with_too_few_parts_is_refused():
    with pytest.raises(CodecError, match="expected a list of 3, one per part"):
        stacked(codecs.top_k(index_coding="auto")).unpack([{}], np.zeros((3, 5), np.float32))


@pytest.mark.parametrize(
    ("codec", "plain"),
    [
        (codecs.dgc(ratio=0.25, clip=0.1), codecs.error_feedback(codecs.top_k(ratio=0.25))),
        (codecs.fetch_sgd(3, 8, 0.25), codecs.fetch_sgd(3, 8, 0.25, momentum=0)),
    ],
)
def test_without_its_momentum_a_codec_keeps_only_its_error_feedback(codec, plain):
    def decoded(codec, state):
        def step(states, update):
            payload, encoder = codec.encode(update, states[0], jax.random.key(0))
            update, decoder = codec.decode(payload, states[1], update)
            return (encoder, decoder), update

        return jax.lax.scan(step, (state, state), updates)[1]

    updates = np.random.default_rng(0).normal(size=(4, 8)).astype(np.float32)
    got = decoded(codec, without_momentum(codec.init(updates[0])))
    np.testing.assert_array_equal(got, decoded(plain, plain.init(updates[0])))


def test_has_momentum_needs_a_field():
    with pytest.raises(CodecError, match="expected a field of the NamedTuple tuple; got 'velocity'"):
        codecs.has_momentum("velocity")(tuple)


def test_parts_of_a_codec_on_the_host_are_packed_one_by_one():
    class Halving:
        def encode(self, update):
            return update / 2

        def decode(self, payload, like):
            return payload * 2

    packing = {"pack": lambda payload, like: (len(like), payload), "unpack": lambda packed, _: packed[1]}
    codec, parts = stacked(replace(codecs.on_host(Halving), **packing)), np.ones((3, 5), np.float32)
    packed = codec.pack(["a", "b", "c"], parts)
    assert packed == [(5, "a"), (5, "b"), (5, "c")]
    assert codec.unpack(packed, parts) == ["a", "b", "c"]
