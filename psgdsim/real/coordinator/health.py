"""The live status of a real run, derived from the ranks' heartbeats."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean, median
from typing import Any, Final

from psgdsim.base.io.row_series import RowSeries
from psgdsim.core.process_group import group_status
from psgdsim.real.control.messages import Heartbeat
from psgdsim.real.coordinator.barriers import TrainingController
from psgdsim.real.coordinator.members import ABSENT_STAGE, Member
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.coordinator.rows import StepRowStore

STRAGGLER_FACTOR: Final = 1.5
"""A rank is a straggler if its compute time per step exceeds the median of the others by this factor."""

NUM_RECENT_STEPS: Final = 20
"""The number of recent steps over which a rank's speed is averaged."""


class LiveRunStatus:
    """The coordinator's results so far (see `trace.PartialResults`).

    `uncounted_steps` are those before a checkpoint that holds only the servers, so the workers' counts lack them.
    """

    def __init__(
        self, membership: Membership, training: TrainingController, rows: StepRowStore, uncounted_steps: int = 0
    ) -> None:
        self._membership, self._training = membership, training
        self._rows, self._uncounted_steps = rows, uncounted_steps
        self._num_returned: dict[RowSeries, int] = {}  # the number of rows already returned

    @property
    def sent_nbytes(self) -> int:
        """The total sent by all ranks, with their earlier processes and attempts [byte]."""
        members = self._membership.workers.values()
        total = sum(member.nbytes_before + member.progress.nbytes for member in members)
        counted_steps = self._lead_progress.step - self._uncounted_steps
        if counted_steps <= 0:
            return total
        by_workers = sum(member.nbytes_before + member.progress.nbytes for member in members if not member.is_server)
        return total + by_workers * self._uncounted_steps // counted_steps

    @property
    def _lead_progress(self) -> Heartbeat:
        lead = self._membership.workers.get(self._training.lead_rank)
        return Heartbeat() if lead is None else lead.progress

    def state(self) -> dict[str, Any]:
        """Return the run's progress."""
        progress = self._lead_progress
        ranks = sorted(self._membership.workers.items())
        return {
            "steps": progress.step,
            "time_s": progress.time,
            "bytes": {"total": self.sent_nbytes},
            "machines": [member.location for _, member in ranks],
            "trouble": dict(self._unhealthy_ranks(dict(ranks), time.perf_counter())),
        }

    def _unhealthy_ranks(self, ranks: Mapping[int, Member], now: float) -> Iterator[tuple[str, str]]:
        """Yield each rank that is lost, silent or slow, with a description."""
        silent = group_status(self._membership.state, now).silent
        seconds = {rank: recent_compute_time(member.rows) for rank, member in ranks.items() if not member.is_server}
        for rank, member in ranks.items():
            others = median(value for other, value in seconds.items() if other != rank) if len(seconds) > 1 else 0.0
            if member.is_lost:
                yield str(rank), ABSENT_STAGE if member.stage == ABSENT_STAGE else "lost"
            elif rank in silent:
                yield str(rank), f"silent for {silent[rank]:.0f} s"
            elif others and seconds.get(rank, 0.0) > STRAGGLER_FACTOR * others:
                yield str(rank), f"{seconds[rank] / others:.1f} times slower"

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations."""
        return self._training.evaluations.rows

    def num_rows(self) -> int:
        """Return the number of step rows received since the last call of `rows`."""
        return sum(map(len, self._rows.all_series)) - sum(self._num_returned.values())

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Return the step rows received since the last call."""
        for series in self._rows.all_series:
            start = self._num_returned.get(series, 0)
            self._num_returned[series] = len(series)
            yield from series.iter_every(start, len(series), every)


def recent_compute_time(rows: Sequence[Mapping[str, Any]]) -> float:
    """Return a rank's mean compute time over recent steps [s]; 0 if unknown."""
    return fmean(row["compute_s"] + row["encode_s"] for row in rows[-NUM_RECENT_STEPS:]) if rows else 0.0
