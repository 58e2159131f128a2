"""The end of a step on the group clock: checkpoints, faults, rows, the decision to continue, and skips."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence

import numpy as np

from psgdsim.base.errors import TargetPassed
from psgdsim.base.io.row_file import Row
from psgdsim.base.types import PyTree
from psgdsim.core.node import snapshot
from psgdsim.core.stop_rules import EvaluationTimer, LastStepDecision
from psgdsim.core.trace import WRITE_EVENT
from psgdsim.scenario.building.device_memory import state_nbytes
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.group_clock.faults import just_after
from psgdsim.sim.group_clock.members import GroupMembership
from psgdsim.sim.group_clock.restarts import GroupCheckpoint, GroupRestartManager
from psgdsim.sim.group_clock.server import GroupServerNode
from psgdsim.sim.group_clock.skipping import RoundSkipper
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.ranks.standstill import StandstillDetector
from psgdsim.sim.vectorized.training import VectorizedTraining


class GroupStepHandler:
    """The steps of the programs that begin after the last checkpoint; `report` is called after each.

    Attributes:
        step: the last step that has ended or was skipped.
        has_skipped: whether any step was skipped.
        servers: the server, if there is one.
    """

    def __init__(
        self,
        cluster: GroupClockCluster,
        members: GroupMembership,
        restarts: GroupRestartManager,
        report: Callable[[], None],
        servers: Sequence[GroupServerNode],
        training: VectorizedTraining | None,
    ) -> None:
        experiment = cluster.experiment
        self.step = restarts.last.step
        self.has_skipped = False
        self._cluster = cluster
        self._members = members
        self._restarts = restarts
        self._report = report
        self.servers = servers
        self._training = training
        self._timer = EvaluationTimer(experiment.task.schedule)
        self._schedule = experiment.task.schedule
        self._step_spec = experiment.strategy.steps
        self._standstill = StandstillDetector(experiment)
        self._last_step = LastStepDecision(self._schedule)
        is_steady = experiment.compute.is_steady and not cluster.delays.has_any
        self._may_skip = is_steady and self._step_spec.repeats_from is not None
        self._may_skip &= training is None and not self._schedule.has_target
        self._round_skipper = RoundSkipper(cluster, members, restarts, self._step_spec.period)
        self._local_skipper = RoundSkipper(cluster, members, restarts, 1)
        cluster.timeline.step = self.step + 1

    def _times_before_stop(self, times: Floats) -> Floats:
        """Return the `times` reached before a fault stops the worker [s]; all `times` if none is reached."""
        is_reached = times <= self._members.workers.stops
        return times[is_reached] if is_reached.any() and not is_reached.all() else times

    def _is_last(self, step: int, times: Floats) -> bool:
        return self._last_step.is_last(step, float(self._times_before_stop(times).min()))

    def ends_round(self, step: int, times: Floats) -> bool:
        """Return the answer of `Node.is_last`, which is also true where a resumed run had ended before."""
        is_last = self._is_last(step, times)
        return is_last if self._training is None else self._training.resuming.is_last(step, is_over=is_last)

    async def end(self, step: int, times: Floats, state: PyTree, recorded: Row) -> bool:
        """End a step at `times` [s], and return whether the run continues.

        `WorkerClocks.step_starts` then holds the times at which the next step begins.
        """
        members = self._members
        is_saved = self._restarts.policy.is_due(step, float(self._times_before_stop(times).min()))
        if is_saved:
            times = await members.workers.wait_for_thaw(await self._write_checkpoint(times, state))
        tensors = self._compute_values(step)
        next_starts, is_last = self._evaluate_and_decide(step, times)
        self._apply_faults(step, times if is_last else next_starts, is_last=is_last)
        collectives = self._close_step(step, times, recorded | tensors[0])
        for server in self.servers:
            server.follow_workers(step, times, tensors[-1], continues=not is_last)
        if next_starts is not times and not is_last:
            members.workers.begin_step_at(next_starts)
        if is_saved:
            self._record_checkpoint(step, times, state)
        members.raise_if_stopped(times, is_last=is_last)
        if standstill := self._standstill.check_step(0, step, float(times[0])):
            raise standstill
        self._save_values(step, is_last=is_last)
        self._report()
        if self._may_skip and not is_last and not self._cluster.timeline.is_recording:
            self._skip_repeated_steps(collectives)
            await members.workers.wait_until(members.workers.step_starts)
        return not is_last

    def _compute_values(self, step: int) -> list[Row]:
        """Let the training catch up; return the tensors that the workers have recorded, and last the server's."""
        if self._training is None:
            return [{}]
        self._training.advance(step)
        return [node.recorded for node in self._training.nodes]

    def _evaluate_and_decide(self, step: int, times: Floats) -> tuple[Floats, bool]:
        """Return when the workers continue [s] and whether the run ends, by the rules of `StepBarrier`."""
        schedule = self._schedule
        is_evaluation = self._timer.is_due(step, float(times.min()))
        awaits_verdict = is_evaluation and schedule.has_target and step >= schedule.waits_from
        if step >= schedule.last_step or awaits_verdict:
            times = np.full_like(times, times.max())
        is_last = self._is_last(step, times)
        if self._training is not None and (is_evaluation or is_last):
            is_reached = schedule.is_reached(self._training.evaluate(step, self._model_time(times)))
            if is_reached and is_evaluation and step < min(schedule.waits_from, schedule.last_step):
                raise TargetPassed(step)
            is_last |= is_reached
        return times, is_last

    def _model_time(self, times: Floats) -> float:
        """Return when the evaluated model of a step exists [s]."""
        if self._cluster.experiment.task.measures.scores_mean:
            return float(times.max())
        return float(times[0] if self._members.history is None else times.min())  # the first member to get here leads

    def _save_values(self, step: int, *, is_last: bool) -> None:
        if self._training is not None:
            self._cluster.counters.log.release_old()
            self._training.resuming.end_step(step, self._training.evaluations.ready_rows, is_end=is_last)

    async def _write_checkpoint(self, times: Floats, state: PyTree) -> Floats:
        seconds = self._restarts.policy.writing_seconds(state_nbytes(state))
        return await self._members.workers.pause(times, seconds, WRITE_EVENT) if seconds else times

    def _record_checkpoint(self, step: int, times: Floats, state: PyTree) -> None:
        checkpoint = None
        if self._members.all_reach(times):
            checkpoint = GroupCheckpoint(step, snapshot(state), state_nbytes(state), self._cluster.counters.snapshot())
        written = self._times_before_stop(times)
        self._restarts.record_checkpoint(checkpoint, float(written.min()), float(written.max()))

    def _apply_faults(self, step: int, times: Floats, *, is_last: bool) -> None:
        cluster = self._cluster
        if not (cluster.experiment.faults or cluster.experiment.changes):
            return
        workers = self._members.workers
        reached = self._times_before_stop(times)
        # No fault comes after the final model, which `max_time` takes from the first worker without a barrier.
        before = float(reached.min() if is_last and step < self._schedule.last_step else reached.max())
        self._members.apply_losses(step, before)
        if not is_last:
            self._begin_step(step + 1, times)
            self._members.apply_losses(step + 1, before)
        cluster.slowdowns.forget(float(workers.step_starts.min()))
        cluster.count_link_states(min(float(workers.step_starts.min()), before))
        cluster.links.check_and_prune(float(workers.step_starts.min()), before)

    def _begin_step(self, step: int, times: Floats) -> None:
        """Trigger a step's faults in time order, because a loss keeps later workers from beginning the step."""
        workers = self._members.workers
        losses = sorted({loss.deadline for loss in self._cluster.outages.queue.due_in(step, workers.ranks, times)})
        for deadline in [*losses, math.inf]:
            has_begun = times <= np.minimum(workers.stops, deadline)
            self._cluster.begin_step(step, workers.ranks, np.where(has_begun, times, math.inf))
            if deadline < math.inf:
                self._members.apply_losses(step, just_after(deadline))

    def _close_step(self, step: int, times: Floats, recorded: Row) -> Counter[CollectiveCostModel]:
        cluster = self._cluster
        workers = self._members.workers
        collectives = workers.update_counters(times)
        ended = times <= workers.stops
        cluster.counters.close_step(step, workers.ranks[ended], times[ended], cluster.outages.incarnations, recorded)
        self.step = step
        cluster.timeline.end_step(step, float(times.max()))
        return collectives

    def _skip_repeated_steps(self, collectives: Counter[CollectiveCostModel]) -> None:
        period = self._step_spec.period
        num_repeating = self.step + 1 - (self._step_spec.repeats_from or 1)
        if num_repeating <= 0:
            return
        self._round_skipper.collectives += collectives
        if offset := num_repeating % period:
            self._local_skipper.collectives += collectives
            num, skipped = self._local_skipper.after_round(self.step, stop=self.step - offset + period)
            self._round_skipper.collectives += skipped
        else:
            num, _ = self._round_skipper.after_round(self.step)
        self.step += num
        self._cluster.timeline.step = self.step + 1
        self.has_skipped |= num > 0
