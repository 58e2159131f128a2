"""The tests that a change of some definitions can break, by the recorded coverage."""

from __future__ import annotations

import functools
import math
import operator
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import PurePosixPath

from gate.coverage import Coverage, bits
from gate.selection import Affinities
from gate.sources import Definition

MAX_HOPS = 3
"""How far the search goes from a definition without coverage: to its users, to theirs, and so on."""

MIN_AFFINITY = 0.001
"""The affinity of a test that executes nothing else of a module."""


class Impact:
    """Finds the tests of definitions.

    Args:
        definitions: all of the present tree.
        coverage: the record, whose tests and definitions may have moved since.
        tests: the ids of the present tests.
    """

    def __init__(self, definitions: Sequence[Definition], coverage: Coverage, tests: Collection[str]) -> None:
        moved_tests = _moves(coverage.tests, tests)
        self._tests = [moved_tests.get(test, [test])[0] for test in coverage.tests]
        self._masks = dict(coverage.masks)
        for old, namesakes in _moves(coverage.masks, [each.id for each in definitions]).items():
            for new in namesakes:
                self._masks[new] = self._masks.get(new, 0) | coverage.masks[old]
        self._by_file: dict[str, list[Definition]] = defaultdict(list)
        self._by_use: dict[str, list[Definition]] = defaultdict(list)
        for definition in definitions:
            self._by_file[definition.file].append(definition)
            for name in definition.uses:
                self._by_use[name].append(definition)

    def covering(self, changed: Iterable[Definition]) -> Iterator[Affinities]:
        """Yield the tests of each changed definition; only once for those of a module that have the same tests."""
        masks: dict[str, set[int]] = defaultdict(set)
        for definition in changed:
            masks[definition.file].add(self._reach(definition) or self._around(definition.file))
        for file, masks_of_file in masks.items():
            affinities = self._affinities(file)
            for mask in sorted(masks_of_file):
                yield {self._tests[number]: affinities.get(number, MIN_AFFINITY) for number in bits(mask)}

    def near(self, changed: Iterable[Definition]) -> list[str]:
        """Return the tests of the definitions' users. A test may get a result from a cache that another has filled."""
        mask = self._union(user for definition in changed for user in self._users(definition))
        return [self._tests[number] for number in bits(mask)]

    def _union(self, definitions: Iterable[Definition]) -> int:
        return functools.reduce(operator.or_, (self._masks.get(each.id, 0) for each in definitions), 0)

    def _reach(self, definition: Definition) -> int:
        """Return a function's tests; for a new function, a class or a constant, those of its nearest recorded users."""
        seen = {definition.id: definition}
        frontier = [definition]
        for _ in range(MAX_HOPS):
            open_ended = [each for each in frontier if not (each.is_function and each.id in self._masks)]
            found = {user.id: user for each in open_ended for user in self._users(each)}
            frontier = [user for name, user in found.items() if name not in seen]
            seen |= found
        return self._union(seen.values())

    def _users(self, definition: Definition) -> list[Definition]:
        """Return a class's members and what mentions a definition's name, which may mean a namesake."""
        neighbours = self._by_file[definition.file]
        members = [each for each in neighbours if each.name.startswith(f"{definition.name}.")]
        owner, _, name = definition.name.rpartition(".")
        if owner and name.startswith("__"):  # Python calls it for the users of the class
            name = owner.rpartition(".")[2]
        is_private = name.startswith("_")
        users = [each for each in self._by_use.get(name, ()) if each.file == definition.file or not is_private]
        return members + users

    def _around(self, file: str) -> int:
        """Return the tests of a module, or else of the nearest folder that has any."""
        for place in (PurePosixPath(file), *PurePosixPath(file).parents):
            files = [each for each in self._by_file if PurePosixPath(each).is_relative_to(place)]
            if mask := self._union(definition for each in files for definition in self._by_file[each]):
                return mask
        return 0

    def _affinities(self, file: str) -> dict[int, float]:
        """Return how much each test is about a module: more for each function it executes, most for a rare one."""
        shares: dict[int, float] = defaultdict(float)
        for definition in self._by_file[file]:
            if mask := self._masks.get(definition.id, 0):
                share = 1 / mask.bit_count()
                for number in bits(mask):
                    shares[number] += share
        # The root keeps one rare function from outweighing any cost.
        return {number: math.sqrt(share) for number, share in shares.items()}


def _moves(recorded: Iterable[str], present: Collection[str]) -> dict[str, list[str]]:
    """Return, for each recorded id that is gone, the new ids with the same name in another file."""
    known, existing = set(recorded), set(present)
    arrivals = defaultdict(list)
    for new in sorted(existing - known):
        arrivals[new.partition("::")[2]].append(new)
    return {old: arrivals[name] for old in known - existing if (name := old.partition("::")[2]) in arrivals}
