"""The live status of a real run, derived from the heartbeats of its ranks."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean, median
from typing import Any, Final

from psgdsim.base.io.row_series import RowSeries
from psgdsim.core.process_group import status
from psgdsim.real.control.messages import Heartbeat
from psgdsim.real.coordinator.barriers import Training
from psgdsim.real.coordinator.members import ABSENT, Member
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.coordinator.rows import StepRows

SLOW: Final = 1.5
"""A rank is a straggler if its compute time per step exceeds the median of the others by this factor."""

NUM_RECENT: Final = 20
"""The number of recent steps over which a rank's speed is averaged."""


class Findings:
    """The coordinator's results so far (see `trace.Findings`)."""

    def __init__(self, membership: Membership, training: Training, rows: StepRows) -> None:
        self._membership, self._training = membership, training
        self._rows = rows
        self._num_told: dict[RowSeries, int] = {}  # the number of rows already returned

    @property
    def sent_nbytes(self) -> int:
        """The total sent by all ranks [byte]."""
        return sum(member.progress.nbytes for member in self._membership.workers.values())

    def state(self) -> dict[str, Any]:
        """Return the run's progress."""
        first = self._membership.workers.get(self._training.first)
        at = Heartbeat() if first is None else first.progress
        ranks = sorted(self._membership.workers.items())
        return {
            "steps": at.step,
            "time_s": at.time,
            "bytes": {"total": self.sent_nbytes},
            "machines": [member.place for _, member in ranks],
            "trouble": dict(self._troubles(dict(ranks), time.perf_counter())),
        }

    def _troubles(self, ranks: Mapping[int, Member], now: float) -> Iterator[tuple[str, str]]:
        """Yield each rank that is lost, silent or slow, with a description."""
        silent = status(self._membership.state, now).silent
        seconds = {rank: computing_time(member.rows) for rank, member in ranks.items() if not member.is_server}
        for rank, member in ranks.items():
            others = median(value for other, value in seconds.items() if other != rank) if len(seconds) > 1 else 0.0
            if member.is_lost:
                yield str(rank), ABSENT if member.stage == ABSENT else "lost"
            elif rank in silent:
                yield str(rank), f"silent for {silent[rank]:.0f} s"
            elif others and seconds.get(rank, 0.0) > SLOW * others:
                yield str(rank), f"{seconds[rank] / others:.1f} times slower"

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations."""
        return self._training.evaluations.rows

    def num_rows(self) -> int:
        """Return the number of step rows received since the last call of `rows`."""
        return sum(map(len, self._rows.all_series)) - sum(self._num_told.values())

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Return the step rows received since the last call."""
        for series in self._rows.all_series:
            start = self._num_told.get(series, 0)
            self._num_told[series] = len(series)
            yield from series.thinned(start, len(series), every)


def computing_time(rows: Sequence[Mapping[str, Any]]) -> float:
    """Return a rank's mean compute time over its recent steps [s]; 0 if unknown."""
    return fmean(row["compute_s"] + row["encode_s"] for row in rows[-NUM_RECENT:]) if rows else 0.0
