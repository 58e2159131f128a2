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
from psgdsim.models.base import RoundContext, RoundReport
from psgdsim.strategies.common.gradients import step_factor
from psgdsim.strategies.common.ops import lr_factor_kernel

BatchRuns = list[tuple[int, int]]
"""Consecutive batches of one size, as `(size, number)`."""


def _no_op(*_: Any) -> tuple[()]:
    return ()


_BATCH_TIME: Final = Kernel("gradients", _no_op, "gradient", lambda *args: args[-1], forwards=(), on_host=_no_op)
"""`(carry, first, stop, samples)`: the time of one batch, whose values another kernel computes."""


class OwnRounds:
    """One worker's calls of the model's own training code, if `task.model.own_round` is not None.

    A `TrainState`'s `opt_state` holds the state that the training code keeps between rounds.

    Args:
        node: the worker.
        task: the training task.

    Attributes:
        is_optimizer: whether the code is only an optimizer, so that a strategy may reset the optimizer state.
        num_steps: the number of batches that the last round took.
        result: the bytes that the last round has for the server, if it had a `broadcast`.
    """

    def __init__(self, node: Node, task: Task) -> None:
        own_round = task.model.own_round
        if own_round is None:
            raise StrategyError("OwnRounds: expected a model with train=, and a strategy with between_steps=None")
        self._node, self._task = node, task
        self._own_round = own_round
        self.is_optimizer = own_round.is_optimizer
        self.num_steps = 0
        self.result: Any = None
        self._rank = node.view.members[node.rank]
        self._last_trained_step: int | None = None  # in lock step, the last step whose batch has been used
        self._begin_kernel = Kernel(
            "gradients", self._begin_round, "gradient", lambda _state, batches, *_: len(batches[0])
        )
        self._end_kernel = Kernel("train", self._end_round)

    async def train(
        self,
        state: TrainState,
        batches: Sequence[Array],
        number: int,
        *,
        serial: int | None = None,
        is_fresh: bool = False,
        broadcast: Any = None,
    ) -> tuple[dict[str, float], TrainState]:
        """Run a round and charge the time of the batches used; return the metrics and the new state.

        Args:
            state: the model in training.
            batches: the sample ids of each batch.
            number: the round, from 1.
            serial: selects the random numbers instead of `number`, if a worker may have a round twice.
            is_fresh: whether the round has a new optimizer, whose schedule counts rounds.
            broadcast: the bytes from the model's own server rule, if there is one.
        """
        node = self._node
        blocks = self._task.blocks(node.world_size)
        sizes = (0, 0) if blocks.num_samples is None else (len(blocks.shard(node.rank)), blocks.num_samples)
        turn = self._rank, blocks.num_shards, number, number if serial is None else serial, is_fresh, *sizes
        arguments = state, list(batches), np.array(turn), broadcast
        # The more time passes before the result is needed, the more workers compute side by side in a simulation.
        await node.compute(self._begin_kernel, *arguments)
        known_runs = _group_by_size(batches[1:]) if self.is_optimizer else []
        await self._charge_batch_time(known_runs)
        await node.sleep(0)
        (params, opt_state, step), encoded, self.result = await node.compute(self._end_kernel, *arguments)
        report = msgspec.msgpack.decode((await node.read(encoded)).tobytes(), type=RoundReport)
        self.num_steps = sum(num for _, num in report.taken)
        if not self.is_optimizer:
            await self._charge_batch_time([(rows, num - (i == 0)) for i, (rows, num) in enumerate(report.taken)])
        if self._task.step_factors is not None:
            factor = step_factor(node, self._task)
            params = await node.compute(self._task.weighted_sum, [factor, 1 - factor], [params, state.params])
        return report.values, state._replace(params=params, opt_state=opt_state, step=step)

    async def step(self, state: TrainState, step: int, period: int) -> tuple[TrainState, bool]:
        """Take one step of a lock-step strategy; return the new state, and whether the step ends a round.

        The second-to-last step computes the whole round. If a worker is lost, the others then repeat only their
        exchange.
        """
        if self._last_trained_step is None:
            self._last_trained_step = int(await self._node.read(state.step))
        last = int(min(step + -step % period, self._task.schedule.last_step))
        if step == last or await self._node.is_last(step):
            return await self._train_until(state, step, period), True
        if step + 1 == last:
            state = await self._train_until(state, last, period)
        return state, False

    async def _train_until(self, state: TrainState, last: int, period: int) -> TrainState:
        """Train on the batches of the steps up to `last` that a state has not seen."""
        assert self._last_trained_step is not None
        node, steps = self._node, range(self._last_trained_step + 1, last + 1)
        if not steps:
            return state
        blocks = self._task.blocks(node.world_size)
        batches = [blocks.ids(step, node.rank) for step in steps]
        values, state = await self.train(state, batches, -(-last // period), serial=last)
        node.record(**values)
        self._last_trained_step = last
        return state

    async def _charge_batch_time(self, runs: BatchRuns) -> None:
        for rows, num in runs:
            if num:
                await self._node.iterate(_BATCH_TIME, num, (), rows)

    def _round_arguments(
        self, state: TrainState, batches: Sequence[Array], numbers: Array, broadcast: Any
    ) -> tuple[Any, ...]:
        """Return the arguments of `UserRound.end`."""
        turn = RoundContext(*np.asarray(numbers).tolist())
        step = turn.round - 1 if turn.is_fresh else int(state.step)
        rate = scheduled_rate(self._task, state.learning_rate, step + 1)
        turn = turn._replace(is_fresh=bool(turn.is_fresh), step=step, learning_rate=rate)
        turn = turn._replace(clip_norm=self._task.optimizer.clip_norm)
        return state.params, state.opt_state, batches, turn, broadcast

    def _begin_round(self, *arguments: Any) -> tuple[()]:
        self._own_round.begin(*self._round_arguments(*arguments))
        return ()

    def _end_round(self, state: TrainState, batches: Sequence[Array], *others: Any) -> tuple[Any, Array, Any]:
        params, opt_state, report, result = self._own_round.end(*self._round_arguments(state, batches, *others))
        step = np.asarray(int(state.step) + len(batches), np.int32)
        return (params, opt_state, step), report, result


def scheduled_rate(task: Task, learning_rate: Any, step: int) -> float:
    """Return a learning rate times the factor of the task's schedule in a step."""
    rate = float(str(np.float32(learning_rate)))  # 0.1 as it was written, not as float32 has it
    schedule = task.optimizer.schedule
    return rate if schedule is None else rate * float(lr_factor_kernel(schedule).function(step))


def _group_by_size(batches: Sequence[Array]) -> BatchRuns:
    return [(rows, len([*group])) for rows, group in itertools.groupby(map(len, batches))]
