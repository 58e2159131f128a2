"""A plugin that gives gloo the rules of NCCL on a machine with three GPUs, and a strategy whose groups overlap."""

import itertools
import os
import threading

import numpy as np

from psgdsim import collectives
from psgdsim.real.engine.backends import ProcessGroupBackend
from psgdsim.real.engine.groups import ThreadedProcessGroup
from psgdsim.strategies import Strategy, register_strategy

GPU = threading.Lock()


def call_alone(group, call, original=ThreadedProcessGroup._call_backend):
    assert GPU.acquire(blocking=False), "two groups use the GPU at once"
    try:
        return original(group, call)
    finally:
        GPU.release()


if "PSGDSIM_RANK" in os.environ:
    ProcessGroupBackend.needs_common_order = True
    ProcessGroupBackend.exclusive_device = lambda _: f"GPU {int(os.environ['PSGDSIM_RANK']) % 3}"
    ThreadedProcessGroup._call_backend = call_alone


@register_strategy("overlapping_groups")
def overlapping_groups() -> Strategy:
    """Sum in all pairs of ranks at once; each rank starts its sums in an order of its own."""

    async def add(node, pair):
        total = await collectives.ring_all_reduce(node, np.full(3, node.rank, np.float32), tag="sum", ranks=pair)
        assert total.tolist() == [sum(pair)] * 3

    async def worker(node, task):
        state = await node.compute(task.init, 0, None)
        pairs = [pair for pair in itertools.combinations(range(node.world_size), 2) if node.rank in pair]
        for step in task.steps():
            np.random.default_rng([node.rank, step]).shuffle(pairs)
            await node.gather(*(add(node, pair) for pair in pairs))
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(worker)
