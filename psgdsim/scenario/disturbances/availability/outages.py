"""The outages of a run's workers in a trace, and a report of how the trace was read."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from psgdsim.base.units import TIME, since, time_text
from psgdsim.scenario.disturbances.availability import slots
from psgdsim.scenario.disturbances.availability.formats import read_trace
from psgdsim.scenario.disturbances.availability.named_columns import TraceSelection
from psgdsim.scenario.disturbances.availability.rows import AvailabilityRow

REPLACE_AFTER: Final = 60.0
"""The default for machines that are added and removed [s]. Without a delay, a spare would hide the preemption."""

_NUMBER: Final = re.compile(r"[-+]?\d+([.,]\d+)?")


class Outage(NamedTuple):
    """The start [s] and length [s] of a worker's downtime; the length is infinite for a permanent outage."""

    start: float
    length: float


Outages = Mapping[int, Sequence[Outage]]
"""Each affected rank's outages, in order. Outages neither touch nor overlap, and none is empty."""


class AvailabilityOptions(NamedTuple):
    """How to read a trace: the keys of the fault `availability`. An infinite `replace_after` means never."""

    path: str
    from_first_row: bool = False
    offset: float = 0.0
    time_unit: str | None = None
    replace_after: float | None = None
    workers_per_machine: int = 1
    selection: TraceSelection = TraceSelection()


class LoadedTrace(NamedTuple):
    """The outages in a trace, notes on how it was read, the run's time at its end [s], and whether the run ends too."""

    outages: Outages
    notes: list[str]
    end: float
    ends_run: bool


def read_outages(options: AvailabilityOptions, world_size: int) -> LoadedTrace:
    """Read a trace, whose rows may come in any order.

    Raises:
        ValueError: the file cannot be read or is not valid, or ends before the offset; the message begins with the key.
    """
    size, offset = math.ceil(world_size / options.workers_per_machine), options.offset
    try:
        trace = read_trace(options.path, options.time_unit, options.selection)
        is_relative = options.from_first_row or trace.has_dates or trace.has_epoch
        begin = min((row.time for row in trace.rows), default=0.0) if is_relative else 0.0
        rows = [row._replace(time=since(begin, row.time)) for row in trace.rows]
        rows.sort(key=lambda row: (row.time, row.event == "fault_end"))
        switches, rule = _map_to_slots(rows, size, options.replace_after, has_intervals=trace.has_intervals)
        down = slots.down_intervals(switches, size)
    except ValueError as error:
        raise ValueError(f"path: {error}") from None
    first, end = (rows[0].time, rows[-1].time + trace.last_for) if rows else (0.0, offset)
    if rows and offset and offset >= end:
        raise ValueError(f"offset: expected less than the trace's length, {time_text(end)}; got {time_text(offset)}")
    shifted = [
        [(since(offset, max(offset, a)), _seconds_since(offset, b)) for a, b in periods if b > offset]
        for periods in down
    ]
    spans = [shifted[rank // options.workers_per_machine] for rank in range(world_size)]
    ends_run = trace.is_recording and end > offset
    lines = [
        f"{trace.form}; {time_text(end)} long"
        + (f"; the first row is at {time_text(first)} (see from_first_row)" if first else "")
        + (f"; the run starts at {time_text(offset)}" if offset else ""),
        *trace.notes,
        rule + (f"; {options.workers_per_machine} workers on each machine" if options.workers_per_machine > 1 else ""),
        *_statistics_lines(spans, since(offset, end), ends_run=ends_run),
    ]
    outages = {
        rank: [Outage(a, _seconds_since(a, b)) for a, b in periods] for rank, periods in enumerate(spans) if periods
    }
    notes = [f"availability: {options.path}: {lines[0]}", *(f"availability: {line}" for line in lines[1:])]
    return LoadedTrace(outages, notes, since(offset, end), ends_run)


def _map_to_slots(
    rows: Sequence[AvailabilityRow], size: int, delay: float | None, *, has_intervals: bool
) -> tuple[Iterable[slots.SlotSwitch], str]:
    """Return the switches of the run's slots, and the rule that was applied."""
    if not rows:
        return (), "the file has no rows, so no worker is ever interrupted"
    if not rows[0].event:
        rule = f"up to {max(row.number for row in rows)} machines, for {size} in the run; the highest ranks leave first"
        return slots.switches_from_counts(rows, size), rule
    events = {row.event for row in rows}
    if delay is None and events <= {"up", "down"} and any(_NUMBER.fullmatch(row.machine) for row in rows):
        return slots.machine_switches(rows, slots.parse_ranks(rows, size), size), "the file names ranks"
    if delay is None and has_intervals and (numbers := slots.parse_machine_numbers(rows)):
        return _map_by_number(rows, numbers, size)
    numbers = slots.number_by_name(rows)
    switches, rule = slots.machine_switches(rows, numbers, size), f"{len(numbers)} machines, for {size} in the run"
    note = " (assumed; see replace_after)" if delay is None else ""
    delay = delay or (REPLACE_AFTER if events & {"add", "remove"} else math.inf)
    if delay == math.inf:
        return switches, f"{rule}; ranks take them in the order of their names, and never change{note}"
    rule = f"{rule}; a free machine replaces a lost one after {TIME.format(delay)}{note}"
    return slots.replace_lost_machines(switches, max(size, len(numbers)), size, delay), rule


def _map_by_number(
    rows: Sequence[AvailabilityRow], numbers: Mapping[str, int], size: int
) -> tuple[Iterable[slots.SlotSwitch], str]:
    """Run on the machines with the lowest numbers, including machines that never fail and so have no rows."""
    unused = {number for number in numbers.values() if number >= size}
    rule = f"the run has the machines with the numbers 0 to {size - 1} (assumed; see replace_after)"
    if unused:
        rule += f"; {len(unused)} of the {len(set(numbers.values()))} in the file are not used"
    return slots.machine_switches([row for row in rows if numbers[row.machine] < size], numbers, size), rule


def _statistics_lines(spans: Sequence[Sequence[tuple[float, float]]], length: float, *, ends_run: bool) -> list[str]:
    """Describe the workers' outages up to the end of the trace, which is at `length` [s]."""
    steps: Counter[float] = Counter({0.0: 0})
    for start, end in (span for periods in spans for span in periods):
        steps[start] -= 1
        steps[end] += 1
    times = sorted(time for time in steps if time <= length)
    up = len(spans)
    work = 0.0
    gaps = []
    for time, until in zip(times, [*times[1:], length], strict=True):
        up += steps[time]
        work += up * (until - time)
        if up == 0:
            gaps.append(until - time)
    empty = f"periods with none up: {len(gaps)}" + (f", {time_text(sum(gaps))} in all" if gaps else "")
    mean = work / length if length else up
    average = f"until the trace's end, {mean:.4g} of {len(spans)} workers are up on average"
    afterwards = "the run ends with the trace at the latest" if ends_run else f"up for good after the trace's end: {up}"
    lines = [f"{average}; {empty}; {afterwards}"]
    if absent := sum(periods[:1] == [(0.0, math.inf)] for periods in spans):
        lines.append(f"{absent} of {len(spans)} workers are never up; see world_size and workers_per_machine")
    return lines


def _seconds_since(begin: float, time: float) -> float:
    return time if time == math.inf else since(begin, time)
