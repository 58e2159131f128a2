"""When simulated ranks write checkpoints, and whether and when they restart. Both clocks only carry this out."""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Set
from dataclasses import replace
from typing import Final, NamedTuple

from psgdsim.base.units import horizon, time_text
from psgdsim.core.trace import RestartRecord
from psgdsim.core.views.rules import describe_ranks
from psgdsim.scenario.disturbances.faults import KillEffect, SuspendEffect
from psgdsim.scenario.experiment import Experiment

MAX_FUTILE_RESTARTS: Final = 1000
"""After this many restarts from one checkpoint, a run without `max_time` fails, because it might never end."""

MAX_CRASHES_IN_START: Final = 10
"""With this many crashes on average while ranks start, only one start in 20,000 would succeed."""


def _crashes_in_start(experiment: Experiment) -> float:
    """Return the mean number of random crashes of the ranks that a restart needs, during `real.startup_time`."""
    needs_all = not experiment.strategy.recovery.tolerates_loss
    rate = 0.0
    for fault in experiment.faults:
        if fault.effect(KillEffect) and fault.when.mtbf and (needs_all or fault.ranks is None):
            num_needed = len(fault.ranks or range(experiment.num_ranks)) if needs_all else 1
            rate += num_needed / fault.when.mtbf
    return rate * experiment.costs.startup_time


def _absence_known_at(experiment: Experiment) -> float | None:
    """Return when the ranks learn of workers that a trace has absent at time 0 [s]; None if none is."""
    traces = [fault for fault in experiment.faults if fault.lacks_workers_at_start]
    if not traces:
        return None
    is_silent = any(fault.effect(SuspendEffect) for fault in traces)
    return experiment.scenario.real.heartbeat_timeout if is_silent else 0.0


class WaitOutcome(enum.Enum):
    """What a wait for workers has come to."""

    WAIT = enum.auto()
    RESUME = enum.auto()
    OUT_OF_TIME = enum.auto()


class RankSet(NamedTuple):
    """Some ranks, and whether they are enough to train."""

    ranks: Set[int]
    are_enough: bool


class RestartPolicy:
    """The decisions about one run's checkpoints and restarts.

    Attributes:
        records: the restarts so far.
        saved_step: the step of the last complete checkpoint; 0 if there is none.
        due_at: the time after which the next step that ends is saved [s].
        has_states: whether the programs hand over their states, as a restart needs.
        absence_known_at: up to this time a restart needs no `checkpoint`, because the run waits for workers that never
            began.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.records: list[RestartRecord] = []
        self.saved_step = 0
        self.has_states = True
        self._crashes_in_start = _crashes_in_start(experiment)
        self.absence_known_at = _absence_known_at(experiment)
        self._experiment = experiment
        self._settings = experiment.scenario.checkpoint
        self._schedule = experiment.task.schedule
        if not experiment.times_checkpoints:  # they would take no time and never be read
            self._schedule = replace(self._schedule, checkpoint_every=None, checkpoint_seconds=None)
        self._saved_at = 0.0  # when the last checkpoint was written or read [s]
        self.begin_interval(0.0)
        self._max_time = experiment.task.schedule.max_time
        # `max_time` may end the run during an outage that lasts until the end of a trace.
        self._may_run_out = self._max_time is not None and any(fault.outages for fault in experiment.faults)

    # --- checkpoints ------------------------------------------------------------------------------------------

    def begin_interval(self, now: float) -> None:
        """Count the time to the next checkpoint from `now` [s]."""
        self.due_at = now + (self._schedule.checkpoint_seconds or math.inf)

    def is_due(self, step: int, now: float) -> bool:
        """Return whether to save after a step, which the first rank ends at a time [s]."""
        return step < self._schedule.last_step and (horizon(now) >= self.due_at or self._schedule.is_checkpoint(step))

    def next_step(self, after: int) -> float:
        """Return the next step that is saved whatever the time is."""
        every = self._schedule.checkpoint_every
        return math.inf if every is None else (after // every + 1) * every

    def writing_seconds(self, nbytes: int) -> float:
        """Return how long a rank takes to write its state [s]."""
        return nbytes / (self._experiment.costs.write_rate or math.inf)

    def record_checkpoint(self, step: int, now: float) -> None:
        """Record that the last rank has written a checkpoint at a time [s]."""
        self.saved_step = step
        self._saved_at = now

    # --- restarts ---------------------------------------------------------------------------------------------

    def can_restart(self, now: float) -> bool:
        """Return whether the run restarts after a loss at a time [s]."""
        if self._experiment.may_restart:
            return self.has_states
        return self.absence_known_at is not None and now <= self.absence_known_at

    def record_stop(self, now: float, last_step: int) -> None:
        """Record that training stops [s], given the last step that has ended."""
        if self.records:  # the reading of the checkpoint may have been cut short
            before = self.records[-1]
            self.records[-1] = before._replace(wait_s=min(before.wait_s, now - before.time))
        self.records.append(
            RestartRecord(
                now, self.saved_step, max(0, last_step - self.saved_step), max(0.0, now - self._saved_at), 0.0
            )
        )

    def _extend_wait(self, now: float, reading_seconds: float = 0.0) -> None:
        """Record that the wait for workers has lasted until a time [s]."""
        restart = self.records[-1]
        self.records[-1] = restart._replace(wait_s=now - restart.time + reading_seconds)

    def _no_progress_reason(self) -> str | None:
        """Return a reason to stop if restarts do not reach the next checkpoint, otherwise None."""
        if self._max_time is not None:
            return None
        if self._crashes_in_start > MAX_CRASHES_IN_START:
            startup = time_text(self._experiment.costs.startup_time)
            return f"the run cannot restart, because ranks crash again while they start; real.startup_time is {startup}"
        if len(self.records) < MAX_FUTILE_RESTARTS:
            return None
        if self.records[-MAX_FUTILE_RESTARTS].after_step < self.records[-1].after_step:
            return None
        return f"{MAX_FUTILE_RESTARTS} restarts have not reached the next checkpoint; lower checkpoint.every"

    def decide(self, now: float, ready: RankSet, possible: RankSet) -> WaitOutcome | str:
        """Return how the wait continues at a time [s], or the reason to give up; `possible` ranks are up or will be."""
        self._extend_wait(now)
        if reason := self._no_progress_reason():
            return reason
        is_late = self._max_time is not None and now >= self._max_time
        if is_late and self.saved_step:
            return WaitOutcome.OUT_OF_TIME
        if ready.are_enough:
            return WaitOutcome.RESUME
        if is_late:
            return f"max_time has passed before the first checkpoint, in a wait for {self._describe_others(ready)}"
        return self._reason_to_give_up(now, ready, possible) or WaitOutcome.WAIT

    def _reason_to_give_up(self, now: float, ready: RankSet, possible: RankSet) -> str | None:
        if not (possible.are_enough or self._may_run_out):
            return f"the run cannot restart, because too few workers come back: not {self._describe_others(possible)}"
        if now < self._deadline:
            return None
        waited = time_text(self._experiment.scenario.real.join_timeout)
        return f"the restart has waited for {self._describe_others(ready)} for {waited}; raise real.join_timeout"

    @property
    def _deadline(self) -> float:
        """The time at which a real run would give up the present wait for workers [s]."""
        timeout: float = self._experiment.scenario.real.join_timeout
        return self.records[-1].time + timeout

    def _describe_others(self, present: RankSet) -> str:
        return describe_ranks(set(range(self._experiment.num_ranks)).difference(present.ranks))

    def decision_times(self, now: float, join_times: Iterable[float]) -> list[float]:
        """Return the later times at which the wait may end although no rank comes or goes [s]."""
        return [time for time in (self._max_time, self._deadline, *join_times) if time is not None and time > now]

    def resume(self, now: float, nbytes: int) -> float:
        """End the wait at a time [s], and return how long the ranks then read their states of up to `nbytes` [s]."""
        seconds = nbytes / (self._experiment.costs.read_rate or math.inf)
        self._extend_wait(now, seconds)
        self._saved_at = now + seconds
        self.begin_interval(self._saved_at)
        return seconds
