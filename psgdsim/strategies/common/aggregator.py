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
from psgdsim.strategies.common.matrix_functions import MatrixFunctionRunner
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
        self._has_context = aggregation is not None and aggregation.needs_context and node.role == "server"
        self._previous: Any = None
        self._rule: MatrixFunctionRunner | None = None
        self._forgers: list[MatrixFunctionRunner] = []

    async def restore(self, state: Any, like: PyTree) -> Any:
        """Call `Node.restore` for the program's state and the rule's; `like` has the shapes of an update."""
        if self._node.role == "server":
            self._prepare_functions(like)
        if self._has_context:
            self._previous = await self._node.compute(ZEROS, like)
        state = await self._node.restore(self.checkpoint_state(state))
        if self._stateful_functions:
            state, snapshots = state
            for function, snapshot in zip(self._stateful_functions, snapshots, strict=True):
                function.state = snapshot
        if self._has_context:
            state, self._previous = state
        return state

    def _prepare_functions(self, like: PyTree) -> None:
        node, task = self._node, self._task
        if (rule := self._aggregation) is not None:
            self._rule = MatrixFunctionRunner(node, task, rule.function, like)
        self._forgers = [MatrixFunctionRunner(node, task, group.attack.function, like) for group in self._attackers]

    @property
    def _stateful_functions(self) -> list[MatrixFunctionRunner]:
        return [runner for runner in (self._rule, *self._forgers) if runner is not None and runner.state is not None]

    def checkpoint_state(self, state: Any) -> Any:
        """Return the program's state and the rule's, for `Node.checkpoint`."""
        if self._has_context:
            state = state, self._previous
        snapshots = [function.state for function in self._stateful_functions]
        return (state, snapshots) if snapshots else state

    async def apply_attacks(self, senders: Sequence[int], updates: Sequence[PyTree], step: int) -> Sequence[PyTree]:
        """Return the updates with the attackers' updates forged; nothing is forged if no update is honest."""
        active = [pair for pair in zip(self._attackers, self._forgers, strict=True) if step >= pair[0].first_step]
        if not active:
            return updates
        by_rank = dict(zip(senders, updates, strict=True))
        honest = [update for rank, update in by_rank.items() if not any(rank in group.ranks for group, _ in active)]
        for group, forge in active:
            if honest and (faulty := group.ranks & by_rank.keys()):
                by_rank |= dict.fromkeys(faulty, await forge(honest, step, len(by_rank) - len(honest)))
        return list(by_rank.values())

    async def combine(self, rows: Sequence[int], updates: Sequence[PyTree], number: int) -> Any:
        """Return the result of the rule, or the mean weighted by `rows`; `number` differs in every call."""
        if self._rule is None:
            total = sum(rows)
            return await self._node.compute(self._task.weighted_sum, [num / total for num in rows], updates)
        if not self._has_context:
            return await self._rule(updates, number)
        seed = rng.derive(self._task.seed, "aggregation", number) % 2**31
        self._previous = await self._rule(updates, number, self._previous, seed)
        return self._previous
