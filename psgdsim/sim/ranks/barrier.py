"""The end of a step: which ranks continue, which wait, and when the models are evaluated."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import simpy

from psgdsim.base.errors import StrategyError, TargetPassed
from psgdsim.core.node import check_together
from psgdsim.core.stop_rules import EvaluationTimer, LastStepDecision, ServerVerdict, TargetScore
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.membership import SimMembership
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.standstill import StandstillDetector
from psgdsim.sim.ranks.step_completion import StepCompletion


class StepBarrier:
    """The barrier that coordinates the counting ranks, which call `Node.checkpoint`, after each step.

    `evaluate(step, time)` returns the score of the models, and `fail(rank, error)` ends the run.

    Attributes:
        completion: the steps whose mean model awaits slower workers.
    """

    def __init__(
        self,
        env: simpy.Environment,
        experiment: Experiment,
        members: SimMembership,
        nodes: Sequence[RankProcess],
        evaluate: Callable[[int, float], TargetScore],
        fail: Callable[[int, Exception], None],
    ) -> None:
        self._env = env
        self._experiment = experiment
        self._members = members
        self._nodes = nodes
        self._score = evaluate
        self._fail = fail
        self._schedule = experiment.task.schedule
        self._is_lock_step = experiment.strategy.is_lock_step
        self._scores_mean = experiment.task.measures.scores_mean
        self._evaluated_step = 0
        self._reset()

    def _reset(self) -> None:
        self._standstill = StandstillDetector(self._experiment)
        self._timer = EvaluationTimer(self._schedule, self._env.now)
        self._release_event: simpy.Event = self._env.event()
        self._arrived: list[RankProcess] = []
        self._ended_ranks: list[int] = []
        self._continues = True
        self._has_reached_target = False
        self.last_step = LastStepDecision(self._schedule)
        self._verdict = ServerVerdict()
        self.completion = StepCompletion(self._evaluate_in_passing)

    def rewind(self, step: int) -> None:
        """Forget all ranks and decisions, because the run goes back to the end of a step."""
        self._evaluated_step = min(self._evaluated_step, step)
        self._reset()

    @property
    def have_all_ended(self) -> bool:
        """Whether the programs of all counting ranks have ended, except on permanently lost ranks."""
        return len(self._ended_ranks) >= self._members.num_expected

    @property
    def has_final_model(self) -> bool:
        """Whether the run's last step has ended on any rank."""
        return not self._continues

    @property
    def is_over(self) -> bool:
        """Whether it is too late for a restart: there is a final model, or a counting rank's program has ended."""
        return self.has_final_model or bool(self._ended_ranks)

    def is_waiting(self, node: RankProcess) -> bool:
        """Whether a rank waits for others at the end of a step."""
        return node in self._arrived

    def record_end(self, rank: int) -> None:
        """Record that a rank's program has ended."""
        if rank in self._experiment.counting_ranks:
            self._ended_ranks.append(rank)
            self._open_if_complete()

    def record_crash(self, node: RankProcess) -> None:
        """Record a crash; fail the run if the other ranks wait for a rank that will not restart."""
        self.completion.record_loss(node.rank)
        if self._experiment.strategy.recovery.awaits_lost and self._continues and not node.is_returning:
            self._fail(node.rank, node.loss(", and does not come back; the others wait for it, as the strategy says"))
        if node.rank in self._experiment.counting_ranks:
            if node in self._arrived:
                self._arrived.remove(node)
            self._open_if_complete()

    def is_last(self, now: float, step: int) -> bool:
        """Return whether the time limit ends the run at a step; in lock step, the first caller decides."""
        if not self._is_lock_step:
            return self._schedule.is_end(step, now, None)
        return self.last_step.is_last(step, now)

    def is_evaluation(self, now: float, step: int) -> bool:
        """Return whether the models are evaluated after a step; the first rank to ask decides for all."""
        return self._timer.is_due(step, now)

    def awaits_evaluation(self, now: float, step: int) -> bool:
        """Return whether all ranks in lock step must wait for the result of an evaluation after a step."""
        if step >= self._schedule.last_step:
            return True
        return self._schedule.has_target and step >= self._schedule.waits_from and self.is_evaluation(now, step)

    async def decide(self, node: RankProcess) -> bool:
        """Return whether a node continues after a step; ranks wait only if an evaluation must be judged first.

        Otherwise, in lock step, the first rank to end a step decides for all. Models are evaluated as soon as they
        exist, in zero virtual time, so that measuring does not affect the run: a shared model when the first rank has
        it, and a mean model when the last worker has ended the step. A leading server decides alone, and waits for no
        worker.
        """
        step = node.step
        standstill = self._standstill.check_step(node.rank, step, node.now)
        if standstill is not None:
            raise standstill
        if not self._is_lock_step:
            return await self._decide_async(node)
        if node is self._members.leading_server:
            return self._decide_as_leader(node)
        if step <= self._verdict.step:
            return self._verdict.continues_after(step)
        is_evaluation = self.is_evaluation(node.now, step)
        if self.awaits_evaluation(node.now, step):
            return await self._wait_for_all(node)
        is_last = self.is_last(node.now, step)
        if is_last:
            self._continues = False
        if is_evaluation or is_last:
            self._evaluate_once_complete(node)
        return not is_last

    def _evaluate_once_complete(self, node: RankProcess) -> None:
        """Evaluate the step that a rank has ended, if that rank completes the step's model."""
        if not self._scores_mean:
            if node is self._members.leader:
                self._evaluate_in_passing(node.step, node.now)
        elif node.step > self._evaluated_step:
            if not self.completion.is_open(node.step):
                self.completion.watch(node.step, self._workers_up(), node.now)
            self.completion.record_end(node.rank, node.step, node.now)

    def _evaluate_in_passing(self, step: int, time: float) -> None:
        """Evaluate a step whose verdict no rank awaits."""
        is_reached = self._schedule.is_reached(self._evaluate(step, time))
        if is_reached and step < self._schedule.waits_from and self._schedule.is_evaluation(step):
            self._fail(self._members.leader.rank, TargetPassed(step))

    def _workers_up(self) -> list[int]:
        return [rank for rank in self._members.workers if self._nodes[rank].is_up]

    def _decide_as_leader(self, server: RankProcess) -> bool:
        """Decide whether a leading server's step ends the run, and release the workers waiting for the decision."""
        continues = self._evaluate_and_decide(server.step)
        self._verdict = ServerVerdict(server.step, continues)
        self._continues &= continues
        if any(node.step <= server.step for node in self._arrived):
            self._release(continues=continues)
        return continues

    async def _decide_async(self, node: RankProcess) -> bool:
        """Decide by an asynchronous rank's local step and time; the end is a barrier for all counting ranks."""
        step = node.step
        is_first = node is self._members.leader  # the others count their own steps, which are not evaluated
        is_end = self._schedule.is_end(step, node.now, None)
        is_due = is_first and (self.is_evaluation(self._env.now, step) or is_end)
        awaits_others = is_end and self._scores_mean  # the final mean includes their remaining steps
        if is_due and not awaits_others:
            score = self._evaluate(step, self._env.now)
            self._has_reached_target |= self._schedule.is_reached(score)
        if not (self._has_reached_target or is_end):
            return True
        return await self._wait_for_all(node)

    def _evaluate(self, step: int, time: float) -> TargetScore:
        # A member that was ahead may have had this step evaluated, and then crashed or lost the lead to its server.
        may_repeat = self._members.is_elastic or self._members.leading_server is not None
        if may_repeat and step <= self._evaluated_step:
            return None
        self._evaluated_step = step
        return self._score(step, time)

    async def _wait_for_all(self, node: RankProcess) -> bool:
        """Wait for all counting ranks, and return whether the run continues."""
        self._arrived.append(node)
        opened = self._release_event  # opening replaces it
        self._open_if_complete()
        with node.log.during("wait"):
            if not opened.triggered:
                await wait(opened)
        return bool(opened.value)

    def _open_if_complete(self) -> None:
        """Open the barrier once all ranks not permanently lost have arrived; fail the run if a rank never will."""
        num = len(self._arrived)
        if not num or num + len(self._ended_ranks) < self._members.num_expected:
            return
        nodes = self._arrived
        if not self._ended_ranks:
            # A restarted rank begins at step 1, and an asynchronous rank has its own step count.
            nodes = [node for node in nodes if self._is_lock_step and not node.is_restarted]
        try:
            check_together({node.rank: node.step for node in nodes}, self._ended_ranks)
        except StrategyError as error:
            self._fail(self._arrived[0].rank, error)
        else:
            self._decide_and_release()

    def _decide_and_release(self) -> None:
        if self._is_lock_step:
            self._continues = self._evaluate_and_decide(max(node.step for node in self._arrived))
        else:
            self._continues = False  # asynchronous ranks meet only at the end
            if self._scores_mean and not self._has_reached_target:
                self._evaluate(self._members.leader.step, self._env.now)
        self._release(continues=self._continues)

    def _release(self, *, continues: bool) -> None:
        self._arrived = []
        opened = self._release_event
        self._release_event = self._env.event()
        opened.succeed(continues)

    def _evaluate_and_decide(self, step: int) -> bool:
        """Evaluate the models if that is due, and return whether the run continues."""
        self.completion.complete_until(step)
        now = self._env.now
        is_evaluation = self.is_evaluation(now, step)
        score = self._evaluate(step, now) if is_evaluation else None
        is_end = self.is_last(now, step) or self._schedule.is_reached(score)
        if is_end and not is_evaluation:
            self._evaluate(step, now)
        return not is_end
