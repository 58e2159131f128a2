"""Resynchronize replicas on machines that round differently: all periodically adopt the models of rank 0.

A program keeps its parameters in local variables, which cannot be changed from outside. But the program computes only
through the node, and arrays are immutable, so the node substitutes the adopted array in each kernel call that names the
replaced array.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Final, Protocol

from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.core.node import Node

_TAG: Final = "replica"


class _ProgramNode(Protocol):
    """The parts of `RealNode` that a replica uses."""

    rank: int
    messages_sent: int
    messages_received: int

    def record(self, **values: float) -> None: ...
    def at_barrier(self) -> AbstractContextManager[None]: ...


class ReplicaSync:
    """One rank's side of the resynchronization.

    Args:
        node: the program's node.
        side_node: another node of this rank, whose messages are neither counted nor traced as the program's.
        num_replicas: the number of ranks, counted from rank 0, that hold the same models.
        period: steps from one adoption to the next.
    """

    def __init__(self, node: _ProgramNode, side_node: Node, num_replicas: int, period: int) -> None:
        self._node = node
        self._side_node = side_node
        self._period = period
        self._children = range(num_replicas)[2 * node.rank + 1 : 2 * node.rank + 3]
        self._replaced: list[Array] = []  # held, so that no other array gets one of their ids
        self._adopted: dict[int, Array] = {}  # by the id of the array that it replaces

    def substitute(self, tree: PyTree) -> PyTree:
        """Return a tree with the adopted arrays in place of this rank's own."""
        if not any(id(leaf) in self._adopted for leaf in jax.tree.leaves(tree)):
            return tree
        return jax.tree.map(lambda leaf: self._adopted.get(id(leaf), leaf), tree)

    async def after_step(self, step: int, models: Sequence[Params]) -> PyTree:
        """Return the models at the end of a step; on adoption, record the drift in the step's row."""
        if step % self._period == 0:
            drift = await self._adopt_root_models(models)
            self._node.record(drift=drift)
        return self.substitute(models)

    async def after_last(self, step: int, models: Sequence[Params]) -> PyTree:
        """Return the models with which the run ends."""
        if step % self._period:  # otherwise `after_step` has just adopted them
            await self._adopt_root_models(models)
        return self.substitute(models)

    async def _adopt_root_models(self, models: Sequence[Params]) -> float:
        """Pass rank 0's models down a binary tree; return the largest difference from this rank's models."""
        node = self._node
        local = [leaf for leaf in jax.tree.leaves(models) if hasattr(leaf, "dtype")]
        reference = local
        # The wait and its messages count as the program's, so that the coordinator still notices a deadlock.
        with node.at_barrier():
            if node.rank:
                parent = (node.rank - 1) // 2
                message = await self._side_node.recv(parent, tag=_TAG)
                reference = message.payload
                node.messages_received += 1
            for child in self._children:
                node.messages_sent += 1
                await self._side_node.send(child, reference, tag=_TAG)
        if reference is local:
            return 0.0
        drift = max(map(_max_abs_difference, self.substitute(local), reference), default=0.0)
        self._replaced = local
        self._adopted = dict(zip(map(id, local), jax.device_put(reference), strict=True))
        return drift


def _max_abs_difference(left: Array, right: Array) -> float:
    with np.errstate(invalid="ignore"):  # a run that has diverged
        difference = np.asarray(left, np.float64) - np.asarray(right, np.float64)
        return float(np.abs(difference).max(initial=0.0))
