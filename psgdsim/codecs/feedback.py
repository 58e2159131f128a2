"""Error feedback: a codec wrapper that adds the compression error to later updates."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import Codec, Reduction, carry_over, register_codec
from psgdsim.codecs.other_names import REJECTED_FEEDBACK_KEYS


@carry_over(private=["residual"])
class ErrorFeedbackState(NamedTuple):
    """The state of `error_feedback`.

    Attributes:
        residual: the error that has not been sent yet.
        inner: the state of the inner codec.
        echo: the sender's copy of the receiver's decoder state.
    """

    residual: Any
    inner: Any
    echo: Any


@register_codec("error_feedback")
@also_called("ef ef_sgd", REJECTED_FEEDBACK_KEYS)
def error_feedback(codec: Codec) -> Codec:
    """Add the compression error of the last message to the next update, so that it is sent eventually.

    For each update g: `p = e + g`, send `C(p)`, keep the residual `e = p - decode(C(p))`. The decoded updates plus the
    residual equal the sum of all updates. If ranks sum payloads in rounds (`power_sgd`), then e = p - sum / N, where
    sum is the total that all N ranks decode.

    Wire size: that of the inner codec.

    Source: Seide et al., Interspeech 2014; Karimireddy et al., "Error Feedback Fixes SignSGD", ICML 2019, arXiv
    1901.09847.

    Note:
        The residual is kept in units of gradients, so it is exact at a constant learning rate.

    Args:
        codec: the lossy codec.
    """

    def init(like: PyTree) -> ErrorFeedbackState:
        return ErrorFeedbackState(jax.tree.map(jnp.zeros_like, like), codec.init(like), codec.init(like))

    def encode(update: PyTree, state: ErrorFeedbackState, key: jax.Array) -> tuple[Any, ErrorFeedbackState]:
        residual, encoder, echo = state
        compensated = jax.tree.map(lambda e, g: e + g, residual, update)
        payload, encoder = codec.encode(compensated, encoder, key)
        sent, echo = codec.decode(payload, echo, compensated)
        return payload, ErrorFeedbackState(jax.tree.map(lambda p, s: p - s, compensated, sent), encoder, echo)

    def decode(payload: Payload, state: ErrorFeedbackState, like: PyTree) -> tuple[Any, ErrorFeedbackState]:
        residual, decoder, echo = state
        update, decoder = codec.decode(payload, decoder, like)
        return update, ErrorFeedbackState(residual, decoder, echo)

    return replace(
        codec,
        init=init,
        encode=encode,
        decode=decode,
        is_identity=False,
        reduction=None if codec.reduction is None else _compensated(codec.reduction),
        facts=replace(codec.facts, has_feedback=True, suits_state=False),
    )


def _compensated(reduction: Reduction) -> Reduction:
    """Wrap a reduction so that each rank contributes the sum of residual and update."""

    def compensate(update: PyTree, state: ErrorFeedbackState) -> Any:
        return jax.tree.map(lambda e, g: e + g, state[0], update)

    def of_compensated(start: Callable[..., Any]) -> Callable[..., Any]:
        def payload(update: PyTree, state: ErrorFeedbackState, totals: tuple[Any, ...], key: jax.Array) -> Any:
            return start(compensate(update, state), state[1], totals, key)

        return payload

    def finish(update: PyTree, state: ErrorFeedbackState, totals: tuple[Any, ...], world_size: Any) -> tuple[Any, Any]:
        compensated = compensate(update, state)
        total, encoder = reduction.finish(compensated, state[1], totals, world_size)
        residual = jax.tree.map(lambda p, s: p - s / world_size, compensated, total)
        return total, ErrorFeedbackState(residual, encoder, state[2])

    return replace(reduction, rounds=tuple(of_compensated(start) for start in reduction.rounds), finish=finish)
