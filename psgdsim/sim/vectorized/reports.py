"""Split the shared report of vectorized workers, with lists where workers differ, into one per worker."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from psgdsim.core.trace import RankReport
from psgdsim.sim.vectorized.timeline import VectorizedTimeline


def split_report(combined: RankReport, timeline: VectorizedTimeline, *, is_untraced: bool) -> list[RankReport]:
    """Return the report of each worker; without a trace, only the first worker has more than the last row."""
    events = timeline.events()
    num = len(events)
    num_first_only = len(combined.rows) - 1 if is_untraced else 0
    seconds = {name: _per_rank_values(value, num) for name, value in combined.seconds.items()}
    sent = _per_rank_values(combined.sent_nbytes, num)
    payload = _per_rank_values(combined.payload_nbytes, num)
    replaced = _per_rank_values(combined.num_replaced, num)
    reports = [
        replace(
            combined,
            rank=rank,
            rows=rows,
            events=events[rank],
            dropped_events=timeline.num_dropped,
            seconds=_rank_entries(rank, seconds),
            sent_nbytes=sent[rank],
            payload_nbytes=payload[rank],
            staleness=dict(combined.staleness),
            num_replaced=replaced[rank],
        )
        for rank, rows in enumerate(split_rows(combined.rows[num_first_only:], num))
    ]
    reports[0].rows = [*combined.rows[:num_first_only], *reports[0].rows]
    return reports


def split_rows(rows: Sequence[dict[str, Any]], num: int) -> Iterator[list[dict[str, Any]]]:
    """Yield the rows of each of `num` workers."""
    columns = [{name: _per_rank_values(value, num) for name, value in row.items()} for row in rows]
    for rank in range(num):
        yield [_rank_entries(rank, row) | {"rank": rank} for row in columns]


def _rank_entries(rank: int, columns: dict[str, Sequence[Any]]) -> dict[str, Any]:
    return {name: column[rank] for name, column in columns.items()}


def _per_rank_values(value: Any, num: int) -> Sequence[Any]:
    """Return one value for each of `num` ranks."""
    if isinstance(value, np.ndarray):
        value = value.tolist()
    return value if isinstance(value, list) else [value] * num
