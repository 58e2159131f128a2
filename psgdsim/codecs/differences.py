"""Codecs that send the difference between an update and a state that sender and receiver both keep."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Share
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import Codec, register_codec
from psgdsim.codecs.other_names import REJECTED_FEEDBACK_KEYS


@register_codec("ef21")
@also_called(keys=REJECTED_FEEDBACK_KEYS)
def ef21(codec: Codec) -> Codec:
    """Send the difference between an update and the receiver's copy of the last one: EF21.

    Both ends keep a copy g. The message is `c = C(x - g)`; then `g <- g + c` at both ends, and the decoded value is g.
    If the inner codec is a contraction, g converges when x does. Training on full gradients therefore converges,
    whereas error feedback at a constant learning rate only reaches a neighbourhood of the optimum. Payloads are not
    summed in transit (unless the inner codec is `identity`), because rounding would let the two copies drift apart.

    Wire size: that of the inner codec.

    Source: Richtárik, Sokolov and Fatkhullin, "EF21: A New, Simpler, Theoretically Better, and Practically Faster Error
    Feedback", NeurIPS 2021, arXiv 2106.05203.

    Args:
        codec: a contraction for the difference, such as `top_k`.
    """
    return _differences(codec, 1.0).declaring(sends_differences=True)


@register_codec("diana")
def diana(codec: Codec, alpha: Share = 0.1) -> Codec:
    """Send the difference between an update and a slowly moving average of earlier updates.

    Both ends keep a state h. The message is `m = C(x - h)`; the receiver decodes `h + m`; then `h <- h + alpha m` at
    both ends. With an unbiased inner codec of variance at most omega ||x||^2 and alpha <= 1 / (1 + omega), the result
    is unbiased, and its variance goes to zero as updates converge. With alpha = 1 this is `ef21`. As with `ef21`,
    payloads can be summed in transit only if the inner codec is `identity`.

    Wire size: that of the inner codec.

    Source: Mishchenko, Gorbunov, Takáč and Richtárik, "Distributed Learning with Compressed Gradient Differences",
    arXiv 1901.09269.

    Args:
        codec: an unbiased codec for the difference, such as `qsgd`.
        alpha: the step size with which the state follows the updates.
    """
    return _differences(codec, alpha)


def _differences(codec: Codec, alpha: float) -> Codec:
    """Return a difference codec.

    States start at zero, so payloads would be summable whenever the inner codec's are. However, a sum that is rounded
    in transit differs from the senders' states, and the states would drift apart. Payloads are therefore summable only
    if the inner codec is the identity.
    """

    def init(like: PyTree) -> tuple[Any, Any, Any]:
        return jax.tree.map(jnp.zeros_like, like), codec.init(like), codec.init(like)

    def learn(shift: Any, received: Any) -> Any:
        return jax.tree.map(lambda h, m: h + (m if alpha == 1 else alpha * m), shift, received)

    def encode(update: PyTree, state: tuple[Any, Any, Any], key: jax.Array) -> tuple[Any, tuple[Any, Any, Any]]:
        shift, encoder, local_decoder = state
        difference = jax.tree.map(lambda x, h: x - h, update, shift)
        payload, encoder = codec.encode(difference, encoder, key)
        received, local_decoder = codec.decode(payload, local_decoder, update)
        return payload, (learn(shift, received), encoder, local_decoder)

    def decode(payload: Payload, state: tuple[Any, Any, Any], like: PyTree) -> tuple[Any, tuple[Any, Any, Any]]:
        shift, encoder, decoder = state
        received, decoder = codec.decode(payload, decoder, like)
        update = jax.tree.map(lambda h, m: h + m, shift, received)
        return update, (learn(shift, received), encoder, decoder)

    return replace(
        codec,
        init=init,
        encode=encode,
        decode=decode,
        is_summable=codec.is_identity,
        is_identity=False,
        reduction=None,
        facts=replace(codec.facts, suits_state=False),
    )
