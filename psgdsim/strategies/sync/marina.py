"""MARINA: workers compress gradient differences, so the compression error vanishes as training converges."""

from __future__ import annotations

import functools

from psgdsim.base import rng
from psgdsim.base.parts.settings import Share
from psgdsim.base.types import Params
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Steps, Updates
from psgdsim.strategies.common.averaging import AllReduceAlgorithm, Reducer
from psgdsim.strategies.common.gradients import local_gradient
from psgdsim.strategies.common.ops import ADD_CHANGE, DIFFERENCE
from psgdsim.strategies.common.parameters import GroupSize, Segments
from psgdsim.strategies.common.uncoded_means import RING_REDUCER, world_mean


@register_strategy("marina")
def marina(
    probability: Share = 0.1,
    *,
    full_batch: bool = True,
    algorithm: AllReduceAlgorithm = "broadcast",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
) -> Strategy:
    """Send compressed gradient differences, and occasionally the full gradients: MARINA.

    All ranks step with the same estimate g. In the first step, and later with probability p by a coin that all share, g
    is the mean of the workers' gradients on all their samples, uncoded. Otherwise `g <- g + mean_i Q(grad_i(w) -
    grad_i(w_before))`, with an unbiased codec Q such as `qsgd`, or `random_k` with `scaled`. Unlike coded gradients,
    this converges at a constant learning rate where the workers' data differ. With p = 1, or with `identity` and
    `full_batch`, the method is gradient descent. `steps.csv` says which steps were `uncoded`.

    Bytes per step: 2 (N-1) m with probability p, otherwise the same as `all_reduce` with the codec.

    Source: Gorbunov, Burlachenko, Li and Richtárik, ICML 2021, arXiv 2102.07845.

    Note:
        The paper has a server, which sends g uncoded. Here the workers take the means among themselves, the uncoded
        means around a ring; the iterates are the same.

    Args:
        probability: p; choose about the ratio of compressed to uncompressed bytes.
        full_batch: whether differences are computed on all samples of a worker. If not, both gradients are computed on
            the same `batch_size` samples: VR-MARINA.
        algorithm: how coded changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
    """
    reducer = Reducer(algorithm, group_size, segments)

    async def worker(node: Node, task: Task) -> None:
        blocks = task.blocks(node.world_size)
        state = await node.compute(task.init, 0, None)
        mean = await reducer.start(node, task, state.params, name="change")
        last: Params  # the previous step's gradient with `full_batch`, otherwise its parameters
        state, estimate, last, mean.snapshot = await node.restore((state, state.params, state.params, mean.snapshot))
        for step in task.steps():
            is_uncoded = step == 1 or _shared_uniform(task.seed, step) < probability
            ids = blocks.shard(node.rank) if is_uncoded or full_batch else blocks.ids(step, node.rank)
            loss, gradient = await local_gradient(node, task, state.params, ids, step)
            if is_uncoded:
                estimate = await world_mean(node, task, gradient, RING_REDUCER, tag=f"gradient {step}")
            else:
                if full_batch:
                    before = last
                else:
                    _, before = await local_gradient(node, task, last, ids, step)
                change = await mean(await node.compute(DIFFERENCE, gradient, before), step)
                estimate = await node.compute(ADD_CHANGE, estimate, change)
            last = gradient if full_batch else state.params
            state = await node.compute(task.apply, state, estimate)
            node.record(loss=loss, uncoded=int(is_uncoded))
            if not await node.checkpoint(step, [state.params], (state, estimate, last, mean.snapshot)):
                return

    def epochs(task: Task, _world_size: int) -> float:
        batch = 2 * task.global_rows / task.dataset.epoch_samples  # at two models
        return 1.0 if full_batch else probability + (1 - probability) * batch

    return reducer.make_strategy(worker, steps=Steps(epochs=epochs), updates=Updates(is_encoded=False))


@functools.lru_cache(maxsize=4)
def _shared_uniform(seed: int, step: int) -> float:
    """Return a step's uniform random number, drawn once for all ranks of a simulation."""
    return rng.stream(seed, "marina", step).random()
