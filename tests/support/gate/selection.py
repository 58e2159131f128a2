"""The choice of tests, as pure functions of their recorded durations and a seed."""

from __future__ import annotations

import hashlib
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

SLOW_SECONDS = 900.0
"""The recorded time of the gate's slow tests together. They run on two cores."""

VERSIONS_SECONDS = 350.0
"""The part of that which the slow tests give up if both `lowest` and `newest` are installed and run."""

REAL_SHARE = 0.5
"""The share of the budget for `real` tests. They run one after the other, so more would leave the second core idle."""

PACKAGES_SHARE = 0.75
"""The share of what is left for the long tests of changed packages. With more, the others would never have a turn."""

CHEAP_SECONDS = 1.0
"""The functions with a row of at most this time come before the long tests: they cover much for little."""

MAX_NEW_QUICK = 150
"""The number of tests that are quick because they were never measured; any further ones are slow."""

UNKNOWN_SECONDS = 1.0
"""The time planned for a test that was never measured."""


class Candidate(NamedTuple):
    """A test: its id, its recorded duration [s], and its kinds."""

    id: str
    seconds: float
    is_quick: bool = False
    is_real: bool = False
    is_changed: bool = False
    is_of_changed_package: bool = False


def quick_limit(durations: Iterable[float], budget: float = QUICK_SECONDS) -> float:
    """Return the duration that quick tests are shorter than: the longest with which they fit into the budget [s]."""
    ordered = sorted(durations)
    return next((each for each, total in zip(ordered, accumulate(ordered), strict=True) if total > budget), budget)


def is_named(test: str, name: str) -> bool:
    """Return whether a name is a test's id, its function or its file."""
    return test == name or test.startswith((f"{name}[", f"{name}::"))


class _Choice:
    """The slow tests chosen so far, with their reasons, and the time that is left [s]."""

    def __init__(self, quick: Sequence[Candidate], budget: float) -> None:
        self.reasons: dict[Candidate, str] = {}
        self._quick = set(quick)
        # New tests count as quick, so the quick ones may outgrow their own budget.
        self.left = budget - max(0.0, sum(test.seconds for test in quick) - QUICK_SECONDS)
        self._left_for_real = REAL_SHARE * budget

    def __contains__(self, test: Candidate) -> bool:
        return test in self.reasons or test in self._quick

    def take(self, test: Candidate, reason: str) -> None:
        self.reasons[test] = reason
        self.left -= test.seconds
        if test.is_real:
            self._left_for_real -= test.seconds

    def fill(self, tests: Iterable[Candidate], reason: str, most: float = float("inf")) -> None:
        """Take each of some tests that fits into the budget, up to `most` seconds of them."""
        for test in tests:
            room = min(most, self.left)
            if test.is_real:
                room = min(room, self._left_for_real)
            if test not in self and test.seconds <= room:
                self.take(test, reason)
                most -= test.seconds


def choose(
    tests: Sequence[Candidate], always: Iterable[str], seed: str, share: float = SLICE, budget: float = SLOW_SECONDS
) -> dict[str, str]:
    """Return the slow tests that the gate runs, each with the reason.

    Args:
        tests: all tests, also the quick ones.
        always: names (see `is_named`), of each of which one test must run.
        seed: decides among the rows of a function, and among the other tests.
        share: the share of the other tests to add, by their time.
        budget: the time of all chosen tests [s]; only those of `always` may exceed it.

    Raises:
        LookupError: a name matches no test.
    """
    drawn = sorted(tests, key=lambda test: hashlib.sha256(f"{seed} {test.id}".encode()).digest())
    choice = _Choice([test for test in drawn if test.is_quick], budget)
    _take_named(choice, drawn, always)
    changed = [test for test in drawn if test.is_changed]
    of_packages = [test for test in drawn if test.is_of_changed_package]
    in_process = [test for test in drawn if not test.is_real]

    choice.fill(_cheap_first(_one_row_each(changed, choice)), "new or changed")
    choice.fill(_cheap(_one_row_each(of_packages, choice)), "of a changed package")
    choice.fill(_cheap(_one_row_each(in_process, choice)), "one row per function")
    choice.fill(changed, "new or changed")
    choice.fill(_one_row_each(of_packages, choice) + of_packages, "of a changed package", PACKAGES_SHARE * choice.left)
    choice.fill(_one_row_each(in_process, choice), "one row per function")
    choice.fill(drawn, "rotating", share * sum(test.seconds for test in drawn if test not in choice))
    return {test.id: reason for test, reason in choice.reasons.items()}


def _take_named(choice: _Choice, tests: Sequence[Candidate], names: Iterable[str]) -> None:
    """Take one test for each name; a changed one if there is any, because that would run anyway."""
    ordered = sorted(tests, key=lambda test: (not test.is_changed, test.seconds > LONG_SECONDS))
    for name in names:
        named = [test for test in ordered if is_named(test.id, name)]
        if not named:
            raise LookupError(f"no test is called {name}")
        if not any(test in choice for test in named):
            choice.take(named[0], "always")


def _cheap(tests: Iterable[Candidate]) -> list[Candidate]:
    return [test for test in tests if test.seconds <= CHEAP_SECONDS]


def _cheap_first(tests: Iterable[Candidate]) -> list[Candidate]:
    return sorted(tests, key=lambda test: test.seconds > CHEAP_SECONDS)


def _one_row_each(tests: Sequence[Candidate], choice: _Choice) -> list[Candidate]:
    """Return the first row, a short one if possible, of each function of which none of these rows runs yet."""
    covered = {split(test.id)[0] for test in tests if test in choice}
    rows: dict[str, Candidate] = {}
    for test in sorted(tests, key=lambda test: test.seconds > LONG_SECONDS):
        if (function := split(test.id)[0]) not in covered:
            rows.setdefault(function, test)
    firsts = set(rows.values())
    return [test for test in tests if test in firsts]  # in the given order, so that long functions get their turn
