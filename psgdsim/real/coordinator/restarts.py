"""The decision to restart a real run from the last checkpoint, and the state shared by all attempts."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable
from typing import NamedTuple

from psgdsim.base.errors import Interrupted, PsgdsimError, RankFailed
from psgdsim.core.views.downtimes import DowntimeLog
from psgdsim.core.views.history import ViewHistory
from psgdsim.real.coordinator.barriers import TrainingController
from psgdsim.real.coordinator.supervisor import ScheduledOutage, Supervisor
from psgdsim.scenario.experiment import Experiment


class FailureTime(NamedTuple):
    """The end of the last attempt that reached training, in training time and in monotonic time [s]."""

    time: float
    wall: float


class RestartTracker:
    """The restarts of one run. Each attempt has a new `Coordinator`, which asks whether to restart.

    Args:
        has_checkpoint: returns whether the run has been saved.

    Attributes:
        is_due: whether the attempt that has just ended is to be followed by another.
        has_trained: whether that attempt came as far as training.
        num_left: the restarts of `real.restarts` that remain.
        port: the coordinator's port, which workers that are started by hand rely on; None before the first attempt.
        run_key: distinguishes this run from a later run at the same port.
        last_failure: the time of the failure that the run has to recover from; None before the first.
        outage: the end of that failure, if caused by the scenario's faults.
        history: the views of an elastic run, in all attempts.
        downtimes: likewise, the absences of lost workers in any other run.
        on_training: called with the training time when an attempt after a loss begins to train [s].
    """

    def __init__(self, experiment: Experiment, has_checkpoint: Callable[[], bool]) -> None:
        self._settings, checkpoint = experiment.scenario.real, experiment.scenario.checkpoint
        self._is_allowed = checkpoint is not None and checkpoint.restart
        self._has_checkpoint = has_checkpoint
        self.is_due = self.has_trained = False
        self.num_left = self._settings.restarts
        self.port: int | None = None
        self.run_key = secrets.token_hex(16)
        self.last_failure: FailureTime | None = None
        self.outage: ScheduledOutage | None = None
        self.history: ViewHistory | None = None
        self.downtimes = DowntimeLog()
        self.on_training: Callable[[float], None] = lambda _: None

    def begin_attempt(self) -> float | None:
        """Return the training time at which an attempt begins, which includes the wait [s]; None for the first."""
        if self.last_failure is None:
            return None
        now = (
            self.last_failure.time + time.perf_counter() - self.last_failure.wall
            if self.outage is None
            else self.outage.end
        )
        self.on_training(now)
        return now

    def record_failure(
        self, error: PsgdsimError | Interrupted, supervisor: Supervisor, training: TrainingController
    ) -> None:
        """Record the failure of an attempt, and set `is_due`."""
        self.has_trained = training.has_begun
        is_loss = (
            self._is_allowed and isinstance(error, RankFailed) and (training.has_begun or self.last_failure is not None)
        )
        has_raised = any(member.failure for member in supervisor.membership.present)
        if training.has_begun:
            self.last_failure = FailureTime(training.time, time.perf_counter())
            self.outage = supervisor.outage(training.time) if is_loss and not has_raised else None
        if not is_loss or (training.has_begun and supervisor.is_common_error):
            self.is_due = False
        elif training.has_begun and self.outage is not None:
            self.is_due = self.outage.end < math.inf
        elif not training.has_begun and supervisor.lacks_machines:
            self.is_due = False
        elif supervisor.membership.layout.is_launched:
            self.is_due = self.num_left > 0 and (not has_raised or self._has_checkpoint())
            self.num_left -= self.is_due
        else:  # the scenario has worked before, so an error during start-up lies with a machine
            is_fatal = training.has_begun and (has_raised or training.has_timed_out)
            self.is_due = supervisor.membership.is_manual and not is_fatal
