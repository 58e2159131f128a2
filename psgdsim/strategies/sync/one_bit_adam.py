"""1-bit Adam: with the second moment frozen, Adam's step is linear in the momentum, which can be sent as signs."""

from __future__ import annotations

from typing import Final, NamedTuple

from psgdsim.base.lazy import flatten_util, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Count, Decay, Positive
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.codecs.packing import pack_codes, unpack_codes
from psgdsim.core.collectives.base import CollectiveGroup
from psgdsim.core.collectives.direct import all_to_all
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Needs, Steps, Updates
from psgdsim.strategies.common.gradients import local_gradient
from psgdsim.strategies.common.uncoded_means import RING_REDUCER, world_mean


@register_strategy("one_bit_adam")
@also_called("1bit_adam", {"freeze_step": "warmup_steps"})
def one_bit_adam(warmup_steps: Count = 100, *, b1: Decay = 0.9, b2: Decay = 0.999, eps: Positive = 1e-8) -> Strategy:
    """Run Adam for a while, then freeze its second moment and average momenta at one bit per value: 1-bit Adam.

    During the warm-up, g is the mean gradient from a ring all-reduce: `u <- b1 u + (1 - b1) g` and `v <- b2 v + (1 -
    b2) g^2`. Afterwards v is frozen. Each worker encodes `b1 u + (1 - b1) g_i` as its signs times its root mean square,
    and sends the j-th of N parts to rank j. Rank j averages these parts, encodes the mean in the same way, and sends
    the result to all ranks as the new u. Both encodings use error feedback. In both phases, `w <- w - learning_rate u /
    (sqrt(v) + eps)`.

    The scenario's optimizer must be `sgd`, and provides the learning rate, the schedule, and a `weight_decay` as in
    AdamW.

    Bytes per step: 2 (N-1) m in the warm-up; then 2 N (N-1) (ceil(D / (8 N)) + 4) for D parameters, about 1/32 as much.

    Source: Tang et al., ICML 2021, arXiv 2102.02888; the authors' `OnebitAdam` in DeepSpeed.

    Note:
        As in DeepSpeed, there is no bias correction. All arrays form one vector, padded to whole bytes per part. A sign
        cannot represent 0, so u is set to 0 where v is 0; DeepSpeed uses a mask for this. Where v is small but not 0,
        steps are huge: if training diverges after the warm-up, raise `eps`.

    Args:
        warmup_steps: steps before v is frozen.
        b1: decay rate of the momentum u.
        b2: decay rate of the second moment v.
        eps: added to the denominator.
    """

    def check(_world_size: int, codec: Codec) -> None:
        if not codec.is_identity:
            raise ValueError(
                "codec: expected identity with strategy 'one_bit_adam', which compresses the momentum itself"
            )

    async def worker(node: Node, task: Task) -> None:
        blocks = task.blocks(node.world_size)
        state = await node.compute(task.init, 0, None)
        moments = await node.compute(INIT_MOMENTS, state.params, node.world_size)
        state, moments = await node.restore((state, moments))
        for step in task.steps():
            loss, gradient = await local_gradient(node, task, state.params, blocks.ids(step, node.rank), step)
            if step <= warmup_steps:
                mean = await world_mean(node, task, gradient, RING_REDUCER, tag=f"gradient {step}")
                moments = await node.compute(UPDATE_MOMENTS, mean, moments, b1, b2)
            else:
                moments = await _average_momenta(node, task, gradient, moments, b1, step)
            direction = await node.compute(DIRECTION, moments, eps, state.params)
            state = await node.compute(task.apply, state, direction)
            node.record(loss=loss)
            if not await node.checkpoint(step, [state.params], (state, moments)):
                return

    return Strategy(
        worker,
        check,
        needs=Needs(sgd=True),
        updates=Updates(is_encoded=False, takes_signed_steps=True),
        steps=Steps(depends_on_time=False, has_own_optimizer=True),
    )


class _OneBitAdamState(NamedTuple):
    """The state of a rank, in float32. The model is split into N parts of n values.

    Attributes:
        momentum: u, `(N, n)`.
        squares: v, `(N, n)`.
        residual: the compression error of this rank's momentum, `(N, n)`.
        mean_residual: the compression error of the mean of this rank's part, `(n,)`.
    """

    momentum: Array
    squares: Array
    residual: Array
    mean_residual: Array


async def _average_momenta(
    node: Node, task: Task, gradient: Params, moments: _OneBitAdamState, b1: float, step: int
) -> _OneBitAdamState:
    """Return the state after a compressed step."""
    group = CollectiveGroup(node)
    shares = [rows / task.global_rows for rows in task.rows(node.world_size)]
    parts, residual = await node.compute(ENCODE, gradient, moments, b1)
    received = await all_to_all(group, parts, f"signs {step}")
    mean, mean_residual = await node.compute(ENCODE_MEAN, moments.mean_residual, received, shares)
    means = await all_to_all(group, [mean] * group.size, f"mean signs {step}")
    momentum = await node.compute(DECODE, means, moments.squares)
    return _OneBitAdamState(momentum, moments.squares, residual, mean_residual)


# --- kernels ------------------------------------------------------------------------------------------------------


def _to_padded_rows(tree: PyTree, num: int) -> Array:
    vector = flatten_util.ravel_pytree(tree)[0].astype(jnp.float32)
    return jnp.pad(vector, (0, -vector.size % (8 * num))).reshape(num, -1)


def _init_moments(params: Params, num: int) -> _OneBitAdamState:
    zeros = jnp.zeros_like(_to_padded_rows(params, num))
    return _OneBitAdamState(zeros, zeros, zeros, zeros[0])


def _update_moments(gradient: Params, moments: _OneBitAdamState, b1: float, b2: float) -> _OneBitAdamState:
    g = _to_padded_rows(gradient, len(moments.momentum))
    return moments._replace(
        momentum=b1 * moments.momentum + (1 - b1) * g, squares=b2 * moments.squares + (1 - b2) * g * g
    )


def _to_signs(values: Array) -> tuple[Array, Array, Array]:
    """Return the root mean square, the packed signs, and the residual."""
    scale = jnp.sqrt(jnp.mean(values * values))
    is_positive = values >= 0
    return scale, pack_codes(is_positive.reshape(-1), 1), values - jnp.where(is_positive, scale, -scale)


def _from_signs(payloads: list[tuple[Array, Array]]) -> Array:
    """Decode `(scale, signs)` pairs, one row each."""
    scales, signs = (jnp.stack(column) for column in zip(*payloads, strict=True))
    is_positive = unpack_codes(signs.reshape(-1), 1, 8 * signs.size).reshape(len(payloads), -1) == 1
    return jnp.where(is_positive, scales[:, None], -scales[:, None])


def _encode_momentum(gradient: Params, moments: _OneBitAdamState, b1: float) -> tuple[list[tuple[Array, Array]], Array]:
    num = len(moments.momentum)
    scale, signs, residual = _to_signs(
        b1 * moments.momentum + (1 - b1) * _to_padded_rows(gradient, num) + moments.residual
    )
    return [(scale, part) for part in signs.reshape(num, -1)], residual


def _encode_mean(
    residual: Array, payloads: list[tuple[Array, Array]], shares: list[float]
) -> tuple[tuple[Array, Array], Array]:
    scale, signs, residual = _to_signs(jnp.sum(jnp.asarray(shares)[:, None] * _from_signs(payloads), 0) + residual)
    return (scale, signs), residual


def _decode_momentum(payloads: list[tuple[Array, Array]], squares: Array) -> Array:
    return _from_signs(payloads) * (squares > 0)


def _update_direction(moments: _OneBitAdamState, eps: float, like: PyTree) -> Array:
    vector, unravel = flatten_util.ravel_pytree(like)
    padded = moments.momentum / (jnp.sqrt(moments.squares) + eps)
    return unravel(padded.reshape(-1)[: vector.size].astype(vector.dtype))


INIT_MOMENTS: Final = Kernel("start_moments", lazy_jit(_init_moments, static=("num",)))
UPDATE_MOMENTS: Final = Kernel("moments", lazy_jit(_update_moments))
ENCODE: Final = Kernel("encode", lazy_jit(_encode_momentum), "codec")
ENCODE_MEAN: Final = Kernel("encode_mean", lazy_jit(_encode_mean), "codec")
DECODE: Final = Kernel("decode", lazy_jit(_decode_momentum), "codec")
DIRECTION: Final = Kernel("direction", lazy_jit(_update_direction))
