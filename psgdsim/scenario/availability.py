"""Availability traces: files that say when each worker is up."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.tables.schema import Column, read_table
from psgdsim.base.units import TIME, since
from psgdsim.scenario.link_rows import MAX_NBYTES, MAX_ROWS


class Outage(NamedTuple):
    """A time during which a worker is down: its start [s], and its length [s], infinite if it never ends."""

    start: float
    length: float


Outages = Mapping[int, Sequence[Outage]]
"""The outages of some workers, by rank and in order."""

_STATES: Final = {
    **dict.fromkeys(("1", "1.0", "true", "yes", "up", "on"), True),
    **dict.fromkeys(("0", "0.0", "false", "no", "down", "off"), False),
}


def _rank(text: str) -> int:
    digits = text.removesuffix(".0")
    if not (digits.isascii() and digits.isdecimal()):
        raise ValueError(f"expected a worker's rank, such as 0; got {shown(text)}")
    return int(digits)


def _is_up(text: str) -> bool:
    if text.lower() not in _STATES:
        raise ValueError(f"expected 1 or 0, true or false, up or down; got {shown(text)}")
    return _STATES[text.lower()]


_COLUMNS: Final = (
    Column("time", TIME.parse, ("t", "timestamp"), unit="s"),
    Column("worker", _rank, ("rank", "client")),
    Column("up", _is_up, ("available", "state"), has_numbers=False),
)


def read_outages(path: str, world_size: int, *, from_first_row: bool) -> Outages:
    """Return the outages in a file. A worker is up until a row says otherwise, and rows may come in any order.

    Raises:
        ValueError: the file cannot be read, or a row is not valid; the message begins with `path` and the line.
    """
    rows = []
    try:
        for line, (time, rank, is_up) in read_table(path, _COLUMNS, MAX_NBYTES, MAX_ROWS):
            if rank >= world_size:
                raise ValueError(f"{path}:{line}: worker: expected a rank of 0 to {world_size - 1}; got {rank}")
            rows.append((time, rank, is_up))
    except ValueError as error:
        raise ValueError(f"path: {error}") from None
    rows.sort(key=lambda row: row[0])
    begin = rows[0][0] if from_first_row and rows else 0.0
    found: dict[int, list[Outage]] = {}
    for time, rank, is_up in rows:
        own, now = found.setdefault(rank, []), since(begin, time)
        is_down = bool(own) and own[-1].length == math.inf
        if is_up and is_down:
            own[-1] = Outage(own[-1].start, since(own[-1].start, now))
        elif not (is_up or is_down):
            own.append(Outage(now, math.inf))
    return found
