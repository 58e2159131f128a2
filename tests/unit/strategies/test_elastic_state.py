"""The codec state that a worker takes into the next view."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import jax
import numpy as np
import pytest

from psgdsim import codecs
from psgdsim.base.errors import CodecError
from psgdsim.strategies import RESET, all_reduce
from psgdsim.strategies.common.elastic.state import apply_carry_over
from psgdsim.strategies.common.elastic.worker import ElasticOptions, ElasticWorker

LIKE = np.zeros((8, 8), np.float32)
FEEDBACK = codecs.error_feedback(codecs.top_k(k=2))


def used(state):
    return jax.tree.map(lambda leaf: np.full(leaf.shape, 7, leaf.dtype), state)


@pytest.mark.parametrize(
    ("codec", "expected"),
    [
        (codecs.error_feedback(codecs.power_sgd()), [True, False, False]),
        (codecs.worker_momentum(codecs.ef21(codecs.sign())), [True, False]),
        (codecs.dgc(warmup_steps=8), [True, True, True, False]),
        (codecs.chain([codecs.cast("float16"), codecs.layers({"default": FEEDBACK})]), [True]),
        (codecs.fetch_sgd(), [False, False]),
    ],
    ids=["power_sgd", "ef21", "dgc", "nested", "fetch_sgd"],
)
def test_a_survivor_keeps_only_what_is_private_to_the_sender(codec, expected):
    initial = jax.eval_shape(codec.init, LIKE)
    found = jax.tree.leaves(apply_carry_over(initial, used(initial), 3))
    assert [isinstance(leaf, np.ndarray) for leaf in found] == expected


def test_only_fields_can_be_carried_over():
    with pytest.raises(CodecError, match=r"expected fields of the NamedTuple ErrorFeedbackState; got \['error'\]"):
        codecs.carry_over(private=["error"])(type(FEEDBACK.init(LIKE)))


@pytest.mark.parametrize(
    ("members", "keeps_feedback", "residual"), [((0, 1), True, 7), ((0, 2), True, 0), ((0, 1), False, 0)]
)
def test_a_worker_restores_only_its_own_residual_and_only_if_the_strategy_asks(members, keeps_feedback, residual):
    initial = FEEDBACK.init(LIKE)

    async def restore(_state):
        return members, tuple(used(initial))

    async def consult(_request):
        return None

    node = SimpleNamespace(rank=1, restore=restore, consult=consult)
    task = SimpleNamespace(first_step=5)
    worker = ElasticWorker(node, task, ElasticOptions(all_reduce(), lambda *_: False, lambda _: RESET, keeps_feedback))
    asyncio.run(worker.run())
    worker.state = RESET
    assert np.all(worker.restore(initial).residual == residual)
