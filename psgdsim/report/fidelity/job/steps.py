"""Measured step times or throughputs by number of workers, from a table or a mapping."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator, Mapping
from typing import Final

from psgdsim.base.errors import PsgdsimError, format_value, value_errors_as
from psgdsim.base.grouping import group_pairs
from psgdsim.base.io.files import read_text
from psgdsim.base.tables.schema import ColumnSpec, parse_one_of
from psgdsim.base.units import TIME
from psgdsim.report.fidelity.job.throughputs import THROUGHPUTS, Rows, ThroughputColumn
from psgdsim.scenario import Scenario
from psgdsim.scenario.fields import MAX_WORLD_SIZE

MAX_NBYTES: Final = 2**24
MAX_ROWS: Final = 100_000
SECONDS_RANGE: Final = (1e-6, 1e6)
"""The shortest and the longest step [s]."""

RATE_RANGE: Final = (1e-6, 1e12)
"""The lowest and the highest throughput [1/s]."""

Steps = Mapping[int, float] | str | os.PathLike[str]


def _parse_workers(text: str) -> int:
    whole, _, fraction = text.partition(".")
    if not (whole.isdecimal() and not fraction.strip("0") and 1 <= int(whole) <= MAX_WORLD_SIZE):
        raise ValueError(f"expected a whole number from 1 to {MAX_WORLD_SIZE}; got {format_value(text)}")
    return int(whole)


def _parse_seconds(text: str) -> float:
    if not SECONDS_RANGE[0] <= (seconds := TIME.parse(text)) <= SECONDS_RANGE[1]:
        raise ValueError(f"expected a time from 1 us to {SECONDS_RANGE[1]:.0f} s; got {format_value(text)}")
    return seconds


def _parse_rate(text: str) -> float:
    with contextlib.suppress(ValueError):
        if RATE_RANGE[0] <= (rate := float(text)) <= RATE_RANGE[1]:
            return rate
    raise ValueError(
        f"expected a number from {RATE_RANGE[0]:g} to {RATE_RANGE[1]:g}, without a unit; got {format_value(text)}"
    )


_WORKERS: Final = ColumnSpec(
    "workers", _parse_workers, ("world size", "num workers", "gpus", "num gpus", "n gpus", "devices")
)
_TIME: Final = ColumnSpec("step_s", _parse_seconds, ("step", "step time", "seconds", "seconds per step"), unit="s")
_HEADER: Final = re.compile(r"(^|[\r\n])[^#\r\n]*[A-Za-z]{2}")
_RATE_IN_COMMENT: Final = re.compile(r"#[ a-z]*[,;\t][^\d\r\n]*(throughput|/ ?s(ec)?\b|\b[tw]ps\b)", re.IGNORECASE)
"""Matches headers such as `# GPUs,Throughput`, whose first cell turns the line into a comment."""


def read_steps(steps: Steps, scenario: Scenario) -> tuple[Rows, list[str]]:
    """Return all times [s] of each number of workers, ascending, and how throughputs were converted.

    Raises:
        PsgdsimError: a row is not valid, or the scenario does not specify the samples or tokens that a throughput
            counts.
    """
    with value_errors_as(PsgdsimError):
        throughput, rows = (None, list(_read_mapping(steps))) if isinstance(steps, Mapping) else _read_table(steps)
    if not rows:
        place = "steps" if isinstance(steps, Mapping) else steps
        raise PsgdsimError(f"{place}: expected at least one row of workers,step_s, such as 4,0.52; got none")
    measured = group_pairs(sorted(rows))
    if throughput is None:
        return measured, []
    times, note = throughput.as_times(measured, scenario)
    if odd := [time for row in times.values() for time in row if not SECONDS_RANGE[0] <= time <= SECONDS_RANGE[1]]:
        raise PsgdsimError(f"{steps}: expected steps from 1 us to {SECONDS_RANGE[1]:.0f} s; got {odd[0]:.3g} s. {note}")
    return times, [note]


def _read_table(path: str | os.PathLike[str]) -> tuple[ThroughputColumn | None, list[tuple[int, float]]]:
    """Return the throughput named in a table's header, if any, and the rows; a headerless table holds times."""
    text = read_text(path, MAX_NBYTES)
    forms = {_TIME.name: (_WORKERS, _TIME)}
    for column in THROUGHPUTS:
        if titles := column.titles_in(text):
            forms[column.name] = (_WORKERS, ColumnSpec(column.name, _parse_rate, titles))
    if (len(forms) > 1 or _RATE_IN_COMMENT.search(text)) and not _HEADER.search(text):
        name = [*forms][-1] if len(forms) > 1 else "a throughput; write gpus,tokens_per_s or gpus,samples_per_s"
        raise ValueError(f"{path}: expected a header without #, because a comment names {name}")
    try:
        name, _, rows = parse_one_of(text, forms, MAX_ROWS, str(path))
    except ValueError as error:
        others = ", ".join(column.name for column in THROUGHPUTS)
        raise ValueError(f"{error}. The table has workers, and one of step_s, {others}") from None
    return next((column for column in THROUGHPUTS if column.name == name), None), [values for _, values in rows]


def _read_mapping(steps: Mapping[int, float]) -> Iterator[tuple[int, float]]:
    for workers, seconds in steps.items():
        with value_errors_as(ValueError, f"steps[{workers!r}]: "):
            yield _parse_workers(str(workers)), _parse_seconds(seconds if isinstance(seconds, str) else f"{seconds} s")
