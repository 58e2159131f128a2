"""The end of a step: which ranks continue, which wait, and when the models are evaluated."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

import simpy

from psgdsim.base.errors import RankFailed, StrategyError
from psgdsim.core.node import check_together
from psgdsim.core.stop_rules import EvaluationTimer, Score
from psgdsim.core.views.quorum import Quorum
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.ranks.standstill import PassingTime


class Barrier:
    """Coordinates the counting ranks at the end of each step.

    `evaluate(step, time)` returns the score of the models, and `fail(rank, error)` ends the run.
    """

    def __init__(
        self,
        env: simpy.Environment,
        experiment: Experiment,
        quorum: Quorum | None,
        evaluate: Callable[[int, float], Score],
        fail: Callable[[int, Exception], None],
    ) -> None:
        self._env, self._quorum, self._evaluate, self._fail = env, quorum, evaluate, fail
        self._schedule, self._is_lock_step = experiment.task.schedule, experiment.strategy.is_lock_step
        self._counting_ranks, self._awaits_lost = experiment.counting_ranks, experiment.strategy.recovery.awaits_lost
        self._num_counting = len(self._counting_ranks)
        self._time = PassingTime(experiment)
        self._timer = EvaluationTimer(self._schedule, env.now)
        self._barrier: simpy.Event = self._env.event()
        self._continues = True
        self._arrived: list[Rank] = []
        self._passed, self._last = 0, math.inf  # time does not end the run with the first step, but with the second
        self._ended: list[int] = []
        self._is_reached = False

    @property
    def _num_expected(self) -> int:
        return self._num_counting if self._quorum is None else len(self._quorum.state.members)

    @property
    def have_all_ended(self) -> bool:
        """Whether the programs of all counting ranks have ended, except those that are permanently lost."""
        return len(self._ended) >= self._num_expected

    def is_waiting(self, node: Rank) -> bool:
        """Whether a rank waits for others at the end of a step."""
        return node in self._arrived

    def end(self, ranks: Sequence[int]) -> None:
        """Record that the program of these ranks has ended."""
        counting = [rank for rank in ranks if rank in self._counting_ranks]
        if counting:
            self._ended += counting
            self._meet_if_all_are_there()

    def crash(self, node: Rank) -> None:
        """Record a crash; fail the run if the other ranks wait for a rank that will not restart."""
        if self._awaits_lost and self._continues and not node.is_returning:
            fate = f"{node.fate}, and does not come back; the others wait for it, as the strategy says"
            self._fail(node.rank, RankFailed(f"rank {node.rank}", f"step {node.log.step}", fate))
        if node.rank in self._counting_ranks:
            self._num_counting -= not node.is_returning
            if node in self._arrived:
                self._arrived.remove(node)
            self._meet_if_all_are_there()

    def is_last(self, now: float, step: int) -> bool:
        """Return whether time ends the run with a step; in lock step, the first rank to ask decides for all."""
        if not self._is_lock_step:
            return self._schedule.is_end(step, now, None)
        if self._passed < step < self._last:
            if self._schedule.is_end(step, now, None):
                self._last = step
            else:
                self._passed = step
        return step >= self._last

    def is_evaluation(self, now: float, step: int) -> bool:
        """Return whether the models are evaluated after a step; the first rank to ask decides for all."""
        return self._timer.is_due(step, now)

    def awaits_verdict(self, now: float, step: int) -> bool:
        """Return whether all ranks in lock step must wait for the result of an evaluation after a step."""
        schedule = self._schedule
        return step >= schedule.last_step or (schedule.has_target and self.is_evaluation(now, step))

    def pass_until(self, step: int) -> None:
        """Record that a rank ends all steps up to this one in time."""
        self._passed = max(self._passed, step)

    @property
    def is_over(self) -> bool:
        """Whether the run's last step has ended on some rank."""
        return bool(self._ended) or not self._continues

    async def decide(self, node: Rank, *, is_first: bool) -> bool:
        """Return whether a node continues after its step; ranks wait only if an evaluation must be judged first.

        Otherwise, in lock step, the first rank to end a step decides for all. Models are evaluated as soon as the first
        rank has them, in zero virtual time, so that measuring does not affect the run.
        """
        step = node.step
        if (standstill := self._time.look(node.ranks[0], step, node.first_time)) is not None:
            raise standstill
        if not self._is_lock_step:
            return await self._decide_alone(node, is_first=is_first)
        is_evaluation = self.is_evaluation(node.earliest, step)
        if self.awaits_verdict(node.earliest, step):
            return await self._meet(node)
        continues = not self.is_last(node.earliest, step)
        if is_first and (is_evaluation or not continues):
            self._evaluate(step, node.first_time)
        return continues

    async def _decide_alone(self, node: Rank, *, is_first: bool) -> bool:
        """Let an asynchronous rank decide by its own step and time; the end is a barrier for all counting ranks."""
        schedule, step = self._schedule, node.step
        is_evaluation = is_first and self.is_evaluation(self._env.now, step)  # the others count their own steps
        score = self._evaluate(step, self._env.now) if is_evaluation else None
        self._is_reached |= schedule.is_reached(score)
        if not (self._is_reached or schedule.is_end(step, node.now, None)):
            return True
        if is_first and not is_evaluation:
            self._evaluate(step, self._env.now)
        return await self._meet(node)

    async def _meet(self, node: Rank) -> bool:
        await node.catch_up()
        self._arrived.append(node)
        barrier = self._barrier
        self._meet_if_all_are_there()
        with node.log.during("wait"):
            if not barrier.triggered:
                await wait(barrier)
            node.set_time(self._env.now)
        return bool(barrier.value)

    def _meet_if_all_are_there(self) -> None:
        """Open the barrier once all ranks but permanently lost ones have arrived; fail the run if some never will."""
        num = sum(len(node.ranks) for node in self._arrived)
        if not num or num + len(self._ended) < self._num_expected:
            return
        # A restarted rank begins at step 1, and an asynchronous rank has its own step count.
        alike = [node for node in self._arrived if self._is_lock_step and not node.is_restarted]
        try:
            nodes = self._arrived if self._ended else alike
            check_together({rank: node.step for node in nodes for rank in node.ranks}, self._ended)
        except StrategyError as error:
            self._fail(self._arrived[0].rank, error)
        else:
            self._open_barrier()

    def _open_barrier(self) -> None:
        self._continues = self._is_lock_step and self._judge(max(node.step for node in self._arrived))
        self._arrived = []
        barrier, self._barrier = self._barrier, self._env.event()
        barrier.succeed(self._continues)

    def _judge(self, step: int) -> bool:
        """Evaluate the models if that is due, and return whether the run continues."""
        schedule = self._schedule
        is_evaluation = self.is_evaluation(self._env.now, step)
        score = self._evaluate(step, self._env.now) if is_evaluation else None
        continues = not (self.is_last(self._env.now, step) or schedule.is_reached(score))
        if not (continues or is_evaluation):
            self._evaluate(step, self._env.now)
        return continues
