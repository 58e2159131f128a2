"""The order in which the gate takes the slow tests, as pure functions of the record and a seed."""

from __future__ import annotations

import hashlib
import heapq
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from gate.durations import split

QUICK_SECONDS = 40.0
"""The recorded time of all tests in `make test` together."""

LONG_SECONDS = 5.0
"""A test that takes longer needs a reason in `long_tests.txt`."""

MAX_NEW_QUICK = 150
"""The number of tests that are quick because they were never measured; any further ones are slow."""

UNKNOWN_SECONDS = 1.0
"""The time planned for a test that was never measured."""

START_SECONDS = 0.2
"""What a test costs beyond its recorded time, when it runs without the tests that warmed its caches."""

ALWAYS, DRAWN, CHANGED = REQUIRED = ("always", "drawn", "new or changed")
"""The reasons for which a test runs however late it is."""

COVERING, NEAR, BREADTH = "executes changed code", "executes its callers", "breadth"

Affinities = Mapping[str, float]
"""The tests of one definition, each with a positive number that grows with how much it is about that definition."""


class Candidate(NamedTuple):
    """A test: its id, its recorded duration [s], and its kinds."""

    id: str
    seconds: float
    is_quick: bool = False
    is_changed: bool = False
    is_drawn: bool = False


def quick_limit(durations: Iterable[float], budget: float = QUICK_SECONDS) -> float:
    """Return the duration that quick tests are shorter than: the longest with which they fit into the budget [s]."""
    ordered = sorted(durations)
    return next((each for each, total in zip(ordered, accumulate(ordered), strict=True) if total > budget), budget)


def is_named(test: str, name: str) -> bool:
    """Return whether a name is a test's id, its function or its file."""
    return test == name or test.startswith((f"{name}[", f"{name}::"))


def choose(
    tests: Sequence[Candidate],
    always: Iterable[str],
    seed: str,
    covering: Iterable[Affinities] = (),
    near: Iterable[str] = (),
) -> dict[str, str]:
    """Return all slow tests, the most important first, each with the reason for its place.

    Args:
        tests: all tests, also the quick ones.
        always: names (see `is_named`), of each of which one test must run.
        seed: decides among the rows of a function, and among the tests that have no better reason.
        covering: the tests of each changed definition.
        near: the tests of the functions that use the changed definitions.

    Raises:
        LookupError: a name matches no test.
    """
    luck = {test.id: _luck(seed, test.id) for test in tests}
    shuffled = sorted(tests, key=lambda test: luck[test.id])
    slow = [test for test in shuffled if not test.is_quick]
    seconds = {test.id: test.seconds for test in slow}
    groups = {
        CHANGED: [test.id for test in slow if test.is_changed and not test.is_drawn],
        DRAWN: [test.id for test in slow if test.is_drawn],
        ALWAYS: [_named(shuffled, name) for name in always],
        COVERING: in_fair_shares(covering, seconds),
        NEAR: _ranked({test: luck[test] for test in near if test in seconds}, seconds),
        # Squared, so that luck outweighs the cost now and then, and long tests get their turn too.
        BREADTH: _ranked({test: luck[test] ** -2 for test in seconds}, seconds),
    }
    reasons: dict[str, str] = {}
    for reason, group in groups.items():
        for test in group:
            reasons.setdefault(test, reason)
    return {test: reason for test, reason in reasons.items() if test in seconds}


def in_fair_shares(covering: Iterable[Affinities], seconds: Mapping[str, float]) -> Iterator[str]:
    """Yield the tests of several definitions, always the next best of the one that has had the least time.

    A test is yielded, and counts, for each of its definitions. Tests that `seconds` lacks are left out.
    """
    rankings = [iter(_ranked(affinities, seconds)) for affinities in covering]
    queue = [(0.0, number) for number in range(len(rankings))]
    while queue:
        spent, number = heapq.heappop(queue)
        if (test := next(rankings[number], None)) is not None:
            yield test
            heapq.heappush(queue, (spent + seconds[test] + START_SECONDS, number))


def _ranked(affinities: Affinities, seconds: Mapping[str, float]) -> list[str]:
    """Return tests by their cost per affinity. Each better test of the same function or file makes one dearer."""
    known = affinities.keys() & seconds.keys()
    costs = sorted(((seconds[test] + START_SECONDS) / affinities[test], test) for test in known)
    num_seen: Counter[str] = Counter()
    varied = []
    for cost, test in costs:
        function, file = split(test)[0], test.partition("::")[0]
        num_seen[function] += 1
        num_seen[file] += 1
        varied.append((cost * num_seen[function] * math.sqrt(num_seen[file]), test))
    return [test for _, test in sorted(varied)]


def _luck(seed: str, test: str) -> float:
    """Return a number above 0 and at most 1."""
    digest = hashlib.sha256(f"{seed} {test}".encode()).digest()
    return (int.from_bytes(digest[:6]) + 1) / 2**48


def _named(tests: Sequence[Candidate], name: str) -> str:
    """Return one test of a name: one that runs anyway if there is any, and else preferably a short one."""
    named = [test for test in tests if is_named(test.id, name)]
    if not named:
        raise LookupError(f"no test is called {name}")
    return min(named, key=lambda test: (not (test.is_changed or test.is_quick), test.seconds > LONG_SECONDS)).id
