"""Codecs whose side effects would be frozen or shared are refused; harmless ones are not."""

from __future__ import annotations

import itertools
import textwrap
from dataclasses import replace

import jax.numpy as jnp
import numpy as np
import pytest

from psgdsim.codecs import flat, on_host, stateless
from psgdsim.codecs.base import Reduction
from psgdsim.codecs.purity import check_purity
from psgdsim.errors import CodecError

MODULE = """
import functools, itertools, random
import jax, jax.numpy as jnp, numpy as np

STEP, MEMORY, RNG, COUNT = 0, {{}}, np.random.default_rng(0), itertools.count(1)

@functools.cache
def mask(size):
    return np.random.rand(size) < 0.5

@jax.jit
def noisy(x):
    return x + np.random.rand()

class Own:
    calls = 0

    def __init__(self):
        self.step, self.is_first = 0, True

    def encode(self, x, key=None):
        global STEP
{body}

    def decode(self, payload, like):
        return payload
"""

UPDATE = {"weight": np.ones(6, np.float32)}


@pytest.fixture(autouse=True)
def _kept_caches(monkeypatch, request):
    """Spare the other tests of this process from compiling everything again."""
    if "noisy" not in request.node.name:
        monkeypatch.setattr("jax.clear_caches", lambda: None)


def own(body):
    space = {"__name__": "__main__", "__builtins__": __builtins__}
    exec(MODULE.format(body=textwrap.indent(body, " " * 8)), space)
    return space["Own"]


def compiled(body):
    one = own(body)()
    return flat(stateless(one.encode, one.decode))


@pytest.mark.parametrize(
    ("body", "fault"),
    [
        ("return x * (np.random.rand() < 2)", "draws from numpy's global generator"),
        ("return noisy(x)", "draws from numpy's global generator"),
        ("return x * random.random()", "draws from Python's global generator"),
        ("return x * (RNG.random() < 2)", "draws from the generator 'RNG'"),
        ("return x * np.random.default_rng().random(6)", "draws unseeded random numbers"),
        ("return x / next(COUNT)", "has hidden state"),
        ("STEP += 1; return x / STEP", "variable 'STEP'"),
        ("self.step += 1; return x if self.step < 1000 else jnp.sign(x)", "variable 'step'"),
        ("Own.calls += 1; return x if Own.calls % 50 else jnp.sign(x)", "variable 'calls'"),
        ("was, self.is_first = self.is_first, False; return x if was else -x", "variable 'is_first'"),
        ("x = MEMORY['residual'] = x + MEMORY.get('residual', 0); return x", "variable 'MEMORY'"),
    ],
)
def test_a_compiled_codec_with_a_side_effect_is_refused_each_time(body, fault):
    codec = compiled(body)
    for _ in range(2):
        with pytest.raises(CodecError, match=rf"{fault}.*jax compiles it.*on_host\(MyCodec\)"):
            check_purity(codec, UPDATE)


def test_a_variable_of_a_closure_is_named():
    step = 0

    def encode(update, _key):
        nonlocal step
        step += 1
        return update * min(step, 1) * (step < 9)

    with pytest.raises(CodecError, match="variable 'step'"):
        check_purity(flat(stateless(encode, lambda payload, _: payload)), UPDATE)
    assert step == 0


@pytest.mark.parametrize(
    ("body", "fault"),
    [
        ("x += MEMORY.get('residual', 0); MEMORY['residual'] = x; return x", "variable 'MEMORY'"),
        ("Own.calls += 1; return x * (Own.calls < 99)", "variable 'calls'"),
        ("return x * RNG.random()", "generator 'RNG'"),
        ("return x * np.random.default_rng().random()", "unseeded"),
    ],
)
def test_a_codec_on_the_host_must_not_share_state(body, fault):
    with pytest.raises(CodecError, match=f"{fault}.*would differ from a real run"):
        check_purity(flat(on_host(own(body))), UPDATE)


@pytest.mark.parametrize("make", [compiled, lambda body: flat(on_host(own(body)))])
@pytest.mark.parametrize(
    "body",
    [
        "return x * mask(x.size)",
        "return x * MEMORY.setdefault(x.size, np.arange(x.size))",
        "return x * np.random.default_rng(0).random(6)",
        "random.seed(0); return x * random.random()",
        "STEP += 1; MEMORY[STEP] = x.shape; return x",
        "self.shape = x.shape; return x.reshape(self.shape)",
    ],
)
def test_purity_check_allows_caches_seeded_draws_and_unread_counters(make, body):
    assert check_purity(make(body), UPDATE) is None


def test_a_list_whose_length_matters_later_is_refused_and_a_log_is_not():
    append = "log = MEMORY.setdefault('log', [])\nlog.append(x)\n"
    check_purity(flat(on_host(own(append + "return x"))), UPDATE)
    with pytest.raises(CodecError, match="changes the Python variable 'MEMORY'"):
        check_purity(flat(on_host(own(append + "return x * (len(log) > 10)"))), UPDATE)


def test_a_side_effect_in_a_reduction_is_found():
    counts = itertools.count()
    reduction = Reduction(
        (lambda *_: np.float32(next(counts)) * jnp.ones(2),), lambda _, state, totals, __: (totals[0], state)
    )
    codec = replace(stateless(lambda update, _: update, lambda payload, _: payload), reduction=reduction)
    with pytest.raises(CodecError, match="jax compiles it"):
        check_purity(codec, UPDATE)
