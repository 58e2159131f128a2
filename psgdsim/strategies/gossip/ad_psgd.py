"""Asynchronous gossip: each rank steps at its own pace, and pairs of ranks average their parameters."""

from __future__ import annotations

import functools
from typing import Any, Final, Literal

from psgdsim.base import rng
from psgdsim.base.lazy import jax
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Rank
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Kernel, Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Updates
from psgdsim.strategies.common.async_protocol import SerialJobs
from psgdsim.strategies.common.gradients import apply_locally, local_gradient
from psgdsim.strategies.gossip.graphs import MixingGraph, Neighbours

BipartiteName = Literal["ring", "complete", "custom"]

OFFER_TAG: Final = "offer"
"""The tag of an active rank's parameters. The payload is None once the rank has finished its steps."""

MEAN_TAG: Final = "mean"
"""The tag of the reply: the mean of the active and the passive rank's parameters."""


@register_strategy("ad_psgd")
@also_called("async_gossip")
def ad_psgd(graph: BipartiteName = "ring", edges: list[tuple[Rank, Rank]] | None = None) -> Strategy:
    """Update without waiting, and average with one random neighbour per step: AD-PSGD.

    Asynchronous decentralised parallel SGD. The edges of the graph join active ranks with passive ranks. While an
    active rank i computes its gradient g at x_i, it picks a random neighbour j, and both set `x_i, x_j <- (x_i + x_j) /
    2`. Every rank, active or passive, then applies `x <- x - eta g`. A passive rank answers one active rank after the
    other, also while it computes, so there is no deadlock. The exchange takes extra time only if it takes longer than
    the gradient. `staleness` is the number of averages between reading x_i and applying g.

    Without gradients, one average reduces the expected squared distance of the ranks from their mean by a factor of at
    most 1 - (1 - cos(2 pi / N)) / N on a ring of N ranks; on the complete graph by 1 - 1 / N, or by 1 - 1 / (N - 1)
    where ranks lie at random.

    Bytes per step: 2 m for each active rank, with m the bytes of the parameters.

    Source: Lian, Zhang, Zhang and Liu, ICML 2018, arXiv 1710.06952, algorithm 1 and section 3.

    Note:
        In the paper's experiments a separate thread averages as often as possible; here an active rank averages once
        per step. Every rank makes all steps of the run, and keeps answering until all have finished. The mean of the
        workers' latest models is evaluated after steps of rank 0, and when all have finished.

    Args:
        graph: `ring`, for an even number of ranks; `complete`, each even rank (active) with each odd one (passive); or
            `custom`. The group of rank 0 is the active one.
        edges: pairs of ranks for a `custom` graph; all its cycles must have even length.
    """
    mixing_graph = MixingGraph(graph, edges=edges)

    @functools.cache
    def partners(world_size: int) -> Neighbours:
        if graph == "complete":
            return [tuple(range(1 - rank % 2, world_size, 2)) for rank in range(world_size)]
        return mixing_graph.neighbours(world_size)

    @functools.cache
    def sides(world_size: int) -> list[bool]:
        return _bipartition(partners(world_size), graph)

    def check(world_size: int, codec: Codec) -> None:
        sides(world_size)
        if not codec.is_identity:
            raise ValueError("codec: ad_psgd sends parameters, as they are, not gradients; expected codec 'identity'")

    async def worker(node: Node, task: Task) -> None:
        kind = ActiveGossipWorker if sides(node.world_size)[node.rank] else PassiveGossipWorker
        await kind(node, task, partners(node.world_size)[node.rank]).run()

    return Strategy(
        worker,
        check,
        is_lock_step=False,
        models=Models(is_replicated=False),
        updates=Updates(is_encoded=False, is_weighted=False, sends_models=True, weighting="steps"),
    )


def _bipartition(graph: Neighbours, kind: BipartiteName) -> list[bool]:
    """Return whether each rank of a connected graph is on the same side as rank 0.

    Raises:
        ValueError: the graph is not bipartite.
    """
    sides, queue = {0: True}, [0]
    while queue:
        rank = queue.pop()
        for other in graph[rank]:
            if other not in sides:
                sides[other] = not sides[rank]
                queue.append(other)
            elif sides[other] == sides[rank]:
                raise ValueError(
                    f"graph: graph 'ring' needs an even world_size, so that active and passive ranks alternate; got "
                    f"{len(graph)}"
                    if kind == "ring"
                    else "edges: expected each to join an active rank and a passive one, so no cycle of odd length; "
                    f"got one through [{min(rank, other)}, {max(rank, other)}]"
                )
    return [sides[rank] for rank in range(len(graph))]


class _GossipWorker:
    """A rank that steps at its own pace, and averages with its `partners`."""

    def __init__(self, node: Node, task: Task, partners: tuple[int, ...]) -> None:
        self._node, self._task, self._partners = node, task, partners
        self.state: Any = None
        self._models: list[Params] = []
        self._num_averages = 0

    async def run(self) -> None:
        """Run all steps, then keep serving until every partner has finished."""
        node, task = self._node, self._task
        blocks = task.blocks(node.world_size)
        self.state = await node.restore(await node.compute(task.init, 0, None))
        self._start_jobs()
        for step in task.steps():
            before = self._num_averages
            loss, gradient = await self._compute(blocks.ids(step, node.rank), step)
            await self._apply(gradient)
            node.record(loss=loss, staleness=self._num_averages - before)
            self._models = [self.state.params]
            if not await node.checkpoint(step, self._models, self.state):
                break
        await self._finish_protocol()

    def _start_jobs(self) -> None:
        """Start background jobs."""

    async def _compute(self, ids: Array, step: int) -> Any:
        """Return the loss and the gradient of a step."""
        return await local_gradient(self._node, self._task, self.state.params, ids, step)

    async def _apply(self, gradient: Params) -> None:
        """Apply a gradient to the model."""
        self.state = await apply_locally(self._node, self._task, self.state, gradient)

    def _adopt_mean(self, mean: Any) -> None:
        """Replace the parameters with a pairwise mean."""
        self.state = self.state._replace(params=mean)
        self._models[:] = [mean]  # the node's list: the mean model includes averages between steps and after the last
        self._num_averages += 1

    async def _finish_protocol(self) -> None:
        """Finish the protocol with the partners."""
        raise NotImplementedError


class ActiveGossipWorker(_GossipWorker):
    """A rank that averages with a random passive partner, if any, while computing a gradient."""

    def __init__(self, node: Node, task: Task, partners: tuple[int, ...]) -> None:
        super().__init__(node, task, partners)
        self._generator = rng.stream(task.seed, "gossip partner", node.rank)
        if partners:  # a resumed run skips the draws already used
            self._generator.integers(len(partners), size=task.first_step - 1)

    async def _compute(self, ids: Array, step: int) -> Any:
        if not self._partners:
            return await super()._compute(ids, step)
        partner = self._partners[int(self._generator.integers(len(self._partners)))]
        _, result = await self._node.gather(self._average(partner), super()._compute(ids, step))
        return result

    async def _average(self, partner: int) -> None:
        """Average with a partner. Nothing else changes the model until the reply arrives."""
        await self._node.send(partner, self.state.params, tag=OFFER_TAG)
        self._adopt_mean((await self._node.recv(partner, tag=MEAN_TAG)).payload)
        self._node.record(partner=partner)

    async def _finish_protocol(self) -> None:
        await self._node.gather(*(self._node.send(partner, None, tag=OFFER_TAG) for partner in self._partners))


class PassiveGossipWorker(_GossipWorker):
    """A rank that answers averaging requests, even while computing and after the last step."""

    def __init__(self, node: Node, task: Task, partners: tuple[int, ...]) -> None:
        super().__init__(node, task, partners)
        self._updates = SerialJobs(node)

    def _start_jobs(self) -> None:
        self._listener = self._node.spawn(self._serve_offers())

    async def _serve_offers(self) -> None:
        """Answer active ranks one at a time until all have finished."""
        num_running = len(self._partners)
        while num_running:
            message = await self._node.recv(tag=OFFER_TAG)
            if message.payload is None:
                num_running -= 1
                continue
            mean = await self._updates.run(self._average, message)
            await self._node.send(message.src, mean, tag=MEAN_TAG)

    async def _average(self, offer: Message) -> Any:
        """Average with an active rank's parameters and return the mean."""
        mean = await self._node.compute(PAIR_MEAN, self.state.params, offer.payload)
        self._adopt_mean(mean)
        return mean

    async def _apply(self, gradient: Params) -> None:
        await self._updates.run(super()._apply, gradient)

    async def _finish_protocol(self) -> None:
        await self._listener.wait()


def _pair_mean(params: Params, others: Any) -> Any:
    return jax.tree.map(lambda local, remote: (local + remote) / 2, params, others)


PAIR_MEAN: Final = Kernel("halfway", lazy_jit(_pair_mean), is_concurrent=True)
"""The mean of two models, computed concurrently with the gradient."""
