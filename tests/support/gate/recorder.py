"""The part of the pytest plugin that measures tests for the record: their durations, and what they execute."""

from __future__ import annotations

import datetime
import os
import platform
import re
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from gate import measurements, probe
from gate.durations import ROOT, input_digests, source_digest, split, without_group
from gate.measurements import Measurement, Tree
from gate.selection import DRAWN
from gate.sources import read_definitions

_RECORDER = "gate recorder"


def register(config: pytest.Config, folder: Path) -> None:
    """Start a piece in the folder, and measure in each process that runs tests."""
    if hasattr(config, "workerinput"):
        piece, worker = Path(config.workerinput["gate_piece"]), config.workerinput["workerid"]
        config.pluginmanager.register(Recorder(piece, worker), _RECORDER)
    elif config.getoption("numprocesses"):
        config.pluginmanager.register(_Controller(_prepare(folder)))
    else:
        config.pluginmanager.register(Recorder(_prepare(folder), "main"), _RECORDER)


def note_collected(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Note all tests before any is deselected, to tell a row that has not run from one that is gone."""
    if (recorder := config.pluginmanager.get_plugin(_RECORDER)) is not None:
        recorder.note_collected([item.nodeid for item in items])


def _prepare(folder: Path) -> Path:
    today = datetime.date.today().isoformat()
    tree = Tree(today, _machine(), input_digests(), tuple(read_definitions(ROOT)))
    piece = measurements.new_piece(folder, tree)
    try:
        probe.install()
        probe.build(piece)
    except OSError as error:
        print(f"NO COVERAGE is recorded, which takes a C compiler and Python's headers: {error}", file=sys.stderr)
    return piece


def _machine() -> str:
    facts = Path("/proc/cpuinfo")
    name = re.search(r"model name\s*: (.*)", facts.read_text(encoding="utf-8")) if facts.exists() else None
    return f"{name[1] if name else platform.machine()}, {os.cpu_count()} cores"


class _Controller:
    """Tells the workers of pytest-xdist their piece."""

    def __init__(self, piece: Path) -> None:
        self._piece = piece

    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["gate_piece"] = str(self._piece)


class Recorder:
    """Measures the tests of one process. They run in turn, so what its descendants execute is the present test's."""

    def __init__(self, piece: Path, worker: str) -> None:
        self._piece, self._worker = piece, worker
        (piece / worker).mkdir()
        definitions = measurements.read_tree(piece).definitions
        self._probe = probe.Probe(piece / probe.LIBRARY, piece / worker, ROOT, definitions)
        self._by_fixture: dict[str, set[int]] = {}
        self._executed: set[int] = set()
        self._reports: list[Any] = []

    def note_collected(self, tests: list[str]) -> None:
        measurements.write_collected(self._piece, self._worker, tests)
        for test in tests:
            source_digest(split(test)[0])  # cached now, lest an edit during the run pass for tested

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, Any, Any]:
        """Keep what a shared fixture executes, for all tests that use it."""
        self._by_fixture.pop(fixturedef.argname, None)
        if fixturedef.scope == "function":
            return (yield)
        self._executed |= self._probe.take()
        try:
            return (yield)
        finally:
            self._by_fixture[fixturedef.argname] = self._probe.take()
            self._executed |= self._by_fixture[fixturedef.argname]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, Any, Any]:
        self._probe.take()
        self._executed, self._reports = set(), []
        result = yield
        properties = dict(item.user_properties)
        is_drawn = properties.get("reason") == DRAWN  # no other tree has this row
        if not is_drawn and "is_postponed" not in properties:
            self._write(item)
        return result

    def _write(self, item: pytest.Item) -> None:
        test = without_group(item.nodeid)
        shared = [self._by_fixture.get(name, ()) for name in getattr(item, "fixturenames", ())]
        executed = self._executed.union(self._probe.take(), *shared)
        seconds = sum(report.own_seconds for report in self._reports)
        measurement = Measurement(source_digest(split(test)[0]), self._outcome(), seconds)
        measurements.append(self._piece, self._worker, test, measurement, executed)

    def _outcome(self) -> str:
        if any(report.failed for report in self._reports):
            return "failed"
        is_skipped = any(report.skipped and not hasattr(report, "wasxfail") for report in self._reports)
        return "skipped" if is_skipped else "passed"
