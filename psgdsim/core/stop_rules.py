"""The evaluation schedule and the stopping rule of a run."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import groupby, islice, pairwise
from operator import itemgetter
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.units import horizon
from psgdsim.core.evaluation_grid import EvaluationGrid
from psgdsim.core.metrics.base import MISSING_SITES_KEY, MetricCriterion

TargetScore = float | Literal["stalled"] | None
"""The result of `Schedule.score`."""

_NUM_CHANGES: Final = 9
_MAX_PERIOD: Final = 10**5
"""The changes from which `Schedule.model_period` is found, and the steps that it looks ahead."""

_ROUND_MARGIN: Final = 1.5
_ROUND_DECAY: Final = 0.9
"""The next round is expected to take at most the margin times the slowest recent one, which the decay forgets."""


class StopTarget(NamedTuple):
    """Early stopping: the metric's `value` that ends a run, and the `patience` in evaluations."""

    criterion: MetricCriterion
    value: float | None
    patience: int | None = None


class ServerVerdict(NamedTuple):
    """The latest step that a leading server has judged, and whether the run continues after that step."""

    step: int = 0
    continues: bool = True

    def continues_after(self, step: int) -> bool:
        """Return the answer for a worker that ends this step or an earlier one."""
        return self.continues or step < self.step


class StepIntervals(NamedTuple):
    """The lengths that depend on the size of the data; a real run's coordinator decides them for all ranks.

    Attributes:
        steps_per_epoch: the steps that use as many samples as the training set has.
        grid: the steps of the default evaluations, as close as their cost allows.
        full_grid: the same for the evaluations that include the training loss.
    """

    steps_per_epoch: float = 1
    grid: EvaluationGrid = EvaluationGrid()
    full_grid: EvaluationGrid = EvaluationGrid()

    @property
    def grids(self) -> set[EvaluationGrid]:
        """The grids on which the evaluations lie."""
        return {self.grid, self.full_grid}

    def steps(self, epochs: int) -> int:
        """Return the whole number of steps that is closest to some epochs."""
        return max(1, round(epochs * self.steps_per_epoch))


def _any_step(_step: int) -> bool:
    return True


@dataclass(frozen=True)
class Schedule:
    """The schedule on which a run is evaluated, saved and stopped.

    Args:
        last_step: the step after which a run ends; infinite if only `max_time` ends the run.
        evaluate_every: steps between the regular evaluations, which count for a patience; or None.
        target_accuracy: test accuracy that ends the run, or None.
        max_time: time [s] at which the run ends, or None.
        checkpoint_every: steps between checkpoints, or None.
        checkpoint_seconds: wall-clock seconds between checkpoints, or None.
        target: another metric's value that ends the run, instead of `target_accuracy`, or None.
        evaluates_start: whether the initial models are evaluated, as step 0.
        keep_best: the metric by which the best evaluated model is saved, or None.
        former_ends: the steps at which a resumed simulation had ended before being extended.
        evaluate_seconds: the time between evaluations [s], or None. An `EvaluationTimer` then chooses among the steps
            of `evaluate_every`.
        last_ended: returns the last step that the rank has ended, if the driver may skip steps.
        intervals: the length of an epoch, and the grids.
        has_grid: whether the models are evaluated on the growing grid, besides `evaluate_every` and the end.
        changes_model: whether the scored model changes in a step. An evaluation that is due waits for such a step.
        spare_checkpoint: a step before the last round, if `last_step` cuts that short; an extension resumes there.
        waits_from: the first step after which simulated ranks in lock step wait for the verdict of an evaluation.
    """

    last_step: float
    evaluate_every: int | None = None
    target_accuracy: float | None = None
    max_time: float | None = None
    checkpoint_every: int | None = None
    checkpoint_seconds: float | None = None
    target: StopTarget | None = None
    evaluates_start: bool = False
    keep_best: MetricCriterion | None = None
    former_ends: tuple[int, ...] = ()
    evaluate_seconds: float | None = None
    last_ended: Callable[[], int] | None = None
    intervals: StepIntervals = StepIntervals()  # noqa: RUF009 (immutable)
    has_grid: bool = False
    changes_model: Callable[[int], bool] = _any_step
    spare_checkpoint: int | None = None
    waits_from: float = 0

    @property
    def _stop_target(self) -> StopTarget | None:
        accuracy = self.target_accuracy
        return self.target if accuracy is None else StopTarget(MetricCriterion("test_accuracy", "max"), accuracy)

    @property
    def has_target(self) -> bool:
        """Whether an evaluation may end the run."""
        return self.target_accuracy is not None or self.target is not None

    @property
    def is_saved(self) -> bool:
        """Whether the run writes checkpoints."""
        return self.checkpoint_every is not None or self.checkpoint_seconds is not None

    def step_after(self, step: int, /) -> int:
        """Return a rank's next step after ending `step`."""
        if self.last_ended is not None:
            step = self.last_ended()
        return step + 1

    def is_checkpoint(self, step: int) -> bool:
        """Whether `checkpoint_every` saves after this step; the last step and timed checkpoints are separate."""
        return self.checkpoint_every is not None and step % self.checkpoint_every == 0

    def is_saved_step(self, step: int) -> bool:
        """Like `is_checkpoint`, but with the spare checkpoint, which a simulation's clock ignores."""
        return self.is_checkpoint(step) or step == self.spare_checkpoint

    def is_evaluation(self, step: int) -> bool:
        """Whether the models are evaluated after this step, or with `evaluate_seconds`, may be evaluated."""
        if step >= self.last_step:
            return True
        if not self.changes_model(step):
            return False
        return self._is_regular(step) or any(self._is_on_grid(step, grid) for grid in self.intervals.grids)

    def is_brief(self, step: int, time: float) -> bool:
        """Whether an evaluation after a step that ends at `time` [s] omits the training loss, to bound its cost."""
        if self.intervals.full_grid == self.intervals.grid or self.is_end(step, time, None):
            return False
        is_full = self._is_regular(step) or self._is_on_grid(step, self.intervals.full_grid)
        return self.is_evaluation(step) and not is_full

    def next_evaluation(self, step: int) -> float:
        """Return the first step after `step` for which `is_evaluation` holds."""
        due = self.last_step
        if self.evaluate_every is not None:
            due = min(due, step - step % self.evaluate_every + self.evaluate_every)
        if self.has_grid:
            due = min(due, *(grid.next_point(step) for grid in self.intervals.grids))
        change = self.next_change(step)
        if change >= due or self.is_evaluation(int(change)):  # an earlier one may still be waiting for this change
            return change
        return due if due == self.last_step else self.next_change(int(due) - 1)

    def next_change(self, step: int) -> float:
        """Return the first step after `step` that changes the scored model; the last step always does."""
        step += 1
        while step < self.last_step and not self.changes_model(step):
            step += 1
        return step

    def model_period(self, step: int) -> int:
        """Return the most steps between two of the next few changes of the scored model."""
        changes = islice(filter(self.changes_model, range(step + 1, step + _MAX_PERIOD)), _NUM_CHANGES)
        return max((later - earlier for earlier, later in pairwise(changes)), default=1)

    def _is_regular(self, step: int) -> bool:
        every = self.evaluate_every
        return every is not None and self._is_first_change(step, since=step - step % every)

    def _is_on_grid(self, step: int, grid: EvaluationGrid) -> bool:
        return self.has_grid and self._is_first_change(step, since=grid.last_point(step))

    def _is_first_change(self, step: int, since: int) -> bool:
        """Whether an evaluation that was due at step `since` has waited until `step`."""
        return since > 0 and not any(map(self.changes_model, range(step - 1, since - 1, -1)))

    def _counts_for_patience(self, step: int) -> bool:
        return step >= self.last_step or (self.changes_model(step) and self._is_regular(step))

    def is_interval_over(self, since: float, now: float) -> bool:
        """Whether `evaluate_seconds` is None, or has a multiple after `since` and not after `now` [s]."""
        seconds = self.evaluate_seconds
        return seconds is None or math.floor(horizon(now) / seconds) > math.floor(horizon(since) / seconds)

    def is_end(self, step: int, time: float, score: TargetScore) -> bool:
        """Whether the run ends after this step.

        Args:
            step: the step that ended.
            time: the time at which the last rank finished the step [s].
            score: the result of `score`, or None if the models were not evaluated.
        """
        is_late = self.max_time is not None and horizon(time) >= self.max_time
        return step >= self.last_step or self.is_reached(score) or is_late

    def score(self, rows: Iterable[Mapping[str, Any]], so_far: Iterable[Mapping[str, Any]] = ()) -> TargetScore:
        """Return the best value of the target's metric in an evaluation's rows; None without a target or a value.

        The result is `stalled` if the patience has run out in `so_far`: all rows including `rows`, or the `since_best`
        of all rows.
        """
        if self.is_stalled(so_far):
            return "stalled"
        return None if self._stop_target is None else self._stop_target.criterion.best(rows)

    def is_reached(self, score: TargetScore) -> bool:
        """Whether a result of `score` reaches the target or shows that the patience has run out."""
        target = self._stop_target
        if score == "stalled" or target is None or target.value is None:
            return score == "stalled"
        return target.criterion.merit(score) >= target.criterion.merit(target.value)

    def since_best(self, evaluations: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
        """Return step and metric of the best evaluation and of later evaluations, as far as the patience lasts."""
        if (target := self.target) is None or target.patience is None:
            return []
        metric, merit = target.criterion.metric, target.criterion.merit
        streak: list[dict[str, Any]] = []
        complete = (row for row in evaluations if not row.get(MISSING_SITES_KEY))
        for step, rows in groupby(complete, itemgetter("step")):
            if step and self._counts_for_patience(step) and len(streak) <= target.patience:
                row = {"step": step, metric: target.criterion.best(rows)}
                if not (streak and merit(row[metric]) <= merit(streak[0][metric])):
                    streak.clear()
                streak.append(row)
        return streak

    def is_stalled(self, evaluations: Iterable[Mapping[str, Any]]) -> bool:
        """Whether `patience` evaluations in a row were no better than the previous best."""
        return self.target is not None and len(self.since_best(evaluations)) > (self.target.patience or 0)

    def is_stopped(self, evaluations: Sequence[Mapping[str, Any]]) -> bool:
        """Whether an evaluation ended the run, by reaching the target or exhausting the patience."""
        return self.is_target_met(evaluations) or self.is_stalled(evaluations)

    def is_target_met(self, evaluations: Iterable[Mapping[str, Any]]) -> bool:
        """Whether an evaluation ended the run at the target, ignoring evaluations at the start or after the end."""
        judged = (row for row in evaluations if row["step"] and self.is_evaluation(row["step"]))
        return self.is_reached(self.score(judged))


class LastStepDecision:
    """Decides which step ends a run in lock step, at `last_step` or `max_time`; the first rank to ask decides."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self._passed_step = 0
        self._final_step = math.inf

    def pass_until(self, step: int) -> None:
        """Record that a rank ends all steps up to `step` before the time limit."""
        self._passed_step = max(self._passed_step, step)

    def is_last(self, step: int, now: float) -> bool:
        """Return whether the run ends with a step that a rank ends at `now` [s]."""
        if self._passed_step < step < self._final_step:
            self._passed_step = step
            if self._schedule.is_end(step, now, None):
                self._final_step = step
        return step >= self._final_step


class EvaluationTimer:
    """Chooses the steps to evaluate, which depend on the clock if `evaluate.every` is a time, and near `max_time`.

    Args:
        schedule: the run's schedule.
        start: the time at which training starts or resumes [s].
    """

    def __init__(self, schedule: Schedule, start: float = 0.0) -> None:
        self._schedule = schedule
        self._evaluated_at = start
        self._last_decided = 0
        self._due_steps: set[int] = set()
        self._changed_at = start
        self._slow_round = 0.0
        self._is_evaluation = lru_cache(maxsize=64)(schedule.is_evaluation)  # each rank asks for each step

    def is_due(self, step: int, now: float) -> bool:
        """Return whether to evaluate after a step that ends at `now` [s]; the first rank to ask decides for all."""
        schedule = self._schedule
        if step >= schedule.last_step or (schedule.evaluate_seconds is None and schedule.max_time is None):
            return self._is_evaluation(step)
        if step > self._last_decided:
            self._last_decided = step
            may_be_last = self._may_be_last_in_time(step, now)
            if schedule.is_evaluation(step) and schedule.is_interval_over(self._evaluated_at, now):
                self._evaluated_at = now
                self._due_steps.add(step)
            elif may_be_last:
                self._due_steps.add(step)
        return step in self._due_steps or (schedule.evaluate_seconds is None and self._is_evaluation(step))

    def _may_be_last_in_time(self, step: int, now: float) -> bool:
        """Whether a step's model may be the last within `max_time`, which ranks runs that have no target."""
        limit = self._schedule.max_time
        if limit is None or self._schedule.has_target or not self._schedule.changes_model(step):
            return False
        self._slow_round = max(_ROUND_DECAY * self._slow_round, now - self._changed_at)
        self._changed_at = now
        return now <= horizon(limit) < now + _ROUND_MARGIN * self._slow_round
