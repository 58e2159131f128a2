"""Gossip: every rank holds a separate model and averages with a few other ranks, without a server."""

from __future__ import annotations

import functools
import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Annotated, Any, Final, Literal

from pydantic import Field

from psgdsim.base.arrays.per_rank import pick
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Rank, Share
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.collectives.neighbours import GossipGraph, GossipNeighbourhood
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Engines, Models, Needs, Recovery, Steps, Updates
from psgdsim.strategies.common.elastic import RESET, MinWorkers, elastic
from psgdsim.strategies.common.gradients import apply_locally, local_gradient
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.state import Stateful, describe_mismatch, saved_as
from psgdsim.strategies.gossip.graphs import (
    DirectedName,
    GraphName,
    MixingGraph,
    Neighbours,
    directed_graphs,
    reverse_graph,
)
from psgdsim.strategies.other_names import GOSSIP_ALIASES

TorusExtent = Annotated[int, Field(ge=1, le=100_000)]
MixTiming = Literal["with_step", "after_step"]


# --- D-PSGD -------------------------------------------------------------------------------------------------------


@register_strategy("d_psgd")
@also_called("gossip gossip_sgd decentralized decentralised decentralized_sgd dsgd", GOSSIP_ALIASES)
def d_psgd(
    graph: GraphName = "ring",
    mix: MixTiming = "with_step",
    dims: Annotated[list[TorusExtent], Field(min_length=1, max_length=8)] | None = None,
    degree: Annotated[int, Field(ge=2)] | None = None,
    graph_seed: Annotated[int, Field(ge=0)] | None = None,
    edges: list[tuple[Rank, Rank]] | None = None,
    weights: list[Share] | None = None,
    *,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Average the parameters with those of the neighbours in a graph in every step: D-PSGD.

    Decentralised parallel SGD: `x_i <- sum_j W_ij x_j - eta g_i(x_i)`. W is symmetric and doubly stochastic, so the
    mean over all ranks moves as in synchronous SGD. An edge has the Metropolis weight 1 / (1 + the larger degree of its
    ends), 1/3 on a ring. Without gradients, the distance of the ranks from their mean shrinks per step at least by the
    second largest absolute eigenvalue of W, (1 + 2 cos(2 pi / N)) / 3 on a ring of N ranks. The graph only says who
    communicates with whom; the scenario's `topology` says how long communication takes.

    Bytes per step: m for each rank and neighbour, so 2 N m on a ring; N m where the network copies multicasts.

    Source: Lian et al., NIPS 2017, arXiv 1705.09056.

    Note:
        The result is the mean of the ranks' models. The codec encodes parameters, not differences, so an inexact codec
        such as `top_k` destroys the model. Each rank has its own optimizer state.

    Args:
        graph: `ring`, `torus`, `exponential` (the ranks 1, 2, 4, ... away), `complete`, `random_regular` or `custom`.
        mix: `with_step`, exchange parameters while gradients are computed, as above; `after_step`, exchange them after
            the step, `x_i <- sum_j W_ij (x_j - eta g_j(x_j))`, which is synchronous SGD on the complete graph.
        dims: ranks along each dimension of a `torus`, such as [4, 4].
        degree: neighbours of each rank in a `random_regular` graph.
        graph_seed: seed of the `random_regular` graph; null for the scenario's.
        edges: pairs of ranks for a `custom` graph.
        weights: weights of the edges of a `custom` graph; those of a rank add up to at most 1, and the rest is the
            weight of its own parameters.
        on_peer_loss: as in `all_reduce`. The graph is laid over the workers that are present; if it does not fit their
            number, they form a ring.
        min_workers: as in `all_reduce`.
    """
    mixing_graph = MixingGraph(graph, dims, degree, graph_seed or 0, edges, weights)

    @functools.cache
    def mixing(world_size: int) -> GossipGraph:
        try:
            return GossipGraph(mixing_graph.mixing(world_size))
        except ValueError:  # only after a loss, because `check` has passed
            return GossipGraph(MixingGraph("ring").mixing(world_size))

    def check(world_size: int, _codec: Codec) -> None:
        mixing_graph.mixing(world_size)

    async def worker(node: Node, task: Task) -> None:
        blocks = task.blocks(node.world_size)
        state = await node.compute(task.init, 0, None)
        mixer = _NeighbourMixer(node, task, mixing(node.world_size))
        await mixer.start(state.params)
        state, mixer.snapshot = await node.restore((state, mixer.snapshot))
        for step in task.steps():
            computing = local_gradient(node, task, state.params, blocks.ids(step, node.rank), step)
            if mix == "with_step":
                mixed, (loss, gradient) = await node.gather(mixer(state.params, step), computing)
                state = await apply_locally(node, task, state._replace(params=mixed), gradient)
                del mixed
            else:
                loss, gradient = await computing
                state = await apply_locally(node, task, state, gradient)
                state = state._replace(params=await mixer(state.params, step))
            del gradient  # or it would stay in memory beside the next one
            node.record(loss=loss)
            if not await node.checkpoint(step, [state.params], (state, mixer.snapshot)):
                return

    strategy = Strategy(
        worker,
        check,
        models=Models(is_replicated=False, averages_state=mix == "after_step"),
        updates=Updates(is_weighted=False, sends_models=True, weighting="steps"),
        steps=Steps(depends_on_time=False),
        engines=Engines(vectorized=True),
        recovery=Recovery(invariant=_decoder_mismatch),
        needs=Needs(idle_keys=mixing_graph.idle_keys),
    )
    return elastic(strategy, on_peer_loss, min_workers, shared=lambda state: (state[0], RESET), keeps_feedback=True)


def _decoder_mismatch(states: Sequence[Any]) -> str | None:
    """Return a flaw unless all neighbours of a rank decode its messages alike; otherwise the mean would drift."""
    decoders = [mixer["decoders"] for _, mixer in states]
    copies = ([by_src[src] for by_src in decoders if src in by_src] for src in range(len(states)))
    flaws = (describe_mismatch("decoders", of_sender) for of_sender in copies)
    return next(filter(None, flaws), None)


class _NeighbourMixer(Stateful):
    """Average the parameters of a rank and its neighbours."""

    saved_attributes = saved_as(encoder="_encoder", decoders="_decoders")

    def __init__(self, node: Node, task: Task, graph: GossipGraph) -> None:
        self._node = node
        self._task = task
        self._neighbours = GossipNeighbourhood.of(node, graph)

    async def start(self, params: Params) -> None:
        self._encoder = await self._node.compute(self._task.init_codec, params)
        self._decoders = dict.fromkeys(self._neighbours.sources, self._encoder)

    async def __call__(self, params: Params, step: int) -> Any:
        node, task = self._node, self._task
        tag = f"params {step}"
        payload, self._encoder = await node.compute(task.uplink.whole.encode, params, self._encoder, node.rank, step)
        models = {self._neighbours.own: params}
        for message in await self._neighbours.exchange(payload, tag):
            src, decoder = message.src, self._decoders[message.src]
            models[src], self._decoders[src] = await node.compute(task.decode, message.payload, decoder, params)
        return await self._neighbours.mix(task.weighted_sum, models)


# --- SGP ----------------------------------------------------------------------------------------------------------


def _unit_weight() -> Any:
    return jnp.float32(1)


def _divide_by_weight(params: Params, weight: Any) -> Any:
    return jax.tree.map(lambda leaf: (leaf / weight).astype(leaf.dtype), params)


UNIT_WEIGHT: Final = Kernel("one", lazy_jit(_unit_weight))
DIVIDE: Final = Kernel("divide", lazy_jit(_divide_by_weight))

WEIGHT_TOLERANCE: Final = 1e-2
"""The tolerance for the sum of the weights: a rounded share such as 1/3 moves the sum by 3e-8 in every step."""


@register_strategy("sgp")
@also_called("push_sum stochastic_gradient_push")
def sgp(
    graph: DirectedName = "one_peer_exponential",
    tau: Annotated[int, Field(ge=0, le=1000)] = 0,
    edges: list[tuple[Rank, Rank]] | None = None,
    *,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Send shares of the parameters along a directed graph: stochastic gradient push.

    Each rank has parameters x and a weight w, at first 1. A rank updates `x <- x - eta g(z)` at z = x / w, keeps the
    share p = 1 / (1 + its receivers) of x and w, and sends the same share to each receiver; the new x and w are the
    sums of the kept and received shares. So z approaches the mean of all ranks even where some ranks receive more than
    they send. With `one_peer_exponential` and without gradients, 2^k ranks have the exact mean after k steps.

    Bytes per step: m + 4 for each rank and receiver.

    Source: Assran, Loizou, Ballas and Rabbat, ICML 2019, arXiv 1811.10792.

    Note:
        With `tau` > 0, a rank sends while it computes and uses the shares of exactly tau steps ago; the paper uses
        the shares that have arrived, at most tau steps old. Here results do not depend on timing. The result is the
        mean of all z. The codec encodes parameters, as in `d_psgd`.

    Args:
        graph: whom each rank sends to: `one_peer_exponential`, the rank 1, 2, 4, ... after it, one per step in turn;
            `exponential`, all of these in every step; `ring`, the next rank; `complete`, all others; or `custom`.
        tau: number of steps after which received shares are used.
        edges: `[src, dst]` pairs for a `custom` graph.
        on_peer_loss: as in `d_psgd`. When the workers change, shares in flight are dropped, and each continues from
            x = z and w = 1, so that the weights add up to the number of workers again.
        min_workers: as in `all_reduce`.
    """

    @functools.cache
    def cycle(world_size: int) -> list[GossipGraph]:
        try:
            graphs = directed_graphs(graph, world_size, edges)
        except ValueError:  # only after a loss, because `check` has passed
            graphs = directed_graphs("ring", world_size)
        return [_push_graph(dsts) for dsts in graphs]

    def check(world_size: int, _codec: Codec) -> None:
        directed_graphs(graph, world_size, edges)

    async def worker(node: Node, task: Task) -> None:
        blocks = task.blocks(node.world_size)
        state = await node.compute(task.init, 0, None)
        weight, estimate = await node.compute(UNIT_WEIGHT), state.params
        push = _PushSum(node, task, cycle(node.world_size), tau)
        await push.start(state.params)
        state, weight, estimate, push.snapshot, *in_flight = await node.restore(
            (state, weight, estimate, push.snapshot)
        )
        for share, step in in_flight:
            push.send(share, step)
        for step in task.steps():
            loss, gradient = await local_gradient(node, task, estimate, blocks.ids(step, node.rank), step)
            state = await apply_locally(node, task, state, gradient)
            params, weight = await push(state.params, weight, step)
            state = state._replace(params=params)
            estimate = await node.compute(DIVIDE, params, weight)
            node.record(loss=loss, push_weight=weight)
            if not await node.checkpoint(step, [estimate], (state, weight, estimate, push.snapshot, *push.in_flight)):
                await push.end()
                return

    strategy = Strategy(
        worker,
        check,
        models=Models(is_replicated=False),
        updates=Updates(is_weighted=False, sends_models=True, weighting="steps"),
        steps=Steps(depends_on_time=False),
        engines=Engines(vectorized=True),
        recovery=Recovery(invariant=functools.partial(_weight_mismatch, cycle)),
    )
    return elastic(strategy, on_peer_loss, min_workers, keeps_feedback=True, shared=_with_unit_weight)


def _with_unit_weight(saved: Any) -> Any:
    """Return a worker's state for a new view: x = z and w = 1.

    No member knows the weight that a loss took away or that was in flight, and the step on z grows as the sum falls.
    """
    (_, *rest), _, estimate, *_ = saved
    return (estimate, *rest), RESET, estimate, RESET


def _weight_mismatch(cycle: Callable[[int], list[GossipGraph]], states: Sequence[Any]) -> str | None:
    """Return a flaw unless the weights, including shares in flight, add up to the number of members."""
    peers, total = cycle(len(states)), 0.0
    for rank, (_, weight, _, _, *in_flight) in enumerate(states):
        total += float(weight)
        for (_, sent), step in in_flight:
            total += float(sent) * (1 - peers[(step - 1) % len(peers)].weights[rank][rank])
    is_kept = math.isclose(total, len(states), rel_tol=WEIGHT_TOLERANCE)
    return None if is_kept else f"the push weights of {len(states)} members add up to {total:.4g}"


class _PushSum(Stateful):
    """Sends shares of a rank's parameters and weight, and accumulates received shares.

    Args:
        cycle: the communication pattern of each step in the cycle.
        tau: the number of steps after which received shares are used.

    Attributes:
        in_flight: the shares that no rank has used yet, each with its step. A resumed run resends the shares.
    """

    saved_attributes = saved_as(encoder="_encoder", decoders="_decoders")

    def __init__(self, node: Node, task: Task, cycle: list[GossipGraph], tau: int) -> None:
        self._node = node
        self._task = task
        self._tau = tau
        self._kept_shares = cycle[0].own_weights
        self._cycle = [GossipNeighbourhood.of(node, graph) for graph in cycle]
        self._sends: deque[Job] = deque()
        self.in_flight: deque[tuple[Any, int]] = deque(maxlen=tau)

    async def start(self, params: Params) -> None:
        self._encoder = await self._node.compute(self._task.init_codec, params)
        self._decoders = {src: self._encoder for peers in self._cycle for src in peers.sources}

    async def __call__(self, params: Params, weight: Any, step: int) -> Any:
        node, task = self._node, self._task
        payload, self._encoder = await node.compute(task.uplink.whole.encode, params, self._encoder, node.rank, step)
        self.send((payload, weight), step)
        if len(self._sends) <= self._tau:
            kept = pick(self._kept_shares, node.rank)
            return await node.compute(task.weighted_sum, [kept], [(params, weight)])
        # A rank keeps the same share in each graph of a cycle, so the earlier step's graph has all weights.
        peers = self._step_peers(step - self._tau)
        pairs = await self._receive(step - self._tau, params)
        await self._sends.popleft().wait()
        return await peers.mix(task.weighted_sum, {peers.own: (params, weight), **pairs})

    def send(self, share: Any, step: int) -> None:
        """Start sending the encoded parameters and the weight of a step."""
        self._sends.append(self._node.spawn(self._step_peers(step).send(share, f"share {step}")))
        self.in_flight.append((share, step))

    async def end(self) -> None:
        """Wait for the messages still in flight after the last step."""
        for _, late in self.in_flight:
            await self._step_peers(late).receive(f"share {late}")
        await self._node.gather(*(job.wait() for job in self._sends))

    def _step_peers(self, step: int) -> GossipNeighbourhood:
        return self._cycle[(step - 1) % len(self._cycle)]

    async def _receive(self, step: int, like: PyTree) -> dict[int, tuple[Any, Any]]:
        """Return the decoded parameters and the weight that each source has sent in a step."""
        pairs = {}
        for message in await self._step_peers(step).receive(f"share {step}"):
            payload, weight = message.payload
            decoder = self._decoders[message.src]
            params, self._decoders[message.src] = await self._node.compute(self._task.decode, payload, decoder, like)
            pairs[message.src] = params, weight
        return pairs


def _push_graph(receivers: Neighbours) -> GossipGraph:
    """Return the graph in which each rank keeps as large a share as each of its receivers gets."""
    shares = [1 / (1 + len(dsts)) for dsts in receivers]
    sources = enumerate(reverse_graph(receivers))
    return GossipGraph([{src: shares[src] for src in (rank, *srcs)} for rank, srcs in sources])
