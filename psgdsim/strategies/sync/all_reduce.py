"""Bulk-synchronous SGD: every rank computes a gradient and applies the mean over all ranks."""

from __future__ import annotations

from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.lazy import jnp
from psgdsim.base.types import Params
from psgdsim.base.units import Duration, Size
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.data.blocks.assignment import AssignmentName, assign
from psgdsim.strategies.base import Strategy, register_strategy, with_accumulation
from psgdsim.strategies.capabilities import Engines, Models, Needs, Recovery, Shard, Steps, Updates
from psgdsim.strategies.common.averaging import Algorithm, Averager, Reducer, check_pieces
from psgdsim.strategies.common.elastic import RESET, MinWorkers, elastic, refuse_beside
from psgdsim.strategies.common.fusing import SUPPORTED, can_fuse
from psgdsim.strategies.common.gradients import Blocks, Contribution, MicroBatches
from psgdsim.strategies.common.parameters import Channels, RingChunk
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.state import Stateful, saved_as, unequal
from psgdsim.strategies.sync.overlap import Buckets, DoubleBuffer
from psgdsim.strategies.sync.sharded import ShardedMean, Sharding


@register_strategy("all_reduce")
def all_reduce(
    algorithm: Algorithm = "auto",
    redundancy: Annotated[int, Field(ge=1)] = 1,
    assignment: AssignmentName = "cyclic",
    group_size: Annotated[int, Field(ge=1)] | None = None,
    segments: Annotated[int, Field(ge=1, le=4096)] | None = None,
    *,
    accumulation: Annotated[int, Field(ge=1)] = 1,
    bucket_size: Annotated[Size, Field(gt=0)] | None = None,
    double_buffer: bool = False,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    round_time: Duration | None = None,
    extra_bytes: Annotated[Size, Field(ge=4)] | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Average the gradients of all ranks in every step: synchronous SGD without a server.

    `w <- w - eta sum_b (samples_b / samples) g_b(w)` over all blocks b of samples. docs/strategies.md lists the time
    and the bytes of each algorithm.

    With `bucket_size`, communication overlaps with the backward pass. A third of the compute time goes to the forward
    pass; the rest is divided among the model's stages by their number of multiplications, from the last stage to the
    first. The sum of a bucket starts once its layers are done and the previous sum has finished. A codec keeps a
    separate state for each bucket.

    With `double_buffer`, a step takes the longer of computing and summing, and gradients are applied one step late:
    w_{t+1} = w_t - eta g(w_{t-1}). The first step has no gradient to apply, so T steps make T - 1 updates; `staleness`
    is 0 at first and 1 from the third step on.

    Bytes per step: 2 (N-1) m for N ranks and m bytes of gradient with `ring` and most others; N (N-1) m with
    `broadcast` over unicast.

    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005; Patarasuk and Yuan, JPDC 69(2), 2009 (ring); Li et al.,
    VLDB 2020, arXiv 2006.15704 (buckets); Li et al., NeurIPS 2018, arXiv 1811.03619 (double buffer: Pipe-SGD, K = 2).

    Note:
        With `bucket_size`, the backward pass of a stage computes the stage's activations again from its inputs, but no
        matrix product twice. A PyTorch module, and any model with dropout, state or augmentation, computes its gradient
        in one call. The simulated clock then releases its arrays in reverse order of use, or of registration as in
        PyTorch's DDP; real mode sends the same buckets after that call, without overlap.

    Args:
        algorithm: `auto`, `ring` if the codec's payloads can be summed and `broadcast` otherwise; the run's
            scenario.yaml shows the choice. `broadcast`, every rank sends its encoded gradient to all others. `direct`,
            parts go straight to the rank that adds them up, as in Hivemind; if payloads cannot be summed, it decodes
            them and encodes their mean again, as in torchft. All other algorithms need a codec whose payloads can be
            summed: `ring`, as few bytes as `direct`; `recursive_doubling`, fewest messages in a row;
            `halving_doubling`, few of both; `tree`, up and down a binomial tree; `pipelined_tree`, in segments along
            two trees; `hierarchical`, within groups, then between all ranks of the groups; `leaders`, within groups,
            then between their first ranks.
        redundancy: number of ranks that compute each block. More than 1 costs compute time and gains nothing here; the
            strategies `gradient_coding` and `coded_shuffle` make use of it.
        assignment: which ranks compute which blocks if `redundancy` is more than 1.
        group_size: neighbouring ranks per group, for `hierarchical` (a divisor of world_size) and `leaders`.
        segments: segments per half of the gradient, for `pipelined_tree`; 8 if null.
        accumulation: number of micro-batches that a rank's samples are computed in, one after the other, before
            gradients are exchanged. Needs less memory for activations; time and results are the same, except for
            rounding. `batch_size` counts the samples of all micro-batches.
        bucket_size: smallest size of a bucket of gradients, such as 25 MiB; null sums all gradients at once at the end.
        double_buffer: whether to sum the gradients of a step while the next ones are computed.
        channels: for `ring` with `chunk`: rings side by side, each for its share of the gradient; 1 if null.
        chunk: for `ring`: the amount each channel forwards at once while more is in flight, such as 1 MiB, as in NCCL;
            null forwards whole parts. Affects only simulated times.
        shard: such as `{stage: 3, group: 8}`: groups of neighbouring ranks divide the model, as in ZeRO, FSDP and HSDP.
            `algorithm` and the codec then apply between the groups. For the model `sized`, or with `timed_as`; affects
            only times, bytes and memory.
        round_time: fixed overhead per step besides compute and network time, such as Hivemind's search for peers.
        extra_bytes: size of additional data summed in each step, such as a model's buffers. It uses the same algorithm
            but no codec, consists of zeros, and affects only time and bytes.
        on_peer_loss: `fail`, losing a worker ends the run; `drop`, the others repeat the step without it, and it may
            rejoin; `wait`, they pause until it is back. Groups that no longer fit the workers fall back to a ring.
        min_workers: with `drop` or `wait`, training pauses while there are fewer workers.
    """
    refuse_beside(on_peer_loss, redundancy=redundancy > 1)
    if algorithm == "auto" and extra_bytes:
        algorithm = "ring"
    if extra_bytes is not None and (algorithm == "broadcast" or double_buffer):
        raise ValueError("extra_bytes: expected neither algorithm 'broadcast' nor double_buffer beside it")
    reducer = Reducer(algorithm, group_size, segments).in_chunks(channels, chunk, is_sharded=shard is not None)
    overlap = bucket_size, double_buffer, None if shard is None else Sharding(shard, reducer.chunk)
    plan = _Plan(reducer, redundancy, assignment, accumulation, *overlap, round_time, extra_bytes)
    is_plain = redundancy == accumulation == 1 and not (any(overlap) or extra_bytes)
    strategy = reducer.strategy(
        plan.work,
        check=plan.check,
        steps=Steps(num_blocks=plan.num_blocks, repeats_from=None if double_buffer else 1, redundancy=redundancy),
        updates=Updates(is_in_pieces=bucket_size is not None),
        needs=Needs(
            plain_ring=shard is not None, idle_keys={"assignment": "without redundancy"} if redundancy == 1 else {}
        ),
        engines=Engines(vectorized=reducer.is_vectorizable and is_plain),
        models=Models(evaluates_average=True, averages_state=not double_buffer, shard=shard),
        recovery=Recovery(invariant=lambda states: unequal("optimizer states", (own.opt_state for own, _ in states))),
    )
    strategy = with_accumulation(strategy, accumulation)
    return elastic(strategy, on_peer_loss, min_workers, shared=lambda state: (state[0], RESET), keeps_feedback=True)


def _zeros(num: int) -> Any:
    return jnp.zeros(num, jnp.float32)


_ZEROS = Kernel("zeros", _zeros)


@dataclass(frozen=True)
class _Plan:
    """The settings of the strategy."""

    reducer: Reducer
    redundancy: int
    assignment: AssignmentName
    accumulation: int
    bucket_size: float | None
    double_buffer: bool
    sharding: Sharding | None
    round_time: float | None
    extra_bytes: float | None

    def check(self, world_size: int, codec: Codec) -> None:
        """Validate the settings for this world size and codec, or raise `ValueError`."""
        assign(self.assignment, world_size, self.redundancy)
        self.reducer.check(
            world_size if self.sharding is None else self._check_shard(self.sharding, world_size, codec), codec
        )
        ways = {"redundancy": self.redundancy, "accumulation": self.accumulation, "bucket_size": self.bucket_size}
        used = [name for name, value in ways.items() if value not in (1, None)]
        if len(used) > 1:
            raise ValueError(f"{used[1]}: expected at most one of {', '.join(ways)}; got {' and '.join(used)}")
        if self.double_buffer and self.bucket_size is not None:
            raise ValueError("double_buffer: expected false with bucket_size; got true")
        if self.bucket_size is not None:
            check_pieces("bucket_size", codec)

    def _check_shard(self, sharding: Sharding, world_size: int, codec: Codec) -> int:
        """Return the number of groups, or raise `ValueError` if a setting would be ignored."""
        others = {"redundancy": self.redundancy > 1, "bucket_size": self.bucket_size}
        for name, is_used in (others | {"double_buffer": self.double_buffer, "extra_bytes": self.extra_bytes}).items():
            if is_used:
                raise ValueError(f"{name}: expected none beside shard, which sums the gradient layer by layer")
        check_pieces("shard", codec)
        num_groups = sharding.check(world_size)
        if num_groups == 1 < world_size and not (codec.is_identity and self.reducer.algorithm in ("auto", "ring")):
            raise ValueError(
                f"shard.group: expected less than world_size ({world_size}) beside a codec or an algorithm, which "
                "apply between groups; within a group, the model's dtype sets the bytes"
            )
        return num_groups

    def num_blocks(self, world_size: int) -> int:
        """Return the number of blocks that a step's samples are split into."""
        return len(assign(self.assignment, world_size, self.redundancy).holders)

    async def work(self, node: Node, task: Task) -> None:
        """Run the training loop."""
        # With buckets or shards, the two models of `timed_as` differ within a step.
        inner, run = (node.unpaired, node.as_one) if self.bucket_size or self.sharding else (node, _as_it_is)
        init = inner.compute(task.init, 0, None) if self.sharding is None else self.sharding.init(inner, task, 0, None)
        state = await run(init)
        extra = None if self.extra_bytes is None else await node.compute(_ZEROS, round(self.extra_bytes / 4))
        mean = self._mean(inner, task)
        await run(mean.start(state.params))
        state, mean.snapshot = await node.restore((state, mean.snapshot))
        for step in task.steps():
            if self.round_time:
                await node.sleep(self.round_time)
            if extra is not None and self.bucket_size is not None:  # as individual messages, like the buckets
                await self.reducer.total(node, extra, tag=f"extra {step}")
            elif extra is not None:
                await node.collective(self.reducer.total, extra, tag=f"extra {step}")
            loss, state = await run(_step(inner, task, mean, state, step))
            node.record(loss=loss, staleness=mean.staleness(step))
            model = await task.evaluated(node, state)
            if not await node.checkpoint(step, [model], (state, mean.snapshot)):
                await mean.end()
                return

    def _mean(self, node: Node, task: Task) -> _Mean:
        if self.sharding is not None and not task.model.facts.has_values:
            return ShardedMean(node, task, self.reducer, self.sharding)
        if self.bucket_size is not None:
            return Buckets(node, task, self.reducer, self.bucket_size)
        contribution: Contribution
        if self.accumulation > 1:
            contribution = MicroBatches(node, task, self.accumulation)
        else:
            contribution = Blocks(node, task, assign(self.assignment, node.world_size, self.redundancy))
        return (DoubleBuffer if self.double_buffer else _InTurn)(node, task, self.reducer, contribution)


async def _step(node: Node, task: Task, mean: _Mean, state: TrainState, step: int) -> tuple[Any, Any]:
    """Return this rank's loss, and the state after applying the mean gradient, if there is one yet."""
    loss, gradient = await mean(state.params, step)
    if isinstance(mean, _InTurn) and mean.is_sum:
        return loss, await node.compute(task.apply_sum, state, gradient, 1 / node.world_size)
    return loss, state if gradient is None else await node.compute(task.apply, state, gradient)


async def _as_it_is(coroutine: Coroutine[Any, Any, Any]) -> Any:
    return await coroutine


class _InTurn(Stateful):
    """Computes this rank's gradient, then averages it, without overlap.

    Args:
        node: this rank.
        task: the training task.
        reducer: the averaging settings.
        contribution: computes this rank's gradient.

    Attributes:
        is_sum: whether calls return the sum of the gradients instead, to be weighted in the optimizer's step.
    """

    kept = saved_as(average="_average")
    is_sum = False

    def __init__(self, node: Node, task: Task, reducer: Reducer, contribution: Contribution) -> None:
        self._node, self._task, self._reducer, self._contribution = node, task, reducer, contribution
        self._average: Averager

    async def start(self, params: Params) -> None:
        """Initialize the codec state."""
        node, task, rows = self._node, self._task, self._contribution.rows
        is_fused = can_fuse(node, task, SUPPORTED | {"on_nonfinite"})  # the gradient is still a call of its own
        total = await self._reducer.start_sum(node, task, params, rows) if is_fused else None
        self.is_sum = total is not None
        self._average = total or await self._reducer.start(node, task, params, rows=rows)

    async def __call__(self, params: Params, step: int) -> tuple[Any, Any]:
        """Return this rank's loss and the mean gradient of all ranks."""
        loss, own = await self._contribution(params, step)
        return loss, await self._average(own, step)

    def staleness(self, _step: int) -> int:
        """Return 0: each step applies a gradient of the current model."""
        return 0

    async def end(self) -> None:
        """Do nothing: no sum outlives its step."""


_Mean = _InTurn | DoubleBuffer | Buckets | ShardedMean
