"""Resynchronize replicas on machines that round differently: all periodically adopt the models of rank 0.

A program keeps its parameters in local variables, which cannot be changed from outside. But it computes only through
its node, and arrays are immutable, so the node substitutes the adopted array in each kernel call that names the
replaced one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.lazy import jax, np

if TYPE_CHECKING:
    from psgdsim.real.worker.node import RealNode

_TAG: Final = "replica"


class Replica:
    """One rank's side of the resynchronization.

    Args:
        node: the program's node.
        aside: another node of this rank, whose messages are neither counted nor traced as the program's.
        num_replicas: the number of ranks, counted from rank 0, that hold the same models.
        period: steps from one adoption to the next.
    """

    def __init__(self, node: RealNode, aside: RealNode, num_replicas: int, period: int) -> None:
        self._node, self._aside, self._period = node, aside, period
        self._children = range(num_replicas)[2 * node.rank + 1 : 2 * node.rank + 3]
        self._replaced: list[Any] = []  # held, so that no other array gets one of their ids
        self._adopted: dict[int, Any] = {}

    def adopted(self, tree: Any) -> Any:
        """Return a tree with the adopted arrays in place of this rank's own."""
        if not any(id(leaf) in self._adopted for leaf in jax.tree.leaves(tree)):
            return tree
        return jax.tree.map(lambda leaf: self._adopted.get(id(leaf), leaf), tree)

    async def after_step(self, step: int, models: Sequence[Any]) -> Any:
        """Return the models at the end of a step; on adoption, record their drift in the step's row."""
        if step % self._period == 0:
            self._node.record(drift=await self._adopt(models))
        return self.adopted(models)

    async def after_last(self, step: int, models: Sequence[Any]) -> Any:
        """Return the models with which the run ends."""
        if step % self._period:
            await self._adopt(models)
        return self.adopted(models)

    async def _adopt(self, models: Sequence[Any]) -> float:
        """Pass the models of rank 0 down a binary tree; return their largest difference to this rank's."""
        node, own = self._node, [leaf for leaf in jax.tree.leaves(models) if hasattr(leaf, "dtype")]
        first = own
        with node.meeting():  # and messages are counted, so that a deadlock is still noticed
            if node.rank:
                first = (await self._aside.recv((node.rank - 1) // 2, tag=_TAG)).payload
                node.messages_received += 1
            for child in self._children:
                node.messages_sent += 1
                await self._aside.send(child, first, tag=_TAG)
        if first is own:
            return 0.0
        drift = max(map(_distance, self.adopted(own), first), default=0.0)
        self._replaced, self._adopted = own, dict(zip(map(id, own), jax.device_put(first), strict=True))
        return drift


def _distance(one: Any, other: Any) -> float:
    with np.errstate(invalid="ignore"):  # a run that has diverged
        return float(np.abs(np.asarray(one, np.float64) - np.asarray(other, np.float64)).max(initial=0.0))
