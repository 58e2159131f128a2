"""Local rounds run by the model's PyTorch code: `from_torch(train=)`, or `optimizer=` with local steps."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from psgdsim.base.errors import StrategyError
from psgdsim.base.lazy import np
from psgdsim.base.types import Array
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.models.base import Report, Turn
from psgdsim.strategies.common.ops import factor_kernel

Runs = list[tuple[int, int]]
"""Consecutive batches of one size, as `(size, number)`."""


def _nothing(*_: Any) -> tuple[()]:
    return ()


_BATCH: Final = Kernel("gradients", _nothing, "gradient", lambda *each: each[-1], forwards=(), on_host=_nothing)
"""`(carry, first, stop, samples)`: the time of one batch, whose values another kernel computes."""


class OwnRounds:
    """One worker's calls of the model's own training code, if `task.model.own_round` is not None.

    A `TrainState`'s `opt_state` holds what that code keeps between rounds.

    Args:
        node: the worker.
        task: the training task.

    Attributes:
        is_optimizer: whether the code is only an optimizer, so that a strategy may reset its state.
    """

    def __init__(self, node: Node, task: Task) -> None:
        own = task.model.own_round
        if own is None:
            raise StrategyError("OwnRounds: expected a model with train=, and a strategy with between_steps=None")
        self._node, self._task = node, task
        self._own = own
        self.is_optimizer = own.is_optimizer
        self._rank = node.view.members[node.rank]
        self._trained: int | None = None  # in lock step, the last step whose batch has been used
        self._begin = Kernel("gradients", self._announce, "gradient", lambda _state, batches, _turn: len(batches[0]))
        self._end = Kernel("train", self._finish)

    async def train(
        self,
        state: TrainState,
        batches: Sequence[Array],
        number: int,
        *,
        serial: int | None = None,
        is_fresh: bool = False,
    ) -> tuple[dict[str, float], TrainState]:
        """Run a round and charge the time of the batches used; return the metrics and the new state.

        Args:
            state: the model in training.
            batches: the sample ids of each batch.
            number: the round, from 1.
            serial: selects the random numbers instead of `number`, if a worker may have a round twice.
            is_fresh: whether the round has a new optimizer, whose schedule counts rounds.
        """
        node = self._node
        blocks = self._task.blocks(node.world_size)
        sizes = (0, 0) if blocks.num_samples is None else (len(blocks.shard(node.rank)), blocks.num_samples)
        turn = self._rank, blocks.num_shards, number, number if serial is None else serial, is_fresh, *sizes
        arguments = state, list(batches), np.array(turn)
        # The more time passes before the result is needed, the more workers compute side by side in a simulation.
        await node.compute(self._begin, *arguments)
        certain = _runs(batches[1:]) if self.is_optimizer else []
        await self._spend(certain)
        await node.sleep(0)
        (params, kept, step), encoded = await node.compute(self._end, *arguments)
        report = msgspec.msgpack.decode((await node.read(encoded)).tobytes(), type=Report)
        if not self.is_optimizer:
            await self._spend([(rows, num - (i == 0)) for i, (rows, num) in enumerate(report.taken)])
        return report.values, state._replace(params=params, opt_state=kept, step=step)

    async def step(self, state: TrainState, step: int, period: int) -> tuple[TrainState, bool]:
        """Take one step of a lock-step strategy; return the state after it, and whether it ends a round.

        The last step but one makes the whole round. If a worker is lost, the others then repeat only their exchange.
        """
        if self._trained is None:
            self._trained = int(await self._node.read(state.step))
        last = int(min(step + -step % period, self._task.schedule.last_step))
        if step == last or await self._node.is_last(step):
            return await self._until(state, step, period), True
        if step + 1 == last:
            state = await self._until(state, last, period)
        return state, False

    async def _until(self, state: TrainState, last: int, period: int) -> TrainState:
        """Train on the batches of the steps up to `last` that a state has not seen."""
        assert self._trained is not None
        node, steps = self._node, range(self._trained + 1, last + 1)
        if not steps:
            return state
        blocks = self._task.blocks(node.world_size)
        batches = [blocks.ids(step, node.rank) for step in steps]
        values, state = await self.train(state, batches, -(-last // period), serial=last)
        node.record(**values)
        self._trained = last
        return state

    async def _spend(self, runs: Runs) -> None:
        for rows, num in runs:
            if num:
                await self._node.iterate(_BATCH, num, (), rows)

    def _arguments(self, state: TrainState, batches: Sequence[Array], numbers: Array) -> tuple[Any, ...]:
        """Return the arguments of `OwnRound.end`."""
        turn = Turn(*np.asarray(numbers).tolist())
        step = turn.round - 1 if turn.is_fresh else int(state.step)
        rate = float(str(np.float32(state.learning_rate)))  # 0.1 as it was written, not as float32 has it
        if (schedule := self._task.optimizer.schedule) is not None:
            rate *= float(factor_kernel(schedule).function(step + 1))
        turn = turn._replace(is_fresh=bool(turn.is_fresh), step=step, learning_rate=rate)
        turn = turn._replace(clip_norm=self._task.optimizer.clip_norm)
        return state.params, state.opt_state, batches, turn

    def _announce(self, *arguments: Any) -> tuple[()]:
        self._own.begin(*self._arguments(*arguments))
        return ()

    def _finish(self, state: TrainState, batches: Sequence[Array], numbers: Array) -> tuple[Any, Array]:
        params, kept, report = self._own.end(*self._arguments(state, batches, numbers))
        step = np.asarray(int(state.step) + len(batches), np.int32)
        return (params, kept, step), report


def _runs(batches: Sequence[Array]) -> Runs:
    return [(rows, len([*alike])) for rows, alike in itertools.groupby(map(len, batches))]
