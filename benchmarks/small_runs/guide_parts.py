"""A plugin with the numpy strategy of docs/own_strategy.md and the numpy codec of docs/own_codec.md."""

from __future__ import annotations

from typing import Any

import numpy as np

from psgdsim import collectives
from psgdsim.codecs import Codec, flat, on_host, register_codec
from psgdsim.strategies import Needs, Strategy, register_strategy


@register_strategy("my_numpy")
def my_numpy(momentum: float = 0.9) -> Strategy:
    """Step with the mean gradient and momentum, in numpy."""

    async def worker(node: Any, task: Any) -> None:
        blocks, first = task.blocks(node.world_size), await node.compute(task.init, 0, None)
        x = await node.read(await node.compute(task.to_vector, first.params))
        x, velocity = await node.restore((x, np.zeros_like(x)))
        params = await node.compute(task.from_vector, x)
        for step in task.steps():
            losses, mine = await node.compute(task.gradients, [params], [blocks.ids(step, node.rank)])
            gradient = await node.compute(task.to_vector, mine[0])
            total = await node.read(await collectives.ring_all_reduce(node, gradient, tag=f"sum {step}"))
            velocity = momentum * velocity + total / node.world_size
            x -= task.optimizer.learning_rate * velocity
            params = await node.compute(task.from_vector, x)
            node.record(loss=losses[0])
            if not await node.checkpoint(step, [params], (x, velocity)):
                return

    return Strategy(worker, needs=Needs(values=True))


class RandomShare:
    """One sender's state."""

    def __init__(self, share: float) -> None:
        self.share = share
        self.residual: Any = 0

    def encode(self, update: Any) -> Any:
        """Return the indices and the values that are sent now."""
        update += self.residual
        indices = np.flatnonzero(np.random.rand(update.size) < self.share)
        values = update[indices]
        update[indices] = 0
        self.residual = update
        return indices.astype(np.int32), values

    def decode(self, payload: Any, like: Any) -> Any:
        """Return the update; `like` is zeros of its shape."""
        indices, values = payload
        like[indices] = values
        return like


@register_codec("random_share")
def random_share(share: float = 0.1) -> Codec:
    """Send a random share of the values, and the others later."""
    return flat(on_host(lambda: RandomShare(share)))
