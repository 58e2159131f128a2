"""Checks of users' codecs and strategies; each has a case that passes."""

from __future__ import annotations

from dataclasses import replace

import pytest
from builders.scenarios import small_scenario

from psgdsim.base.errors import ScenarioError
from psgdsim.codecs import Codec, register_codec
from psgdsim.scenario import from_dict
from psgdsim.scenario.fitting.parts import check_fit
from psgdsim.strategies import Strategy, register_strategy
from psgdsim.testing import check_strategy


@register_codec("warned_wrapper")
def _wrapper(codec: Codec, *, keeps: bool = False) -> Codec:
    def encode(update, state, key):
        return codec.encode(update, state, key)

    return replace(codec, encode=encode) if keeps else Codec(codec.init, encode, codec.decode)


def wrapped(inner, *, keeps=False):
    return from_dict(small_scenario(codec={"kind": "warned_wrapper", "codec": inner, "keeps": keeps}))


def test_a_wrapper_that_drops_the_packing_of_its_inner_codec_is_refused():
    packed = {"kind": "top_k", "index_coding": "auto"}
    check_fit(wrapped(packed, keeps=True))
    check_fit(wrapped("top_k"))
    with pytest.raises(ScenarioError, match=r"pack=inner\.pack, unpack=inner\.unpack"):
        check_fit(wrapped(packed))


def test_a_wrapper_inherits_which_arrays_its_inner_codec_needs():
    codec = wrapped("power_sgd").codec.build()
    assert (codec.is_structured, codec.is_oriented) == (True, True)


@register_strategy("warned_codec_state")
def _codec_state(*, saves: bool) -> Strategy:
    async def worker(node, task):
        state = await node.compute(task.init, 0, None)
        encoder = decoder = await node.compute(task.init_codec, state.params)
        state, saved = await node.restore((state, encoder))
        encoder = saved if saves else encoder
        for step in task.steps():
            _, [gradient] = await node.compute(task.gradients, [state.params], [task.blocks(1).ids(step, 0)])
            payload, encoder = await node.compute(task.encode, gradient, encoder, 0, step)
            update, decoder = await node.compute(task.decode, payload, decoder, gradient)
            state = await node.compute(task.apply, state, update)
            if not await node.checkpoint(step, [state.params], (state, encoder)):
                return

    return Strategy(worker)


def test_check_strategy_finds_a_forgotten_codec_state():
    check_strategy({"kind": "warned_codec_state", "saves": True}, world_size=1, num_schedules=1)
    with pytest.raises(AssertionError, match="it saves its codec's state"):
        check_strategy({"kind": "warned_codec_state", "saves": False}, world_size=1, num_schedules=1)
