"""A plugin: ad_psgd on the complete graph, whose ranks say where they are when all is over."""

from __future__ import annotations

import dataclasses

from psgdsim.core.node import Kernel
from psgdsim.strategies import ad_psgd, register_strategy
from psgdsim.strategies.gossip.ad_psgd import ActiveGossipWorker, PassiveGossipWorker

FIRST = Kernel("first", lambda params: params["weight"][0])


@register_strategy("watched_ad_psgd")
def watched_ad_psgd():
    """Record, in a row after the last step, the first parameter of each rank.

    The ranks meet after each step: an active one that ran ahead would end before the others have mixed with it.
    """

    async def worker(node, task):
        others = [rank for rank in range(node.world_size) if rank != node.rank]

        class Meeting(ActiveGossipWorker if node.rank % 2 == 0 else PassiveGossipWorker):
            async def _apply(self, gradient):
                await super()._apply(gradient)
                await node.send_each(others, None, tag="applied")
                for rank in others:
                    await node.recv(rank, tag="applied")

        gossiper = Meeting(node, task, tuple(range(1 - node.rank % 2, node.world_size, 2)))
        await gossiper.run()
        node.record(final=await node.compute(FIRST, gossiper.state.params))
        node.end_step(task.schedule.last_step + 1)

    return dataclasses.replace(ad_psgd("complete"), worker=worker)
