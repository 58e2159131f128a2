"""Gossip with any codec: ranks average public copies of their models, kept up to date by encoded differences."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Rank, Share
from psgdsim.base.types import Params
from psgdsim.codecs.base import Codec
from psgdsim.core.collectives.neighbours import GossipGraph, GossipNeighbourhood
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Engines, Models, Needs, Steps, Updates
from psgdsim.strategies.common.gradients import apply_locally, local_gradient
from psgdsim.strategies.common.ops import ADD_CHANGE, DIFFERENCE
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.gossip.d_psgd import MixTiming, TorusExtent
from psgdsim.strategies.gossip.graphs import GraphName, MixingGraph


@register_strategy("choco_sgd")
@also_called("choco", {"gamma": "consensus_rate"})
def choco_sgd(
    consensus_rate: Share = 0.2,
    graph: GraphName = "ring",
    mix: MixTiming = "after_step",
    *,
    dims: Annotated[list[TorusExtent], Field(min_length=1, max_length=8)] | None = None,
    degree: Annotated[int, Field(ge=2)] | None = None,
    graph_seed: Annotated[int, Field(ge=0)] | None = None,
    edges: list[tuple[Rank, Rank]] | None = None,
    weights: list[Share] | None = None,
) -> Strategy:
    """Average with the neighbours in a graph, sending only compressed differences: CHOCO-SGD.

    Rank i and its neighbours keep a copy y_i of the parameters x_i. After an optimizer step, rank i sends
    `q = C(x_i - y_i)`, all holders of the copy add q to y_i, and `x_i <- x_i + gamma sum_j W_ij (y_j - y_i)`, with W as
    in `d_psgd`. Mixing keeps the mean over all ranks, whatever the codec C drops. With a contraction such as `top_k` or
    `scaled_sign` and a small enough gamma, ranks converge to that mean; do not add `error_feedback`. With `identity`
    and gamma = 1 this is `d_psgd`.

    Bytes per step: one payload for each rank and neighbour.

    Source: Koloskova, Stich and Jaggi, ICML 2019, arXiv 1902.00340.

    Note:
        Copies begin at the initial parameters, as in the authors' code, not at 0. The result is the mean model.

    Args:
        consensus_rate: gamma; the more the codec drops, the smaller it must be.
        graph: as in `d_psgd`.
        mix: `after_step`, as above; `with_step`, q is that of x_i before the step, and is sent while the gradient is
            computed, which gives the iterates of the authors' code for convex problems.
        dims: as in `d_psgd`.
        degree: as in `d_psgd`.
        graph_seed: as in `d_psgd`.
        edges: as in `d_psgd`.
        weights: as in `d_psgd`.
    """
    mixing_graph = MixingGraph(graph, dims, degree, graph_seed or 0, edges, weights)

    @functools.cache
    def mixing(world_size: int) -> GossipGraph:
        rows = enumerate(mixing_graph.mixing(world_size))
        return GossipGraph([_consensus_weights(rank, row, consensus_rate) for rank, row in rows])

    def check(world_size: int, _codec: Codec) -> None:
        mixing(world_size)

    async def worker(node: Node, task: Task) -> None:
        blocks, state = task.blocks(node.world_size), await node.compute(task.init, 0, None)
        copies = _PublicCopies(node, task, mixing(node.world_size))
        await copies.start(state.params)
        state, copies.snapshot = await node.restore((state, copies.snapshot))
        for step in task.steps():
            exchanges = [copies.exchange(state.params, step)] if mix == "with_step" else []
            computing = local_gradient(node, task, state.params, blocks.ids(step, node.rank), step)
            *_, (loss, gradient) = await node.gather(*exchanges, computing)
            state = await apply_locally(node, task, state, gradient)
            if mix == "after_step":
                await copies.exchange(state.params, step)
            state = state._replace(params=await copies.consensus_step(state.params))
            node.record(loss=loss)
            if not await node.checkpoint(step, [state.params], (state, copies.snapshot)):
                return

    return Strategy(
        worker,
        check,
        models=Models(is_replicated=False),
        updates=Updates(is_weighted=False, has_feedback=True, weighting="steps"),
        steps=Steps(depends_on_time=False),
        engines=Engines(vectorized=True),
        needs=Needs(idle_keys=mixing_graph.idle_keys),
    )


def _consensus_weights(rank: int, row: Mapping[int, float], rate: float) -> dict[int, float]:
    """Return the weights of the differences to each neighbour, and then that of the rank's own parameters."""
    return {other: rate * weight for other, weight in row.items() if other != rank} | {rank: 1.0}


class _PublicCopies(Stateful):
    """Public copies of the parameters of a rank and its neighbours."""

    saved_attributes = saved_as(copies="_copies", encoder="_encoder", decoders="_decoders")

    def __init__(self, node: Node, task: Task, graph: GossipGraph) -> None:
        self._node, self._task = node, task
        self._neighbours = GossipNeighbourhood.of(node, graph)

    async def start(self, params: Params) -> None:
        self._copies = dict.fromkeys([self._neighbours.own, *self._neighbours.sources], params)
        self._encoder = await self._node.compute(self._task.init_codec, params)
        self._decoders = dict.fromkeys(self._copies, self._encoder)

    async def exchange(self, params: Params, step: int) -> None:
        """Exchange encoded differences, which move each copy towards the tracked parameters."""
        node, task = self._node, self._task
        own = self._neighbours.own
        tag = f"difference {step}"
        difference = await node.compute(DIFFERENCE, params, self._copies[own])
        sent, self._encoder = await node.compute(task.encode, difference, self._encoder, node.rank, step)
        messages = await self._neighbours.exchange(sent, tag)
        for src, payload in [(own, sent), *((message.src, message.payload) for message in messages)]:
            change, self._decoders[src] = await node.compute(
                task.decode, payload, self._decoders[src], self._copies[src]
            )
            self._copies[src] = await node.compute(ADD_CHANGE, self._copies[src], change)

    async def consensus_step(self, params: Params) -> Any:
        """Return the parameters after a consensus step on the differences between the neighbours' copies and ours."""
        own = self._neighbours.own
        trees = self._copies | {own: params}
        return await self._neighbours.mix_differences(self._task.weighted_sum, DIFFERENCE, trees, self._copies[own])
