"""A plugin whose workers fail on demand: `bad_machine` is `all_reduce` with `on_peer_loss: drop`."""

from __future__ import annotations

import os
from dataclasses import replace

from psgdsim.strategies import Strategy, register_strategy
from psgdsim.strategies.common.elastic import elastic
from psgdsim.strategies.sync.all_reduce import all_reduce


@register_strategy("bad_machine")
def bad_machine(raises: tuple[int, ...] = (), dies: tuple[int, ...] = (), min_workers: int = 1) -> Strategy:
    """Let some ranks raise an error after step 3, and others die in the warm-up."""
    inner = all_reduce()

    async def worker(node, task):
        rank, checkpoint = node.view.members[node.rank], node.checkpoint
        if rank in dies:
            os._exit(9)

        async def failing(step, models, state=None):
            goes_on = await checkpoint(step, models, state)
            if step == 3 and rank in raises:
                raise RuntimeError("the device is gone")
            return goes_on

        node.checkpoint = failing
        await inner.worker(node, task)

    return elastic(replace(inner, worker=worker), "drop", min_workers)
