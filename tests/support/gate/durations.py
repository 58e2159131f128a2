"""`tests/durations.json`: how long each test took in the last `.ci/run all`, and digests of what has been tested."""

from __future__ import annotations

import ast
import functools
import hashlib
import json
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]
FILE = ROOT / "tests" / "durations.json"
INPUTS = ("pyproject.toml", "README.md", "docs/**/*.md", "notebooks/*.ipynb", "scenarios/**/*.yaml")
"""A test counts as changed if one of these files has changed and its path is among the test's parameters."""

LINTERS = ("ruff", "mypy", "importlinter")
SOURCES = "psgdsim/"


@dataclass(frozen=True)
class Durations:
    """The content of the file.

    Attributes:
        date: of the run, in ISO format.
        machine: its CPU and number of cores.
        inputs: the digest of each of `INPUTS` and of each package's sources, by path.
        tests: by test function, the digest of its source and the duration of each row [s].
    """

    date: str = ""
    machine: str = ""
    inputs: dict[str, str] = field(default_factory=dict)
    tests: dict[str, tuple[str, dict[str, float]]] = field(default_factory=dict)

    @classmethod
    def read(cls, file: Path = FILE) -> Durations:
        return cls(**json.loads(file.read_bytes())) if file.exists() else cls()

    @classmethod
    def measured(cls, seconds: Mapping[str, float], faulty: Iterable[str], date: str, machine: str) -> Durations:
        """Return the record of a run of the present tree; the functions of faulty tests will count as changed."""
        unproven = {split(test)[0] for test in faulty}
        tests: dict[str, tuple[str, dict[str, float]]] = {}
        for test in sorted(seconds):
            function, row = split(test)
            digest = "faulty" if function in unproven else source_digest(function)
            tests.setdefault(function, (digest, {}))[1][row] = float(f"{round(seconds[test], 3):.2g}")
        return cls(date, machine, input_digests() | package_digests(), tests)

    def extended(self, seconds: Mapping[str, float]) -> Durations:
        """Return the record with the new and changed functions of a run, in the seconds of the recorded machine."""
        changed = {split(test)[0] for test in seconds if self.is_changed(test)}
        factor = self._slowdown(seconds)
        scaled = {test: factor * seconds[test] for test in seconds if split(test)[0] in changed}
        tests = self.tests | self.measured(scaled, (), self.date, self.machine).tests
        return replace(self, tests=tests)

    def renewed(self, seconds: Mapping[str, float], faulty: Iterable[str], date: str, machine: str) -> Durations:
        """Return the record of a run of all tests, in the seconds of the slower machine, which must keep the budget."""
        factor = self._slowdown(seconds)
        if factor > 1 and machine != self.machine:
            seconds, machine = {test: factor * each for test, each in seconds.items()}, self.machine
        return self.measured(seconds, faulty, date, machine)

    def _slowdown(self, seconds: Mapping[str, float]) -> float:
        """Return how many times longer the unchanged tests of a run took on the recorded machine; 1 without any."""
        changed = {split(test)[0] for test in seconds if self.is_changed(test)}
        known = [test for test in seconds if split(test)[0] not in changed]
        total = sum(seconds[test] for test in known)
        return sum(self.seconds(test) or 0.0 for test in known) / total if total else 1.0

    def write(self, file: Path = FILE) -> None:
        """Write one line per test function, so that a diff can be read."""

        def text(value: Any) -> str:
            if not isinstance(value, dict):
                return json.dumps(value)
            return "{\n" + ",\n".join(f"{json.dumps(key)}: {text(each)}" for key, each in value.items()) + "\n}"

        file.write_text(text(asdict(self)) + "\n", encoding="utf-8")

    def seconds(self, test: str) -> float | None:
        """Return a test's duration; for a new row, the mean of its function's; None for a new function."""
        function, row = split(test)
        _, rows = self._record(function)
        if not rows:
            return None
        return rows[row] if row in rows else sum(rows.values()) / len(rows)

    def is_changed(self, test: str) -> bool:
        """Return whether a test is new, or its source differs from the one that was measured."""
        function, row = split(test)
        digest, rows = self._record(function)
        return row not in rows or digest != source_digest(function)

    def changed_inputs(self) -> set[str]:
        return {path for path, digest in input_digests().items() if self.inputs.get(path) != digest}

    def changed_packages(self) -> set[str]:
        """Return the names of the packages whose sources have changed; none if the record knows of no package."""
        if not any(path.startswith(SOURCES) for path in self.inputs):
            return set()
        return {Path(path).name for path, digest in package_digests().items() if self.inputs.get(path) != digest}

    def _record(self, function: str) -> tuple[str, dict[str, float]]:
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


def split(test: str) -> tuple[str, str]:
    """Return the function and the row of a test's id: `file::name` and what stands in brackets."""
    function, _, row = test.partition("[")
    return function, row[:-1]


def without_group(test: str) -> str:
    """Return a test's id without the name of its group, which pytest-xdist appends."""
    return re.sub(r"@[\w.]+$", "", test)


def input_digests() -> dict[str, str]:
    paths = sorted(path for pattern in INPUTS for path in ROOT.glob(pattern))
    return {path.relative_to(ROOT).as_posix(): _digest(_tested_text(path)) for path in paths}


def _tested_text(path: Path) -> str:
    """Return a file's text; of `pyproject.toml`, without the settings of the linters, which no test reads."""
    text = path.read_text(encoding="utf-8")
    if path.name != "pyproject.toml":
        return text
    tables = tomllib.loads(text)
    tables["tool"] = {name: table for name, table in tables["tool"].items() if name not in LINTERS}
    return json.dumps(tables)


def package_digests() -> dict[str, str]:
    """Return one digest for all modules of each package, by the path of its folder."""
    digests = {}
    for folder in sorted(file.parent for file in ROOT.glob(f"{SOURCES}*/__init__.py")):
        files = sorted(folder.rglob("*.py"))
        texts = [file.relative_to(folder).as_posix() + "\n" + file.read_text(encoding="utf-8") for file in files]
        digests[f"{SOURCES}{folder.name}"] = _digest("\n".join(texts))
    return digests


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
        return _digest("\n".join(texts[each] for each in needed))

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


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]
