"""Streaming DiLoCo: model fragments are averaged in turn, overlapped with training."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.arrays.layout import Layout
from psgdsim.base.arrays.trees import array_nbytes
from psgdsim.base.lazy import jax
from psgdsim.base.parts.settings import Decay, Positive
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.codec_kernels import UPLINK
from psgdsim.core.node import Kernel, Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Recovery, Shard, StaggeredExchanges, Steps, Updates
from psgdsim.strategies.common.averaging import AllReduceAlgorithm, Reducer, check_accepts_pieces, gathering_algorithm
from psgdsim.strategies.common.elastic import RESET, MinWorkers, elastic
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.ops import DIFFERENCE
from psgdsim.strategies.common.parameters import Channels, GroupSize, Period, RingChunk, Segments
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.state import Stateful, describe_mismatch, saved_as
from psgdsim.strategies.local.islands import with_islands
from psgdsim.strategies.local.outer_optimizers import OuterOptimizer, choose_outer_optimizer, momentum_optimizer
from psgdsim.strategies.symmetric import Symmetric
from psgdsim.strategies.sync.overlap import BackgroundAverager


@register_strategy("streaming_diloco")
def streaming_diloco(
    period: Period = 100,
    fragments: Annotated[int, Field(ge=1, le=10_000)] = 3,
    delay: Annotated[int, Field(ge=0)] = 1,
    mixing: Annotated[float, Field(ge=0, lt=1)] = 0.5,
    *,
    outer_learning_rate: Positive = 0.4,
    outer_momentum: Decay = 0.9,
    outer_optimizer: Optimizer | None = None,
    algorithm: AllReduceAlgorithm = "auto",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Average one model fragment at a time, overlapped with training: Streaming DiLoCo.

    The model's arrays are split into P fragments of about equal size. Every H steps, the outer optimizer applies a
    fragment's pseudo-gradient, as in `diloco`. The fragments take turns, H / P steps apart. Each exchange overlaps with
    the next tau steps. Then each worker mixes the result into its own parameters: `theta_i <- alpha theta_i + (1 -
    alpha) theta`. With P = 1, tau = 0 and alpha = 0 this is `diloco`. Evaluation uses theta. The last step averages all
    fragments.

    Bytes per step: the same as `local_sgd`, but only m / P at a time, so the network may be P times slower. Each
    exchange also has tau more steps to finish.

    Source: Douillard et al., "Streaming DiLoCo with overlapping communication", arXiv 2501.18512, algorithm 2.

    Note:
        The paper assigns whole transformer blocks round-robin; here arrays are assigned by size, largest first. The
        paper sends 4 bits per value; here the scenario's `codec` decides.
        In the paper's example no fragment is sent before step H; here the first is sent at step H / P.

    Args:
        period: local steps between two exchanges of a fragment, H.
        fragments: P.
        delay: steps between the beginning of an exchange and the use of its result, tau; less than `period`.
        mixing: alpha, the weight of a worker's own parameters.
        outer_learning_rate: as in `diloco`.
        outer_momentum: as in `diloco`.
        outer_optimizer: as in `diloco`. It treats each fragment as a model with unnamed arrays: `clip_norm` applies per
            fragment, patterns match nothing, and `muon` knows only the embeddings that the model's layout declares.
        algorithm: how changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
        channels: as in `all_reduce`.
        chunk: as in `all_reduce`.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`.
        min_workers: as in `all_reduce`.
    """
    if delay >= period:
        raise ValueError(f"delay: expected less than the period, {period}; got {delay}")
    if fragments > period:
        raise ValueError(f"fragments: expected at most one per step of a period, {period}; got {fragments}")
    reducer = Reducer(algorithm, group_size, segments).with_chunks(channels, chunk, is_sharded=shard is not None)
    outer = choose_outer_optimizer(
        outer_optimizer, momentum_optimizer(outer_learning_rate, outer_momentum), default_rate=0.4
    )

    async def worker(node: Node, task: Task) -> None:
        blocks = task.blocks(node.world_size)
        state = await node.compute(task.init, 0, None)
        model = _StreamingModel(node, task, _resolve_algorithm(reducer, node.world_size, task.codec), outer, mixing)
        await model.start(state.params, fragments)
        state, model.snapshot = await node.restore((state, model.snapshot))
        for step in task.steps():
            loss, state = await local_step(node, task, state, blocks.ids(step, node.rank), step)
            is_last = step >= task.schedule.last_step or await node.is_last(step)
            params = await model.end_step(state.params, step, period, delay, is_last=is_last)
            state = state._replace(params=params)
            node.record(loss=loss)
            if not await node.checkpoint(step, [model.shared_params(params)], (state, model.snapshot)):
                await model.finish()
                return

    def is_local(task: Task, step: int) -> bool:
        num = min(fragments, len(task.backward.leaf_nbytes))
        return all((step - _first_exchange_step(i, num, period) - delay) % period for i in range(num))

    def changes_model(task: Task, _world_size: int, step: int) -> bool:
        return step > delay and not is_local(task, step)

    turns = StaggeredExchanges(delay, shortest=fragments * max(2, delay + 1))
    strategy = reducer.make_strategy(
        Symmetric(worker),
        check=partial(_check_codec, reducer),
        steps=Steps(
            period=period,
            changes_model=changes_model,
            may_drift=True,
            turns=turns if turns.shortest <= period else None,
            has_own_optimizer=True,
        ),
        updates=Updates(is_in_pieces=True, fragments=fragments, weighting="mean"),
        recovery=Recovery(invariant=_find_state_mismatch),
        choose=lambda size, codec: {"algorithm": _resolve_algorithm(reducer, size, codec).algorithm},
    )
    strategy = with_islands(strategy, shard, reducer.chunk)
    return elastic(
        strategy, on_peer_loss, min_workers, is_local=is_local, shared=_reset_codec_states, keeps_feedback=True
    )


def _first_exchange_step(fragment: int, num: int, period: int) -> int:
    """Return the step at which the first exchange of one of `num` fragments begins."""
    return (fragment + 1) * period // num


def _reset_codec_states(saved: Any) -> Any:
    """Return a worker's state for a new view, in which the exchanges in flight begin again."""
    state, model = saved
    fragments = [part | {"channel": part["channel"] | {"coder": RESET}} for part in model["fragments"]]
    return state, {"fragments": fragments}


def _find_state_mismatch(states: Sequence[Any]) -> str | None:
    """Return a flaw unless all members have the same outer momenta, and the same exchanges in flight."""
    models = [model["fragments"] for _, model in states]
    if len({tuple(part["channel"].get("step") for part in parts) for parts in models}) > 1:
        return "the members have different exchanges in flight"
    return describe_mismatch("outer states", ([part["momentum"] for part in parts] for parts in models))


def _resolve_algorithm(reducer: Reducer, world_size: int, codec: Codec) -> Reducer:
    """Resolve the algorithm `auto`: a fragment is gathered, unless it is summed in one round or has low rank."""
    if reducer.algorithm != "auto":
        return reducer
    is_summed = codec.is_summable or codec.is_structured
    return replace(reducer, algorithm="ring" if is_summed else gathering_algorithm(codec, world_size))


def _check_codec(reducer: Reducer, world_size: int, codec: Codec) -> None:
    check_accepts_pieces("codec", codec)
    _resolve_algorithm(reducer, world_size, codec).check(world_size, codec)


@dataclass
class _ModelFragment(Stateful):
    """A subset of the model's arrays that is averaged in one exchange.

    Args:
        leaf_indices: the arrays' leaf indices in the model.
        layout: the arrays' layout.
        channel: averages the changes to the arrays.
        shared: the arrays that all workers agree on.
        momentum: the outer optimizer's state.
    """

    saved_attributes = saved_as(channel="channel", shared="shared", momentum="momentum")

    leaf_indices: Sequence[int]
    layout: Layout
    channel: BackgroundAverager
    shared: list[Any]
    momentum: Any


class _StreamingModel(Stateful):
    """A worker's model, in fragments, with the settings of `streaming_diloco`."""

    saved_attributes = saved_as(fragments="_parts")

    def __init__(self, node: Node, task: Task, reducer: Reducer, outer: OuterOptimizer, mixing: float) -> None:
        self._node, self._task, self._reducer, self._outer, self._mixing = node, task, reducer, outer, mixing
        self._parts: list[_ModelFragment] = []

    async def start(self, params: Params, num: int) -> None:
        """Assign the arrays to fragments."""
        node, leaves = self._node, jax.tree.leaves(params)
        for i, indices in enumerate(balance_bins([array_nbytes(leaf) for leaf in leaves], num)):
            layout = self._task.model.layout.of_list(params, indices)
            channel, shared = self._make_averager(f"fragment {i}", layout), [leaves[index] for index in indices]
            await channel.start(shared)
            self._parts.append(_ModelFragment(indices, layout, channel, shared, await self._outer.start(node, shared)))

    def _make_averager(self, name: str, layout: Layout) -> BackgroundAverager:
        node, task = self._node, self._task
        coding, weights = task.coding(task.codec, f"{UPLINK}, {name}", layout), task.blocks(node.world_size).weights
        return BackgroundAverager(node, self._reducer.background_coder(node, task, coding, weights), name)

    async def end_step(self, params: Params, step: int, period: int, delay: int, *, is_last: bool) -> Any:
        """Begin and end the due exchanges (all are due in the last step); return the worker's parameters."""
        leaves, structure = jax.tree.flatten(params)
        for i, part in enumerate(self._parts):
            begin = _first_exchange_step(i, len(self._parts), period)
            if part.channel.is_in_flight and (is_last or (step - begin - delay) % period == 0):
                await self._finish_exchange(part, leaves)
            if is_last or (step - begin) % period == 0:
                local = [leaves[index] for index in part.leaf_indices]
                await part.channel.begin(await self._node.compute(DIFFERENCE, local, part.shared), step)
                if is_last or not delay:
                    await self._finish_exchange(part, leaves)
        return jax.tree.unflatten(structure, leaves)

    async def finish(self) -> None:
        """Finish the in-flight exchanges when a target stops the run, so that byte counts do not depend on timing."""
        for part in self._parts:
            await part.channel.end()

    async def _finish_exchange(self, part: _ModelFragment, leaves: list[Any]) -> None:
        """Apply the outer step to a fragment, and mix the result into the worker's parameters."""
        node, change = self._node, await part.channel.end()
        part.shared, part.momentum = await self._outer.apply(node, part.shared, part.momentum, change, part.layout)
        local = [leaves[index] for index in part.leaf_indices]
        mixed = await node.compute(MIX, local, part.shared, self._mixing)
        for index, leaf in zip(part.leaf_indices, mixed, strict=True):
            leaves[index] = leaf

    def shared_params(self, params: Params) -> Any:
        """Return the model that all workers agree on; `params` provides the tree structure."""
        by_index = {
            index: leaf for part in self._parts for index, leaf in zip(part.leaf_indices, part.shared, strict=True)
        }
        return jax.tree.unflatten(jax.tree.structure(params), [by_index[i] for i in range(len(by_index))])


def balance_bins(sizes: Sequence[int], num: int) -> list[list[int]]:
    """Assign items to at most `num` bins greedily: the largest first, each to the bin that is currently smallest.

    Returns:
        The item indices in each bin, ascending.

    Example:
        >>> balance_bins([5, 1, 3, 3], 2)
        [[0, 1], [2, 3]]
    """
    bins: list[list[int]] = [[] for _ in range(min(num, len(sizes)))]
    for index in sorted(range(len(sizes)), key=lambda index: -sizes[index]):
        min(bins, key=lambda items: sum(sizes[item] for item in items)).append(index)
    return [sorted(items) for items in bins]


def _interpolate_trees(local: PyTree, shared: Any, share: Any) -> Any:
    return jax.tree.map(lambda a, b: (share * a + (1 - share) * b).astype(a.dtype), local, shared)


MIX = Kernel("mix", lazy_jit(_interpolate_trees))
"""`(local, shared, share) -> tree`: `share * local + (1 - share) * shared`."""
