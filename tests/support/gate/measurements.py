"""What `--gate-record=FOLDER` writes: a piece per call of pytest, which needs neither its tree nor an orderly end.

A piece is a folder with `tree.json`, and for each worker the ids that it has collected and a line per test.
"""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import NamedTuple

from gate.sources import Definition

_PIECES = "measured"


class Tree(NamedTuple):
    """What was measured, when and where; see `Durations` for the digests."""

    date: str = ""
    machine: str = ""
    inputs: dict[str, str] = {}  # noqa: RUF012
    definitions: tuple[Definition, ...] = ()


class Measurement(NamedTuple):
    """One test's run: the digest of its function, its outcome, its duration [s], and the definitions that ran."""

    digest: str
    outcome: str
    seconds: float
    executed: tuple[str, ...] = ()


class Run(NamedTuple):
    """All pieces of a folder: the tree of the first, the last measurement of each test, and all collected ids."""

    tree: Tree
    tests: dict[str, Measurement]
    collected: frozenset[str] = frozenset()


def new_piece(folder: Path, tree: Tree) -> Path:
    piece = folder / _PIECES / str(time.time_ns())
    piece.mkdir(parents=True)
    definitions = [(each.file, each.name, each.digest, each.lines) for each in tree.definitions]
    _write_at_once(piece / "tree.json", json.dumps(tree._asdict() | {"definitions": definitions}))
    return piece


def read_tree(piece: Path) -> Tree:
    fields = json.loads((piece / "tree.json").read_bytes())
    return Tree(**fields | {"definitions": tuple(Definition(*each) for each in fields["definitions"])})


def write_collected(piece: Path, worker: str, tests: list[str]) -> None:
    _write_at_once(piece / f"{worker}.collected", json.dumps(tests))


def append(piece: Path, worker: str, test: str, measurement: Measurement, numbers: set[int]) -> None:
    """Add a test, with the numbers that its executed definitions have in the piece's tree."""
    line = json.dumps([test, measurement.digest, measurement.outcome, measurement.seconds, sorted(numbers)])
    with (piece / f"{worker}.jsonl").open("a", encoding="utf-8") as file:
        file.write(line + "\n")


def read_run(folder: Path) -> Run:
    """Return what a folder has.

    Raises:
        FileNotFoundError: nothing was measured in the folder.
    """
    pieces = sorted(file.parent for file in folder.glob(f"{_PIECES}/*/tree.json"))
    if not pieces:
        raise FileNotFoundError(f"nothing was measured in {folder}; run pytest with --gate-record={folder}")
    tests = {test: each for piece in pieces for test, each in _read_tests(piece).items()}
    lists = [json.loads(file.read_bytes()) for piece in pieces for file in piece.glob("*.collected")]
    return Run(read_tree(pieces[0]), tests, frozenset().union(*lists))


def _read_tests(piece: Path) -> dict[str, Measurement]:
    ids = [definition.id for definition in read_tree(piece).definitions]
    tests = {}
    for file in sorted(piece.glob("*.jsonl")):
        *lines, _unfinished = file.read_bytes().split(b"\n")
        for test, digest, outcome, seconds, numbers in map(json.loads, lines):
            tests[test] = Measurement(digest, outcome, seconds, tuple(ids[number] for number in numbers))
    return tests


def _write_at_once(file: Path, text: str) -> None:
    draft = file.with_suffix(".draft")
    draft.write_text(text, encoding="utf-8")
    draft.replace(file)
