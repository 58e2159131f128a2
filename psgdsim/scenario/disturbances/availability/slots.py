"""Rules that choose a run's machines from a trace. A slot is the run's place for one machine."""

from __future__ import annotations

import heapq
import itertools
import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.units import since
from psgdsim.scenario.disturbances.availability.rows import AvailabilityRow


class SlotSwitch(NamedTuple):
    """From `time` [s] on, a slot or a machine is up or down. The initial state is up."""

    time: float
    which: int
    is_up: bool


def switches_from_counts(rows: Iterable[AvailabilityRow], size: int) -> Iterator[SlotSwitch]:
    """Keep as many of the lowest slots up as there are machines."""
    before = size
    for row in rows:
        now = min(row.number, size)
        yield from (SlotSwitch(row.time, slot, now > before) for slot in range(min(before, now), max(before, now)))
        before = now


def parse_ranks(rows: Iterable[AvailabilityRow], size: int) -> dict[str, int]:
    """Return the rank of each machine, for a trace whose machine names are ranks."""
    numbers = {}
    for row in rows:
        match = re.fullmatch(r"([0-9]{1,9})([.,]0)?", row.machine)
        if not match or int(match[1]) >= size:
            raise ValueError(
                f"{row.place}: worker: expected a rank of 0 to {size - 1}; "
                f"got {match[1] if match else format_value(row.machine)}; with replace_after, numbers are names of "
                "machines"
            )
        numbers[row.machine] = int(match[1])
    return numbers


def parse_machine_numbers(rows: Iterable[AvailabilityRow]) -> dict[str, int] | None:
    """Return the number of each machine if all names are numbers, however large."""
    matches = {row.machine: re.fullmatch(r"([0-9]{1,9})([.,]0+)?", row.machine) for row in rows}
    return {name: int(match[1]) for name, match in matches.items() if match} if all(matches.values()) else None


def number_by_name(rows: Iterable[AvailabilityRow]) -> dict[str, int]:
    """Number the machines by name, `node2` before `node10`. File order would favour machines that fail early."""
    names = {row.machine for row in rows}
    padded = sorted((re.sub(r"\d+", lambda digits: digits[0].zfill(20), name), name) for name in names)
    return {name: i for i, (_, name) in enumerate(padded)}


def machine_switches(rows: Sequence[AvailabilityRow], numbers: Mapping[str, int], size: int) -> Iterator[SlotSwitch]:
    """Yield the switches of all machines, and of further ones if there are fewer than `size`."""
    firsts = {numbers[row.machine]: row.event for row in reversed(rows)}
    unlisted = "add" if "add" in firsts.values() else "up"
    yield from (SlotSwitch(0.0, i, False) for i in range(max(size, len(numbers))) if firsts.get(i, unlisted) == "add")
    faults: Counter[str] = Counter()
    for row in rows:
        faults[row.machine] += (row.event == "fault_start") - (row.event == "fault_end")
        if faults[row.machine] < 0:
            raise ValueError(
                f"{row.place}: expected a fault_start of {format_value(row.machine)} before this fault_end"
            )
        yield SlotSwitch(
            row.time, numbers[row.machine], row.event not in ("down", "remove") and not faults[row.machine]
        )


def replace_lost_machines(
    switches: Iterable[SlotSwitch], num_machines: int, size: int, delay: float
) -> Iterator[SlotSwitch]:
    """Replace a slot's lost machine with a free machine after `delay` [s], unless the lost one returns sooner.

    The lowest slot chooses first, and takes the machine that has been free for longest.
    """
    moments: dict[float, list[SlotSwitch]] = defaultdict(list, {0.0: []})
    for switch in switches:
        moments[switch.time].append(switch)
    times, free = sorted(moments), dict.fromkeys(range(num_machines))
    slots: dict[int, int] = {}  # by machine
    waiting = dict.fromkeys(range(size), (0.0, -1))  # by slot: when it may take any machine, and the one that it lost
    yield from (SlotSwitch(0.0, slot, False) for slot in waiting)
    while times:
        now = heapq.heappop(times)
        for _, machine, is_up in moments.pop(now, ()):
            if is_up and machine not in slots:
                free[machine] = None
            elif not is_up and machine in slots:
                ready = since(0.0, now + delay)
                heapq.heappush(times, ready)
                waiting[slots[machine]] = ready, machine
                yield SlotSwitch(now, slots.pop(machine), False)
            elif not is_up:
                free.pop(machine, None)
        for slot, (ready, lost) in sorted(waiting.items()) if free else ():
            if free and (lost in free or ready <= now):
                machine = lost if lost in free else next(iter(free))
                del free[machine], waiting[slot]
                slots[machine] = slot
                yield SlotSwitch(now, slot, True)


def down_intervals(switches: Iterable[SlotSwitch], size: int) -> list[list[tuple[float, float]]]:
    """Return when each slot's outages begin and end [s]. Of several switches at one time, the last one holds."""
    edges: list[list[float]] = [[] for _ in range(size)]
    for time, slot, is_up in switches:
        if slot < size and is_up == len(times := edges[slot]) % 2:
            times[-1:] = [] if times[-1:] == [time] else [*times[-1:], time]
    return [list(itertools.zip_longest(times[::2], times[1::2], fillvalue=math.inf)) for times in edges]
