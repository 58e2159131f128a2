"""Aggregation on a server: forge the attackers' updates, then apply the mean or a robust rule."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from psgdsim.base import rng
from psgdsim.base.types import PyTree
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.aggregation import Aggregation
from psgdsim.strategies.common.attacks import AttackerGroup
from psgdsim.strategies.common.ops import ZEROS


class UpdateAggregator:
    """Combines updates on a server.

    Attackers that see the honest updates are simulated here, the only place where all updates meet. The attackers'
    messages arrive like any other, and are replaced after decoding.

    Args:
        aggregation: the rule; None for the sample-weighted mean.
        attackers: the groups of workers whose updates are forged.
    """

    def __init__(
        self, node: Node, task: Task, aggregation: Aggregation | None, attackers: Sequence[AttackerGroup]
    ) -> None:
        self._node, self._task, self._aggregation, self._attackers = node, task, aggregation, attackers
        self._has_state = aggregation is not None and aggregation.needs_context and node.role == "server"
        self._previous: Any = None

    async def restore(self, state: Any, like: PyTree) -> Any:
        """Call `Node.restore` for the program's state and the rule's; `like` has the shapes of an update."""
        if not self._has_state:
            return await self._node.restore(state)
        state, self._previous = await self._node.restore((state, await self._node.compute(ZEROS, like)))
        return state

    def checkpoint_state(self, state: Any) -> Any:
        """Return the program's state and the rule's, for `Node.checkpoint`."""
        return (state, self._previous) if self._has_state else state

    async def apply_attacks(self, senders: Sequence[int], updates: Sequence[PyTree], step: int) -> Sequence[PyTree]:
        """Return the updates with the attackers' updates forged; nothing is forged if no update is honest."""
        active = [group for group in self._attackers if step >= group.first_step]
        if not active:
            return updates
        by_rank = dict(zip(senders, updates, strict=True))
        honest = [update for rank, update in by_rank.items() if not any(rank in group.ranks for group in active)]
        for group in active:
            if honest and (faulty := group.ranks & by_rank.keys()):
                forged = await self._node.compute(group.attack.kernel, honest, len(by_rank) - len(honest))
                by_rank |= dict.fromkeys(faulty, forged)
        return list(by_rank.values())

    async def combine(self, rows: Sequence[int], updates: Sequence[PyTree], number: int) -> Any:
        """Return the result of the rule, or the mean weighted by `rows`; `number` differs in every call."""
        node, rule = self._node, self._aggregation
        if rule is None:
            total = sum(rows)
            return await node.compute(self._task.weighted_sum, [num / total for num in rows], updates)
        if not self._has_state:
            return await node.compute(rule.kernel, updates)
        seed = rng.derive(self._task.seed, "aggregation", number) % 2**31
        self._previous = await node.compute(rule.kernel, updates, self._previous, seed)
        return self._previous
