"""Split the one report of vectorized workers, which has lists where they differ, into a report for each."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from psgdsim.core.trace import RankReport
from psgdsim.sim.vectorized.timeline import Timeline


def split_report(whole: RankReport, timeline: Timeline, *, is_untraced: bool) -> list[RankReport]:
    """Return the report of each worker; without a trace, only the first worker has more than the last row."""
    events = timeline.events()
    num = len(events)
    num_of_first = len(whole.rows) - 1 if is_untraced else 0
    seconds = {name: _spread(value, num) for name, value in whole.seconds.items()}
    sent = _spread(whole.sent_nbytes, num)
    payload = _spread(whole.payload_nbytes, num)
    replaced = _spread(whole.num_replaced, num)
    reports = [
        replace(
            whole,
            rank=rank,
            rows=rows,
            events=events[rank],
            dropped_events=timeline.num_dropped,
            seconds=_entries_of(rank, seconds),
            sent_nbytes=sent[rank],
            payload_nbytes=payload[rank],
            staleness=dict(whole.staleness),
            num_replaced=replaced[rank],
        )
        for rank, rows in enumerate(split_rows(whole.rows[num_of_first:], num))
    ]
    reports[0].rows = [*whole.rows[:num_of_first], *reports[0].rows]
    return reports


def split_rows(rows: Sequence[dict[str, Any]], num: int) -> Iterator[list[dict[str, Any]]]:
    """Yield the rows of each of `num` workers."""
    columns = [{name: _spread(value, num) for name, value in row.items()} for row in rows]
    for rank in range(num):
        yield [_entries_of(rank, row) | {"rank": rank} for row in columns]


def _entries_of(rank: int, columns: dict[str, Sequence[Any]]) -> dict[str, Any]:
    return {name: column[rank] for name, column in columns.items()}


def _spread(value: Any, num: int) -> Sequence[Any]:
    """Return one value for each of `num` ranks."""
    if isinstance(value, np.ndarray):
        value = value.tolist()
    return value if isinstance(value, list) else [value] * num
