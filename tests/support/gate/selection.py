"""The choice of tests, as pure functions of their recorded durations and a seed."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import NamedTuple

from gate.durations import split

QUICK_SECONDS = 40.0
"""The recorded time of all tests in `make test` together."""

LONG_SECONDS = 5.0
"""A test that takes longer needs a reason in `long_tests.txt`."""

SLICE = 0.04
"""The share, by recorded time, of the remaining tests that the gate runs in turns."""

SLOW_SECONDS = 1000.0
"""The recorded time of the gate's slow tests, beyond which none are added that can take turns."""

CHEAP_SECONDS = 1.0
"""A function whose row takes at most this long never waits for its turn."""

UNKNOWN_SECONDS = 1.0
"""The time planned for a test that was never measured."""


class Candidate(NamedTuple):
    """A test: its id, its recorded duration [s], and its kinds."""

    id: str
    seconds: float
    is_quick: bool = False
    is_real: bool = False
    is_changed: bool = False


def quick_limit(durations: Iterable[float], budget: float = QUICK_SECONDS) -> float:
    """Return the duration that quick tests are shorter than: the longest with which they fit into the budget [s]."""
    ordered = sorted(durations)
    return next((each for each, total in zip(ordered, accumulate(ordered), strict=True) if total > budget), budget)


def is_named(test: str, name: str) -> bool:
    """Return whether a name is a test's id, its function or its file."""
    return test == name or test.startswith((f"{name}[", f"{name}::"))


def choose(
    tests: Sequence[Candidate], always: Iterable[str], seed: str, share: float = SLICE, budget: float = SLOW_SECONDS
) -> dict[str, str]:
    """Return the slow tests that the gate runs, each with the reason.

    Args:
        tests: all tests, also the quick ones.
        always: names (see `is_named`), of each of which one test must run.
        seed: decides among the rows of a function, and among the other tests.
        share: the share of the other tests to add, by their time.
        budget: the time of all chosen tests [s]; only changed, named and cheap ones may exceed it.

    Raises:
        LookupError: a name matches no test.
    """
    drawn = sorted(tests, key=lambda test: hashlib.sha256(f"{seed} {test.id}".encode()).digest())
    short_first = sorted(drawn, key=lambda test: test.seconds > LONG_SECONDS)
    chosen = {
        test: "quick" if test.is_quick else "new or changed" for test in drawn if test.is_quick or test.is_changed
    }
    for name in always:
        named = [test for test in short_first if is_named(test.id, name)]
        if not named:
            raise LookupError(f"no test is called {name}")
        if not any(test in chosen for test in named):
            chosen[named[0]] = "always"
    firsts = _one_row_each(short_first, chosen)
    rows = [test for test in drawn if test in firsts]  # each process orders a set in its own way
    chosen |= {test: "one row per function" for test in rows if test.seconds <= CHEAP_SECONDS}

    def add(candidates: Iterable[Candidate], reason: str, most: float) -> None:
        left = min(most, budget - math.fsum(test.seconds for test in chosen if not test.is_quick))
        for test in candidates:
            if test not in chosen and test.seconds <= left:
                left -= test.seconds
                chosen[test] = reason

    add(rows, "one row per function", budget)
    add(drawn, "rotating", share * sum(test.seconds for test in drawn if test not in chosen))
    return {test.id: reason for test, reason in chosen.items() if not test.is_quick}


def _one_row_each(tests: Iterable[Candidate], chosen: Iterable[Candidate]) -> set[Candidate]:
    """Return the first row of each function that is not `real` and has none among the chosen tests."""
    covered = {split(test.id)[0] for test in chosen}
    rows: dict[str, Candidate] = {}
    for test in tests:
        if not test.is_real and (function := split(test.id)[0]) not in covered:
            rows.setdefault(function, test)
    return set(rows.values())
