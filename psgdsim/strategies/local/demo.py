"""DeMo and SparseLoCo: each worker removes and sends the largest components of the local momentum."""

from __future__ import annotations

import functools
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax
from psgdsim.base.parts.settings import Count, Positive, Share
from psgdsim.base.types import PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core import collectives
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Needs, Shard, Steps, Updates
from psgdsim.strategies.common.elastic import MinWorkers
from psgdsim.strategies.common.gradients import local_gradient
from psgdsim.strategies.common.ops import lr_factor_kernel
from psgdsim.strategies.common.parameters import Period
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.common.uncoded_means import require_identity_codec
from psgdsim.strategies.local.chunked_top_k import ChunkedTopK
from psgdsim.strategies.local.islands import with_islands
from psgdsim.strategies.local.local_sgd import LocalRounds, SyncedState
from psgdsim.strategies.symmetric import Symmetric

ChunkSide = Annotated[int, Field(ge=1, le=4096)]
Decay = Annotated[float, Field(ge=0, le=1)]
Bits = Annotated[int, Field(ge=1, le=8)]

MAX_ARRAY_SIZE: Final = 2**30
"""The maximum size of one array, because indices and their code use 32-bit integers."""

_CHECK_NO_CODEC: Final = require_identity_codec(
    "this strategy compresses by itself; its `bits` quantises what it sends"
)


def _check_sizes(task: Task, _world_size: int) -> None:
    for name, leaf in trees.named_leaves(task.backward.shapes):
        if leaf.size > MAX_ARRAY_SIZE:
            raise ValueError(f"model: expected arrays of at most {MAX_ARRAY_SIZE} values; got {leaf.size} in {name}")


def _declare_needs(*, sends_all: bool) -> Needs:
    reason = "when each chunk is sent whole and in float32, because nothing remains"
    return Needs(matrices=True, idle_keys={"decay": reason} if sends_all else {})


@register_strategy("demo")
def demo(k: Count = 32, chunk: ChunkSide = 64, decay: Decay = 0.999, bits: Bits | None = None) -> Strategy:
    """Exchange only the strongest frequencies of each worker's momentum: DeMo.

    In every step `m_i <- beta m_i + g_i`; under a schedule, g_i is multiplied by the schedule's factor. Each array of
    m_i is cut into chunks. The k largest coefficients of each chunk's cosine transform go to all workers, and are taken
    out of m_i. Each coefficient is averaged over the workers that sent it, and the sign of the inverse transform is the
    gradient for the scenario's optimizer. The paper's is `sgd`, at a learning rate that would suit Adam. With all
    coefficients this is signSGD on the mean gradient.

    Bytes per step: each worker multicasts 32 + 2 + lg(c / k) bits per coefficient, for chunks of c values.

    Source: Peng et al., "DeMo: Decoupled Momentum Optimization", arXiv 2411.19870, as in the authors' code.

    Note:
        That code sends indices as 64-bit integers. The model `sized` needs a `width` for its arrays to be matrices.

    Args:
        k: coefficients per chunk.
        chunk: the longest side of a chunk. An array is a matrix of inputs by outputs, and each side is split by its
            largest divisor up to this value, so a small divisor gives little compression.
        decay: beta.
        bits: bits per coefficient, as in `sparse_loco`; null for float32.
    """
    averaging = _SparseAveraging(ChunkedTopK(chunk, k=k, has_dct=True, bits=bits), decay)

    async def worker(node: Node, task: Task) -> None:
        blocks, schedule = task.blocks(node.world_size), task.optimizer.schedule
        state = await node.compute(task.init, 0, None)
        average = await averaging.start(node, task, state.params)
        state, average.snapshot = await node.restore((state, average.snapshot))
        for step in task.steps():
            loss, gradient = await local_gradient(node, task, state.params, blocks.ids(step, node.rank), step)
            factor = 1.0 if schedule is None else await node.compute(lr_factor_kernel(schedule), step)
            signs = await node.compute(SIGNS, await average(gradient, step, factor))
            state = await node.compute(task.apply, state, signs)
            node.record(loss=loss)
            if not await node.checkpoint(step, [state.params], (state, average.snapshot)):
                return

    return Strategy(
        Symmetric(worker),
        _CHECK_NO_CODEC,
        check_task=_check_sizes,
        updates=Updates(takes_signed_steps=True, is_encoded=False),
        steps=Steps(depends_on_time=False, has_own_optimizer=True),
        needs=_declare_needs(sends_all=k >= chunk**2 and bits is None),
    )


@register_strategy("sparse_loco")
def sparse_loco(
    period: Period = 15,
    density: Share = 0.03125,
    *,
    bits: Bits | None = 2,
    chunk: ChunkSide = 64,
    decay: Decay = 0.95,
    outer_learning_rate: Positive = 1.0,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Train locally, and exchange a few per cent of the change with error feedback: SparseLoCo.

    After H local steps `e_i <- beta e_i + theta_i - theta`. The largest values of each chunk of e_i are quantised, go
    to all workers, and are taken out of e_i. Each value is averaged over the workers that sent it, and theta moves by
    lr times that. There is no outer momentum: e_i takes its place. The quantiser sorts the values of an array into 2^b
    bins, together six standard deviations wide, and sends the mean of each bin. With `density: 1` and `bits: null` this
    is `local_sgd`.

    Bytes per step: in H steps, each worker multicasts b + 2 + lg(1 / density) bits per sent value, and 2^b
    floats per array.

    Source: Sarfi, Thérien, Lidin and Belilovsky, "SparseLoCo", arXiv 2508.15706, as in the authors' code.

    Note:
        That code applies the outer learning rate twice, so lr is the square of that learning rate.

    Args:
        period: local steps per round, H.
        density: the share of each chunk that is sent, at least one value; by default 128 of 4096.
        bits: bits per value, b; null for float32.
        chunk: the longest side of a chunk, as in `demo`.
        decay: beta.
        outer_learning_rate: lr.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`. Workers that stay keep e_i; a new member starts with none.
        min_workers: as in `all_reduce`.
    """

    async def step(node: Node, task: Task, _state: TrainState, before: SyncedState, change: PyTree) -> SyncedState:
        params = await node.compute(task.weighted_sum, [1.0, outer_learning_rate], [before.model, change])
        return SyncedState(params, params, None)

    averaging = _SparseAveraging(ChunkedTopK(chunk, density=density, bits=bits), decay)
    rounds = LocalRounds(period, "maintain", averaging)
    strategy = Strategy(
        rounds.program(step),
        _CHECK_NO_CODEC,
        check_task=_check_sizes,
        steps=Steps(period=period, depends_on_time=False, has_own_optimizer=True),
        needs=_declare_needs(sends_all=(density == 1 or chunk == 1) and bits is None),
        updates=Updates(is_encoded=False),
    )
    return rounds.make_elastic(with_islands(strategy, shard), on_peer_loss, min_workers, _keep_residual)


def _keep_residual(initial: dict[str, Any], previous: dict[str, Any]) -> dict[str, Any]:
    return initial | {"average": previous["average"]}


@dataclass(frozen=True)
class _SparseAveraging:
    """Settings for sparse averaging: the compressor, and the decay of the residual."""

    compressor: ChunkedTopK
    decay: float

    async def start(self, node: Node, task: Task, like: PyTree, *, name: str = "momentum") -> _SparseAverager:
        """Create the averager."""
        return _SparseAverager(node, task, self, like, name)


class _SparseAverager(Stateful):
    """Averages the components that the workers extract from their residuals."""

    saved_attributes = saved_as(residual="_residual")

    def __init__(self, node: Node, task: Task, sparse: _SparseAveraging, like: PyTree, name: str) -> None:
        self._node, self._decay, self._name = node, sparse.decay, name
        self._rows = list(task.blocks(node.world_size).weights)
        self._extract, self._merge = _compressor_kernels(replace(sparse.compressor, layout=task.model.layout))
        self._like = like  # the same on all ranks, so that a simulation merges once for all of them
        self._residual: Any = None

    async def __call__(self, own: PyTree, step: int, factor: Any = 1.0) -> Any:
        node = self._node
        residual = await node.compute(ZERO_RESIDUAL, own) if self._residual is None else self._residual
        message, self._residual = await node.compute(self._extract, residual, own, self._decay, factor)
        messages = await collectives.all_gather(node, message, tag=f"{self._name} {step}")
        return await node.compute(self._merge, messages, self._rows, self._like)


@functools.lru_cache(maxsize=16)
def _compressor_kernels(compressor: ChunkedTopK) -> tuple[Kernel, Kernel]:
    extract = Kernel("extract", lazy_jit(compressor.extract), "codec")
    return extract, Kernel("merge", lazy_jit(compressor.merge), "codec", is_reduction=True)


def _zero_residual(like: PyTree) -> Any:
    # Always float32, because bfloat16 rounds a decay of 0.999 to 1.
    return jax.tree.map(lambda leaf: jax.numpy.zeros(leaf.shape, "float32"), like)


def _tree_sign(tree: PyTree) -> Any:
    return jax.tree.map(jax.numpy.sign, tree)


ZERO_RESIDUAL: Final = Kernel("zeros", lazy_jit(_zero_residual))
SIGNS: Final = Kernel("signs", lazy_jit(_tree_sign))
