"""Sender-side momentum, applied before compression: plain, corrected, and Deep Gradient Compression."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Any, Final, NamedTuple

from pydantic import Field

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Decay, Positive, Share
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import DEFAULT_MOMENTUM, Codec, carry_over, flat, has_momentum, register_codec
from psgdsim.codecs.indices import IndexCoding
from psgdsim.codecs.other_names import RATIO_ALIASES, REJECTED_FEEDBACK_KEYS
from psgdsim.codecs.selection import dynamic_top_k_indices
from psgdsim.codecs.sparse_packing import num_kept, sparse_pack, sparse_unpack
from psgdsim.codecs.sparsify import place_values, top_k

WARMUP_RATIOS: Final = (0.25, 0.0625, 0.015625, 0.004)
"""The fraction of the values sent in each warm-up stage."""


@has_momentum("velocity")
@carry_over(private=["velocity", "waiting"])
class MomentumState(NamedTuple):
    """The sender's state in `momentum_correction`.

    Attributes:
        velocity: u, the momentum.
        waiting: v, the accumulated values that have not been sent yet.
        encoder: the state of the inner codec.
        echo: the sender's copy of the receiver's decoder state.
    """

    velocity: Any
    waiting: Any
    encoder: Any
    echo: Any


@carry_over(private=["velocity", "waiting", "encoder"])
class _DgcState(MomentumState):
    """The state of `dgc`, whose inner codec only counts the steps of the sender's warm-up."""


@has_momentum("mean")
@carry_over(private=["mean"])
class _RunningMean(NamedTuple):
    """The states of `worker_momentum` and the inner codec."""

    mean: Any
    inner: Any


@register_codec("worker_momentum")
def worker_momentum(codec: Codec, momentum: Decay | None = None) -> Codec:
    """Send a running mean of the sender's own gradients instead of the latest one.

    For each gradient g: `u <- m u + (1 - m) g`, send `C(u)`; values that C drops are lost. With `sign`, the messages
    are the votes of Signum.

    Wire size: that of the inner codec.

    Source: Bernstein, Zhao, Azizzadenesheli and Anandkumar, "signSGD with Majority Vote is Communication Efficient and
    Fault Tolerant", ICLR 2019, arXiv 1810.05291.

    Args:
        codec: the codec of the running mean.
        momentum: share of the running mean that is kept per gradient, m; null for the optimizer's, which then has
            none, or else for 0.9. The learning rate of `momentum` is then divided by 1 - m, to keep its step size.
    """
    kept = DEFAULT_MOMENTUM if momentum is None else momentum

    def init(like: PyTree) -> _RunningMean:
        return _RunningMean(jax.tree.map(jax.numpy.zeros_like, like), codec.init(like))

    def encode(update: PyTree, state: _RunningMean, key: jax.Array) -> tuple[Any, _RunningMean]:
        if state[0] is None:
            payload, encoder = codec.encode(update, state[1], key)
            return payload, _RunningMean(None, encoder)
        mean = jax.tree.map(lambda u, g: kept * u + (1 - kept) * g, state[0], update)
        payload, encoder = codec.encode(mean, state[1], key)
        return payload, _RunningMean(mean, encoder)

    def decode(payload: Payload, state: _RunningMean, like: PyTree) -> tuple[Any, _RunningMean]:
        update, decoder = codec.decode(payload, state[1], like)
        return update, _RunningMean(state[0], decoder)

    facts = replace(codec.facts, momentum="mean" if kept else None)
    return replace(codec, init=init, encode=encode, decode=decode, is_identity=False, reduction=None, facts=facts)


@register_codec("momentum_correction")
def momentum_correction(
    codec: Codec,
    momentum: Decay | None = None,
    masking: bool = False,  # noqa: FBT001 - parameters of parts are given by name
    nesterov: bool = False,  # noqa: FBT001
) -> Codec:
    """Accumulate momentum at the sender, and carry unsent values over to later steps.

    For each gradient g: `u <- m u + g` (momentum), `v <- v + u`, send `C(v)`, then `v <- v - decode(C(v))`. With
    `nesterov`: u <- m (u + g) and v <- v + u + g. With `masking`, u is set to 0 wherever a value was sent. The decoded
    updates plus v equal the sum of all u. With `momentum: 0` this is `error_feedback`.

    Wire size: that of the inner codec.

    Source: Lin et al., "Deep Gradient Compression", ICLR 2018, arXiv 1712.01887.

    Note:
        With masking, a codec that sends every value leaves no momentum.

    Args:
        codec: the lossy codec.
        momentum: momentum factor, m, as in `dgc`.
        masking: whether to reset the momentum of values that were sent (momentum factor masking).
        nesterov: whether to use Nesterov's momentum.
    """
    kept = DEFAULT_MOMENTUM if momentum is None else momentum

    def init(like: PyTree) -> MomentumState:
        zeros = jax.tree.map(jnp.zeros_like, like)
        return MomentumState(zeros, zeros, codec.init(like), codec.init(like))

    def encode(update: PyTree, state: MomentumState, key: jax.Array) -> tuple[Any, MomentumState]:
        if state.velocity is None:
            velocity, waiting = None, jax.tree.map(lambda v, g: v + g, state.waiting, update)
        elif nesterov:
            velocity = jax.tree.map(lambda u, g: kept * (u + g), state.velocity, update)
            waiting = jax.tree.map(lambda v, u, g: v + (u + g), state.waiting, velocity, update)
        else:
            velocity = jax.tree.map(lambda u, g: kept * u + g, state.velocity, update)
            waiting = jax.tree.map(lambda v, u: v + u, state.waiting, velocity)
        payload, encoder = codec.encode(waiting, state.encoder, key)
        sent, echo = codec.decode(payload, state.echo, waiting)
        if masking and velocity is not None:
            velocity = jax.tree.map(lambda u, s: jnp.where(s == 0, u, 0), velocity, sent)
        return payload, type(state)(velocity, jax.tree.map(lambda v, s: v - s, waiting, sent), encoder, echo)

    def decode(payload: Payload, state: MomentumState, like: PyTree) -> tuple[Any, MomentumState]:
        update, decoder = codec.decode(payload, state.encoder, like)
        return update, state._replace(encoder=decoder)

    facts = replace(codec.facts, has_feedback=True, suits_state=False, momentum="sum" if kept else None)
    return replace(codec, init=init, encode=encode, decode=decode, is_identity=False, reduction=None, facts=facts)


@register_codec("dgc")
@also_called("deep_gradient_compression", RATIO_ALIASES | REJECTED_FEEDBACK_KEYS)
def dgc(
    ratio: Share = 0.001,
    momentum: Decay | None = None,
    masking: bool = True,  # noqa: FBT001 - parameters of parts are given by name
    nesterov: bool = False,  # noqa: FBT001
    clip: Positive | None = None,
    warmup_steps: Annotated[int, Field(ge=0)] = 0,
    index_coding: IndexCoding = "raw",
) -> Codec:
    """Send the largest values of the accumulated momentum: Deep Gradient Compression.

    For each gradient g:
    - `g <- g min(1, clip / ||g||)`
    - `u <- m u + g` (momentum), `v <- v + u` (unsent values)
    - send the k largest values of v and set v to 0 there; with `masking`, set u to 0 there, too.

    A warm-up sends 25 %, 6.25 %, 1.5625 % and 0.4 % of the values for a quarter of its steps each, but never less than
    `ratio`. With `momentum: 0`, no clip and no warm-up this is `error_feedback` of `top_k`.

    Wire size: that of `top_k`.

    Source: Lin et al., "Deep Gradient Compression", ICLR 2018, arXiv 1712.01887.

    Note:
        The largest values are found exactly and over all arrays together. The paper treats each layer separately and
        estimates a threshold from a sample; use `layers` to treat layers separately. Weight decay is neither sent nor
        masked, as in the authors' code (synxlin/deep-gradient-compression), so it weighs more at a large `ratio`.

    Args:
        ratio: share of the values that is sent, k/D.
        momentum: momentum factor, m; null for the optimizer's, which then has none, or else for 0.9. The optimizer's
            `weight_decay` and `clip_norm` are then divided by 1 - m, because they meet a sum of gradients. After local
            steps, null is 0 if the optimizer or the strategy has a momentum.
        masking: whether to reset the momentum of values that were sent (momentum factor masking).
        nesterov: whether to use Nesterov's momentum.
        clip: largest norm of a gradient; null for no limit. For N ranks and a bound B on the norm of their mean, the
            paper uses B / sqrt(N).
        warmup_steps: steps of the warm-up; 0 for none.
        index_coding: how indices are sent, as in `top_k`.
    """
    inner = _warmed_up_top_k(ratio, warmup_steps, index_coding) if warmup_steps else top_k(ratio, index_coding)
    codec = momentum_correction(inner, momentum, masking, nesterov)

    def encode(update: PyTree, state: MomentumState, key: jax.Array) -> tuple[Any, MomentumState]:
        is_mean = state.velocity is None  # a mean of updates that were clipped already
        return codec.encode(update if clip is None or is_mean else _clip_by_norm(update, clip), state, key)

    return replace(codec, init=lambda like: _DgcState(*codec.init(like)), encode=encode)


def _clip_by_norm(update: PyTree, bound: float) -> Any:
    """Clip an update to a global norm of at most `bound`."""
    norm = jnp.sqrt(sum(jnp.sum(leaf * leaf) for leaf in jax.tree.leaves(update)))
    factor = jnp.minimum(1, bound / jnp.maximum(norm, bound))
    return jax.tree.map(lambda leaf: leaf * factor, update)


def _warmed_up_top_k(ratio: float, warmup_steps: int, coding: IndexCoding) -> Codec:
    """Return a `top_k` that sends more values during warm-up; payloads are sized for the largest message."""
    ratios = [*(max(share, ratio) for share in WARMUP_RATIOS), ratio]
    starts = [-(-stage * warmup_steps // len(WARMUP_RATIOS)) for stage in range(1, len(ratios))]

    def count_at(step: jax.Array, size: int) -> Any:
        counts = jnp.asarray([num_kept(share, size) for share in ratios], jnp.int32)
        return counts[jnp.sum(step >= jnp.asarray(starts, jnp.int32))]

    def init(_like: jax.Array) -> Any:
        return jnp.int32(0)

    def encode(update: jax.Array, step: jax.Array, _key: jax.Array) -> tuple[dict[str, Any], jax.Array]:
        indices = dynamic_top_k_indices(update, count_at(step, update.size), num_kept(ratios[0], update.size))
        values = jnp.where(indices < update.size, update[indices], 0)
        return {"indices": indices, "values": values}, jnp.minimum(step + 1, warmup_steps)

    def decode(payload: dict[str, Any], step: jax.Array, like: jax.Array) -> tuple[jax.Array, jax.Array]:
        return place_values(payload, like), step

    def unpack(payload: Payload, like: PyTree) -> dict[str, Any]:
        sparse, capacity = sparse_unpack(coding)(payload, like), num_kept(ratios[0], like.size)
        missing = capacity - len(sparse["values"])
        if missing < 0:
            raise CodecError(f"values: damaged: expected at most {capacity} of them; got {len(sparse['values'])}")
        return {
            "indices": np.pad(sparse["indices"], (0, missing), constant_values=like.size),
            "values": np.pad(sparse["values"], (0, missing)),
        }

    return flat(Codec(init, encode, decode, pack=sparse_pack(coding), unpack=unpack, is_ragged=True))
