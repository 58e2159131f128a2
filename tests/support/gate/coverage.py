"""`tests/coverage/`: which tests execute which definitions.

`all.xz` changes only with a run of all tests. What later gates learn goes into the small `since.xz`, so that a commit
does not add a megabyte to the history.
"""

from __future__ import annotations

import json
import lzma
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from gate.durations import ROOT, source_digest, split
from gate.measurements import Run

FOLDER = ROOT / "tests" / "coverage"
_ALL, _SINCE = "all.xz", "since.xz"


class Coverage(NamedTuple):
    """The ids of tests, and by the id of each executed definition a mask with the bits of its tests."""

    tests: list[str]
    masks: dict[str, int]

    @classmethod
    def of(cls, executed: Mapping[str, Iterable[str]]) -> Coverage:
        """Return the coverage of tests, given the definitions that each executes."""
        tests = sorted(executed)
        rows: dict[str, bytearray] = defaultdict(lambda: bytearray(len(tests) // 8 + 1))
        for number, test in enumerate(tests):
            for definition in executed[test]:
                rows[definition][number // 8] |= 1 << number % 8
        return cls(tests, {definition: int.from_bytes(rows[definition], "little") for definition in sorted(rows)})

    @classmethod
    def read(cls, file: Path) -> Coverage:
        if not file.exists():
            return cls([], {})
        names, _, rows = lzma.decompress(file.read_bytes()).partition(b"\n")
        tests, definitions = json.loads(names)
        size = len(tests) // 8 + 1
        masks = [int.from_bytes(rows[start : start + size], "little") for start in range(0, len(rows), size)]
        return cls(tests, dict(zip(definitions, masks, strict=True)))

    def write(self, file: Path) -> None:
        names = json.dumps([self.tests, list(self.masks)]).encode()
        rows = b"".join(mask.to_bytes(len(self.tests) // 8 + 1, "little") for mask in self.masks.values())
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(lzma.compress(names + b"\n" + rows))

    def executed(self) -> dict[str, list[str]]:
        """Return the definitions that each test executes."""
        executed: dict[str, list[str]] = {test: [] for test in self.tests}
        for definition, mask in self.masks.items():
            for number in bits(mask):
                executed[self.tests[number]].append(definition)
        return executed

    def joined(self, other: Coverage) -> Coverage:
        """Return the union with a small coverage."""
        tests = list(dict.fromkeys(self.tests + other.tests))
        numbers = {test: number for number, test in enumerate(tests)}
        new_bits = [1 << numbers[test] for test in other.tests]
        masks = dict(self.masks)
        for definition, mask in other.masks.items():
            masks[definition] = masks.get(definition, 0) | sum(new_bits[number] for number in bits(mask))
        return Coverage(tests, masks)


def bits(mask: int) -> Iterator[int]:
    """Yield the numbers of the bits that are set, from the lowest."""
    return (match.start() for match in re.finditer("1", f"{mask:b}"[::-1]))


def read_coverage(folder: Path = FOLDER) -> Coverage:
    return Coverage.read(folder / _ALL).joined(Coverage.read(folder / _SINCE))


def renew_coverage(run: Run, folder: Path = FOLDER) -> None:
    """Replace the coverage of the tests of a run. Others keep theirs, and so do those of a run without the probe."""
    existing = {definition.id for definition in run.tree.definitions}
    kept = {
        test: existing.intersection(definitions)
        for test, definitions in read_coverage(folder).executed().items()
        if source_digest(split(test)[0]) and not (test in run.tests and run.tests[test].executed)
    }
    measured = {test: each.executed for test, each in run.tests.items() if each.executed}
    Coverage.of(kept | measured).write(folder / _ALL)
    (folder / _SINCE).unlink(missing_ok=True)


def extend_coverage(run: Run, changed: Collection[str], folder: Path = FOLDER) -> None:
    """Add all that the changed and unknown tests of a run execute, and all its tests of unknown definitions."""
    known = read_coverage(folder)
    settled = set(known.tests).difference(changed)
    executed = {test: set(each) for test, each in Coverage.read(folder / _SINCE).executed().items()}
    for test, measurement in run.tests.items():
        news = set(measurement.executed)
        if test in settled:
            news = news.difference(known.masks)
        if news:
            executed.setdefault(test, set()).update(news)
    if executed:
        Coverage.of(executed).write(folder / _SINCE)
