"""`tests/durations.json`: how long each test takes, and digests of the tests and code that have passed the gate."""

from __future__ import annotations

import ast
import functools
import json
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from gate.measurements import Measurement, Run
from gate.sources import PACKAGE, Definition, digest_of, digests_by_file

ROOT = Path(__file__).parents[3]
FILE = ROOT / "tests" / "durations.json"
INPUTS = ("pyproject.toml", "README.md", "docs/**/*.md", "notebooks/*.ipynb", "scenarios/**/*.yaml")
"""A test counts as changed if one of these files has changed and its path is among the test's parameters."""

LINTERS = ("ruff", "mypy", "importlinter")
FAULTY = "faulty"
"""Stands for the digest of a test function that has failed, so that it counts as changed."""

Rows = dict[str, float]


@dataclass(frozen=True)
class Durations:
    """The content of the file.

    Attributes:
        date: of the last run of all tests, in ISO format.
        machine: the CPU and number of cores whose seconds these are.
        inputs: the digest of each of `INPUTS`, by path.
        sources: the digests of the package's definitions, by file.
        latest_code: the `code_digest` of the tree whose changes were entered last.
        latest: the tests, definitions and inputs that were entered for that tree. They count as changed until the code
            changes again, so that a clone of the commit gets the gate that its author had.
        tests: by test function, the digest of its source and the duration of each row [s].
    """

    date: str = ""
    machine: str = ""
    inputs: dict[str, str] = field(default_factory=dict)
    sources: dict[str, str] = field(default_factory=dict)
    latest_code: str = ""
    latest: list[str] = field(default_factory=list)
    tests: dict[str, tuple[str, Rows]] = field(default_factory=dict)

    @classmethod
    def read(cls, file: Path = FILE) -> Durations:
        return cls(**json.loads(file.read_bytes())) if file.exists() else cls()

    def write(self, file: Path = FILE) -> None:
        """Write one line per test function and source file, so that a diff can be read."""

        def text(value: Any) -> str:
            if not isinstance(value, dict):
                return json.dumps(value, indent=0)
            lines = [f"{json.dumps(key)}: {json.dumps(each)}" for key, each in value.items()]
            return "{\n" + ",\n".join(lines) + "\n}"

        parts = [f"{json.dumps(name)}: {text(value)}" for name, value in asdict(self).items()]
        file.write_text("{\n" + ",\n".join(parts) + "\n}\n", encoding="utf-8")

    def seconds(self, test: str) -> float | None:
        """Return a test's duration; for a new row, the mean of its function's; None for a new function."""
        function, row = split(test)
        _, rows = self._record(function)
        if not rows:
            return None
        return rows[row] if row in rows else sum(rows.values()) / len(rows)

    def all_seconds(self) -> dict[str, float]:
        """Return the duration of each recorded test, by its id."""
        return {
            f"{function}[{row}]" if row else function: seconds
            for function, (_, rows) in self.tests.items()
            for row, seconds in rows.items()
        }

    def is_changed(self, test: str) -> bool:
        """Return whether a test is new, or its source differs from the one that has passed."""
        return test in self._pending or not self._has(test, source_digest(split(test)[0]))

    def changed_inputs(self) -> set[str]:
        return self._changed_inputs(input_digests()) | (self._pending & self.inputs.keys())

    def changed_definitions(self, definitions: Iterable[Definition]) -> list[Definition]:
        """Return the new and changed ones among the definitions; one that has only moved is neither."""
        return [each for each in definitions if each.id in self._pending or self._is_new(each)]

    def unrecorded(self, run: Run) -> set[str]:
        """Return the tests of a run that have passed, with all rows of their function, and that the record lacks."""
        failed = {split(test)[0] for test, each in run.tests.items() if each.outcome == "failed"}
        passed = [test for test, each in run.tests.items() if each.outcome == "passed" and split(test)[0] not in failed]
        return {test for test in passed if not self._has(test, run.tests[test].digest)}

    def extended(self, run: Run) -> Durations:
        """Return the record with the `unrecorded` tests of a run, in the seconds of the recorded machine."""
        entered = self.unrecorded(run)
        tests = self._with({test: run.tests[test] for test in entered}, self._slowdown(run))
        return replace(self, tests=tests)._with_latest(entered)

    def accepted(self, run: Run) -> Durations:
        """Return the record after a gate that has passed: its tests, definitions and inputs have been tested."""
        definitions = {each.id for each in run.tree.definitions if self._is_new(each)}
        entered = definitions | self._changed_inputs(run.tree.inputs)
        return self.extended(run)._with_latest(entered)._with_digests_of(run)

    def renewed(self, run: Run, too_long: Iterable[str] = ()) -> Durations:
        """Return the record after a run of all tests, or most. The tests that it has not reached keep their entries.

        The seconds are those of the slower machine, on which the quick tests must be quick too.
        """
        factor = self._slowdown(run)
        is_recorded_slower = factor > 1 and run.tree.machine != self.machine
        machine, factor = (self.machine, factor) if is_recorded_slower else (run.tree.machine, 1.0)
        tests = replace(self, tests=self._existing_tests(run))._with(run.tests, factor)
        failed = [test for test, each in run.tests.items() if each.outcome == "failed"]
        for function, _ in map(split, [*failed, *too_long]):
            tests[function] = (FAULTY, tests[function][1])
        return Durations(run.tree.date, machine, tests=tests)._with_digests_of(run)

    def _existing_tests(self, run: Run) -> dict[str, tuple[str, Rows]]:
        """Return the entries without deleted functions, and without rows that the run has seen to be gone."""
        collected: dict[str, set[str]] = {}
        for function, row in map(split, run.collected):
            collected.setdefault(function, set()).add(row)
        return {
            function: (digest, {row: each for row, each in rows.items() if row in collected.get(function, rows)})
            for function, (digest, rows) in self.tests.items()
            if source_digest(function)
        }

    def _with(self, measured: Mapping[str, Measurement], factor: float) -> dict[str, tuple[str, Rows]]:
        """Return the entries with some tests. The other rows of a changed function go, and so count as new."""
        tests = dict(self.tests)
        for test, each in sorted(measured.items()):
            function, row = split(test)
            digest, rows = tests.get(function) or self._record(function)
            seconds = float(f"{round(factor * each.seconds, 3):.2g}")
            kept_rows = rows if digest == each.digest else {}
            tests[function] = (each.digest, kept_rows | {row: seconds})
        return dict(sorted(tests.items()))

    def _with_latest(self, entered: set[str]) -> Durations:
        if not entered:
            return self
        earlier = self.latest if self.latest_code == code_digest() else ()
        return replace(self, latest_code=code_digest(), latest=sorted({*earlier, *entered}))

    def _with_digests_of(self, run: Run) -> Durations:
        return replace(self, inputs=run.tree.inputs, sources=digests_by_file(run.tree.definitions))

    def _slowdown(self, run: Run) -> float:
        """Return how many times longer the unchanged tests of a run took on the recorded machine; 1 without any."""
        known = [test for test, each in run.tests.items() if each.outcome == "passed" and self._has(test, each.digest)]
        total = sum(run.tests[test].seconds for test in known)
        return sum(self.seconds(test) or 0.0 for test in known) / total if total else 1.0

    def _has(self, test: str, digest: str) -> bool:
        function, row = split(test)
        recorded_digest, rows = self._record(function)
        return row in rows and digest == recorded_digest

    def _is_new(self, definition: Definition) -> bool:
        """Return whether no file had this definition; a record without any sources cannot tell."""
        return bool(self.sources) and definition.digest not in self._source_digests

    def _changed_inputs(self, digests: Mapping[str, str]) -> set[str]:
        return {path for path, digest in digests.items() if self.inputs.get(path) != digest}

    def _record(self, function: str) -> tuple[str, Rows]:
        """Return a function's digest and rows, also if it has moved to another file; a new one has neither."""
        if function in self.tests:
            return self.tests[function]
        namesakes = self._functions_by_name.get(function.partition("::")[2], [])
        moved = [self.tests[each] for each in namesakes if not source_digest(each)]
        same = [record for record in moved if record[0] == source_digest(function)]
        return next(iter(same + moved), ("", {}))

    @functools.cached_property
    def _functions_by_name(self) -> dict[str, list[str]]:
        functions: dict[str, list[str]] = {}
        for function in self.tests:
            functions.setdefault(function.partition("::")[2], []).append(function)
        return functions

    @functools.cached_property
    def _source_digests(self) -> set[str]:
        return {digest for digests in self.sources.values() for digest in digests.split()}

    @functools.cached_property
    def _pending(self) -> set[str]:
        return set(self.latest) if self.latest and self.latest_code == code_digest() else set()


def split(test: str) -> tuple[str, str]:
    """Return the function and the row of a test's id: `file::name` and what stands in brackets."""
    function, _, row = test.partition("[")
    return function, row[:-1]


def without_group(test: str) -> str:
    """Return a test's id without the name of its group, which pytest-xdist appends."""
    return re.sub(r"@[\w.]+$", "", test)


def input_digests() -> dict[str, str]:
    paths = sorted(path for pattern in INPUTS for path in ROOT.glob(pattern))
    return {path.relative_to(ROOT).as_posix(): digest_of(_tested_text(path)) for path in paths}


def _tested_text(path: Path) -> str:
    """Return a file's text; of `pyproject.toml`, without the settings of the linters, which no test reads."""
    text = path.read_text(encoding="utf-8")
    if path.name != "pyproject.toml":
        return text
    tables = tomllib.loads(text)
    tables["tool"] = {name: table for name, table in tables["tool"].items() if name not in LINTERS}
    return json.dumps(tables)


@functools.cache
def code_digest() -> str:
    """Return one digest of all modules of the package and all test files."""
    files = [*ROOT.glob(f"{PACKAGE}/**/*.py"), *ROOT.glob("tests/**/test_*.py")]
    return digest_of("\n".join(sorted(file.read_text(encoding="utf-8") for file in files)))


def source_digest(function: str) -> str:
    """Return the digest of a test function; an empty one if it does not exist."""
    file, name, *_ = function.split("::")
    return _digests_of(file).get(name, "")


@functools.cache
def _digests_of(file: str) -> dict[str, str]:
    if not (ROOT / file).exists():
        return {}
    return digests_in((ROOT / file).read_text(encoding="utf-8"))


def digests_in(source: str) -> dict[str, str]:
    """Return a digest for each name that a module defines, of its statements and of all in the module that they use."""
    lines = source.splitlines()
    texts: dict[str, str] = {}
    uses: dict[str, set[str]] = {}
    for statement in ast.parse(source).body:
        first = min(node.lineno for node in [statement, *getattr(statement, "decorator_list", [])])
        for name in _defined_by(statement):
            texts[name] = texts.get(name, "") + "\n".join(lines[first - 1 : statement.end_lineno])
            uses.setdefault(name, set()).update(_used_by(statement))

    def digest(name: str) -> str:
        needed = [name]
        for each in needed:
            needed += sorted((uses[each] & texts.keys()) - set(needed))
        return digest_of("\n".join(texts[each] for each in needed))

    return {name: digest(name) for name in texts}


def _defined_by(statement: ast.stmt) -> set[str]:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    targets = getattr(statement, "targets", [statement.target] if hasattr(statement, "target") else [])
    return {name for target in targets for name in _used_by(target)}


def _used_by(node: ast.AST) -> Iterator[str]:
    for each in ast.walk(node):
        if isinstance(each, ast.Name):
            yield each.id
        elif isinstance(each, ast.arg):  # a fixture
            yield each.arg
