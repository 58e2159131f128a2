"""Find the bandwidth at which a method computes for nine tenths of the time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from psgdsim.report.fidelity.job import unknowns
from psgdsim.report.fidelity.job.unknowns import Unknown
from psgdsim.scenario import Scenario

GOAL: Final = 0.9

UNLIMITED: Final = 1e15
"""A bandwidth that limits nothing [bit/s]."""

TOLERANCE: Final = 0.02
MAX_TRIES: Final = 12


class Need(NamedTuple):
    """The bandwidth [bit/s] for the target utilisation (0: any); if unreachable, the highest utilisation."""

    bandwidth: float | None = None
    max_utilisation: float | None = None


class _Point(NamedTuple):
    """The time of a bit [s], and by how much a step is then too long, in units of its compute time."""

    pace: float
    excess: float


def slowest_links(scenario: Scenario) -> Unknown | None:
    """Return the setting of the topology that has its lowest bandwidth; the values of a matrix keep their ratios."""
    links = unknowns.bandwidth(scenario)
    if links is None:
        return None
    setting = next(iter(links.keys)).split(".")[:2]
    return replace(links, keys={key: ratio for key, ratio in links.keys.items() if key.split(".")[:2] == setting})


def needed(utilisation_at: Callable[[float], float], bandwidth: float, utilisation: float) -> Need:
    """Find the bandwidth for the target utilisation, given the utilisation at one bandwidth [bit/s].

    A step's time is convex and piecewise linear in the time of a bit, so secants from the slow side need few runs.

    Example:
        >>> round(needed(lambda rate: 1 / (1 + 1e9 / rate), 1e9, 0.5).bandwidth / 1e9, 3)
        9.0
    """

    def at(pace: float) -> _Point:
        return _Point(pace, 1 / utilisation_at(1 / pace) - 1 / GOAL)

    slow = _Point(1 / bandwidth, 1 / utilisation - 1 / GOAL)
    fast = slow if slow.excess <= 0 else at(1 / UNLIMITED)
    if fast.excess > 0:
        return Need(max_utilisation=1 / (fast.excess + 1 / GOAL))
    while slow.excess <= 0:
        if slow.pace >= 1:
            return Need(0.0)
        fast = slow
        slow = at(20 * fast.pace)
    return Need(1 / _root(at, fast, slow))


def _root(at: Callable[[float], _Point], fast: _Point, slow: _Point) -> float:
    slower = at(2 * slow.pace)
    for _ in range(MAX_TRIES):
        low = _crossing(fast, slow)  # by convexity, the root lies between these two
        high = _crossing(slow, slower) if slower.excess > slow.excess else low
        if abs(high - low) <= TOLERANCE * low:
            return high
        new = at(high if fast.pace < high < slow.pace else (fast.pace + slow.pace) / 2)
        if abs(new.excess) < 1e-4:
            return new.pace
        if new.excess > 0:
            slower = slow
            slow = new
        else:
            fast = new
    return _crossing(fast, slow)


def _crossing(first: _Point, second: _Point) -> float:
    return first.pace - first.excess * (second.pace - first.pace) / (second.excess - first.excess)
