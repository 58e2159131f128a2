"""Codecs on the host, against the same objects used directly."""

from __future__ import annotations

import itertools
import random
from collections import Counter, defaultdict, deque, namedtuple
from dataclasses import replace
from types import SimpleNamespace

import jax
import numpy as np
import pytest
from own_parts.host_codecs import Sparse

from psgdsim import codecs
from psgdsim.cli.codecs.bench import measure_all
from psgdsim.codecs import Codec, flat, leafwise, on_host
from psgdsim.codecs.shapes import check_functions
from psgdsim.core import codec_times
from psgdsim.core.codec_kernels import CodecKernels
from psgdsim.errors import CodecError
from psgdsim.testing import check_codec

UPDATE = np.linspace(-1, 2, 12, dtype=np.float32)
Pair = namedtuple("Pair", "first second")


class Plain:
    def encode(self, update):
        return update

    def decode(self, payload, like):
        return payload


class Hoarder(Plain):
    """Has state of every kind, all of which shows in its payloads."""

    def __init__(self):
        self.rng, self.legacy, self.python = np.random.default_rng(1), np.random.RandomState(2), random.Random(3)
        self.recent, self.sums, self.counts = deque(maxlen=2), defaultdict(float), Counter()
        self.memory = SimpleNamespace(total=np.zeros(12), owner=self)
        self.alias, self.pair = self.memory.total, Pair(0, 2**70)
        self.scaled, self.method = lambda x: x * len(self.recent), self.decode

    def encode(self, update):
        self.recent.append(update)
        self.sums[len(self.recent), "key"] += self.rng.random() + self.legacy.randn() + self.python.gauss(0, 1)
        self.counts[update.dtype] += 1
        self.alias += update
        self.pair, self.seen = Pair(self.pair.second % 7, np.float64(0.1)), {*getattr(self, "seen", ()), len(self.sums)}
        numbers = [sum(self.sums.values()), self.counts.total(), self.pair.first, sum(self.seen)]
        return self.method(self.scaled(sum(self.recent)), None), self.memory.owner.memory.total, np.array(numbers)


def test_state_of_every_kind_is_that_of_one_living_object():
    codec, own = on_host(Hoarder), Hoarder()
    state = codec.init(UPDATE)
    for step in range(4):
        codec.encode(-UPDATE, state, jax.random.key(0))  # another sender in between
        payload, state = codec.encode(step * UPDATE, state, jax.random.key(step))
        for found, expected in zip(payload, own.encode(step * UPDATE), strict=True):
            np.testing.assert_array_equal(found, expected, strict=True)


def test_global_generators_follow_the_key_and_are_left_alone():
    codec, before = on_host(Sparse), (np.random.get_state()[1:3], random.getstate())
    update = np.ones(200, np.float32)
    first, again, other = (codec.encode(update, codec.init(update), jax.random.key(seed))[0] for seed in (0, 0, 1))
    np.testing.assert_equal(first, again)
    assert first["scale"] != other["scale"]
    assert list(first["indices"]) != list(other["indices"])
    np.testing.assert_equal(before, (np.random.get_state()[1:3], random.getstate()))


def test_receivers_of_one_message_draw_the_same_numbers():
    class Noisy(Plain):
        def decode(self, payload, like):
            return like + random.random()

    codec = on_host(Noisy)
    first, again, other = (codec.decode(x, codec.init(x), x)[0][0] for x in (UPDATE, UPDATE, -UPDATE))
    assert first == again != other


@pytest.mark.parametrize("around", [flat, lambda codec: codecs.error_feedback(leafwise(codec))])
def test_host_codec_passes_check_codec(around):
    check_codec(around(on_host(Sparse)), [{"a": UPDATE, "b": UPDATE.reshape(3, 4)}])


def test_the_benchmark_counts_the_bytes_of_its_payloads():
    class Half(Plain):
        def encode(self, update):
            return update[update > 0]

        def decode(self, payload, like):
            return like

    [found] = measure_all({"half": on_host(Half)}, 10_000)
    assert (found.bits, found.error) == (pytest.approx(16, abs=0.5), 1)


def test_an_update_that_overflows_the_codec_is_skipped_with_its_state():
    class Squares(Plain):
        def encode(self, update):
            self.total = getattr(self, "total", 1) + update
            return np.where(self.total > 100, np.inf, self.total)

    coding = CodecKernels(on_host(Squares), 0, "codec", on_nonfinite="skip")
    (payload, state), mark = coding.encode.function(1000 * UPDATE, coding.init.function(UPDATE), 0, 1)
    assert (list(payload), mark) == ([1] * 12, -1)
    np.testing.assert_array_equal(coding.encode.function(UPDATE, state, 0, 2)[0][0], 1 + UPDATE)


def with_methods(**methods):
    return on_host(type("Own", (Plain,), methods))


def keeping(**attributes):
    return with_methods(encode=lambda self, x: vars(self).update({k: f(x) for k, f in attributes.items()}) or x)


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: on_host(Plain()), r"write on_host\(lambda: Plain\(...\)\)"),
        (lambda: on_host(Plain, arrays="jax"), "expected 'numpy' or 'torch'; got 'jax'"),
        (lambda: on_host(dict), r"expected an object with encode\(self, update\)"),
        (lambda: on_host(lambda one=Plain(): one), "a new and equal object"),  # noqa: B008
        (lambda: with_methods(__init__=lambda self: setattr(self, "rng", np.random.default_rng())), "give that a seed"),
        (lambda: with_methods(encode=lambda _, x: x.tobytes()), r"got a bytes.*np\.frombuffer"),
        (lambda: with_methods(encode=lambda _, x: 1 / 0), r"^encode fails: ZeroDivisionError.*test_host.py:\d+"),
        (lambda: with_methods(decode=lambda *_: np.ones(3)), r"^decode: expected .*\[12\].*got .*\[3\]"),
        (lambda: keeping(steps=lambda _: itertools.count()), "self.steps: expected numbers.* got a count$"),
        (lambda: keeping(late=lambda _: [Sparse()]), r"self.late\[0\]: .* got a Sparse; .* created in __init__"),
        (lambda: keeping(whole=lambda x: x, head=lambda x: x[1:3]), "self.head shares memory with self.whole"),
        (lambda: Codec(*list(vars(on_host(Plain)).values())[:3]), "is_on_host=inner.is_on_host"),
    ],
)
def test_invalid_host_codec_is_refused(make, message):
    with pytest.raises(CodecError, match=message):
        check_functions(make(), UPDATE)


def messages(codec, steps):
    """Return the payloads and decoded updates of rank 3, by the kernels of a run."""
    coding, update = CodecKernels(codec, 0, "codec"), {"a": jax.numpy.asarray(UPDATE), "b": jax.numpy.ones((2, 3))}
    encoder = decoder = coding.init.function(update)
    results = []
    for step in steps:
        (payload, encoder), _ = coding.encode.function(update, encoder, 3, step)
        decoded, decoder = coding.decode.function(payload, decoder, update)
        results += jax.tree.leaves((payload, decoded))
    return results


@pytest.mark.parametrize("wrap", [flat, leafwise])
def test_a_run_keeps_a_codec_in_numpy_unless_other_code_is_around_it(wrap):
    codec, kinds = wrap(on_host(Sparse)), set()

    def encode(update, state, key):
        kinds.update(isinstance(leaf, jax.Array) for leaf in jax.tree.leaves((update, state, key)))
        return codec.encode(update, state, key)

    steps = [1, 2, 63, 64, 200, 2]
    plain, wrapped = messages(codec, steps), messages(replace(codec, encode=encode), steps)
    assert kinds == {True}
    assert not any(isinstance(leaf, jax.Array) for leaf in plain)
    assert all(np.array_equal(*pair) for pair in zip(plain, wrapped, strict=True))


def test_the_time_of_a_codec_on_the_host_needs_no_trace(monkeypatch):
    coding, device = CodecKernels(flat(on_host(Plain)), 0, "codec"), SimpleNamespace(memory_bandwidth=8.0)
    monkeypatch.delattr(codec_times, "_trace_passes")
    assert codec_times.codec_seconds(coding.decode, (UPDATE[:2], (), UPDATE), device) == 7.0
