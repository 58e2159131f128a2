"""Real elastic runs with checkpoints of formats 1 and 2, in which only `steps.csv` has the rows of former workers."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any

from psgdsim.base.io.row_file import Row
from psgdsim.base.types import Array


def former_processes(steps: Mapping[str, Array], ranks: Mapping[int, Any]) -> list[list[Row]]:
    """Return the rows of `steps.csv` that the states of a checkpoint's ranks lack, process by process."""
    first_saved = {rank: saved["log"]["rows"][0]["step"] for rank, saved in ranks.items()}
    by_place = {(row["rank"], row["step"]): row for row in _rows(steps)}
    processes: list[list[Row]] = []
    last = None
    for (rank, step), row in sorted(by_place.items()):
        if step < first_saved.get(rank, math.inf):
            if last is None or last["rank"] != rank or row["bytes"] < last["bytes"]:  # each process counts from 0
                processes.append([])
            processes[-1].append(row)
            last = row
    return processes


def _rows(steps: Mapping[str, Array]) -> Iterator[Row]:
    for values in zip(*(column.tolist() for column in steps.values()), strict=True):
        yield {
            name: int(value) if name == "incarnation" else value
            for name, value in zip(steps, values, strict=True)
            if not (isinstance(value, float) and math.isnan(value))
        }
