"""The record of a run's restarts, and the reasons to stop restarting."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from psgdsim.core.trace import RestartRecord
from psgdsim.core.views.rules import describe_ranks
from psgdsim.scenario.disturbances.faults import SuspendEffect
from psgdsim.scenario.experiment import Experiment

MAX_FUTILE_RESTARTS: Final = 1000
"""After this many restarts from one checkpoint, a run without `max_time` fails, because it might never end."""


def absence_known_at(experiment: Experiment) -> float | None:
    """Return when the ranks learn of workers that a trace has absent at time 0 [s]; None if none is."""
    traces = [fault for fault in experiment.faults if fault.lacks_workers_at_start]
    if not traces:
        return None
    is_silent = any(fault.effect(SuspendEffect) for fault in traces)
    return experiment.scenario.real.heartbeat_timeout if is_silent else 0.0


class RestartLog:
    """The log of one run's restarts, which are listed in `records`."""

    def __init__(self, experiment: Experiment) -> None:
        self.records: list[RestartRecord] = []
        self._max_time = experiment.task.schedule.max_time
        # `max_time` may end the run during an outage that lasts until the end of a trace.
        self._may_run_out = self._max_time is not None and any(fault.outages for fault in experiment.faults)

    def record_stop(self, now: float, saved_step: int, last_step: int, saved_at: float) -> None:
        """Record that training stops [s], given the checkpoint's step and time, and the last step that has ended."""
        if self.records:  # the reading of the checkpoint may have been cut short
            before = self.records[-1]
            self.records[-1] = before._replace(wait_s=min(before.wait_s, now - before.time))
        self.records.append(
            RestartRecord(now, saved_step, max(0, last_step - saved_step), max(0.0, now - saved_at), 0.0)
        )

    def end_wait(self, now: float, reading_seconds: float = 0.0) -> None:
        """Record that the wait for workers has lasted until a time [s]."""
        restart = self.records[-1]
        self.records[-1] = restart._replace(wait_s=now - restart.time + reading_seconds)

    def no_progress_reason(self) -> str | None:
        """Return a reason to stop if many restarts have not reached the next checkpoint, otherwise None."""
        if self._max_time is not None or len(self.records) < MAX_FUTILE_RESTARTS:
            return None
        if self.records[-MAX_FUTILE_RESTARTS].after_step < self.records[-1].after_step:
            return None
        return f"{MAX_FUTILE_RESTARTS} restarts have not reached the next checkpoint; lower checkpoint.every"

    def give_up_reason(
        self, now: float, absent: Collection[int], gone: Collection[int], *, may_suffice: bool
    ) -> str | None:
        """Return a reason to stop waiting for the `absent` ranks, or None.

        `may_suffice` says whether the ranks that are not `gone` would be enough to restart.
        """
        if self._max_time is not None and now >= self._max_time:
            return f"max_time has passed before the first checkpoint, in a wait for {describe_ranks(absent)}"
        if may_suffice or self._may_run_out:
            return None
        return f"the run cannot restart, because too few workers come back: not {describe_ranks(gone)}"
