"""The pytest plugin: marks slow tests, selects the gate's tests, spreads tests over workers, and writes a report."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import pytest

from gate.durations import ROOT, Durations, without_group
from gate.selection import UNKNOWN_SECONDS, Candidate, choose, is_named, quick_limit

ALWAYS = ROOT / ".ci" / "always.txt"
EXTERNAL = "tests/external/"
MAX_ID = 100
_QUEUED = pytest.StashKey[float]()


def lines_of(file: Path) -> list[str]:
    """Return the lines of a list, without comments."""
    return [line for line in file.read_text(encoding="utf-8").splitlines() if line and not line.startswith("#")]


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("gate")
    group.addoption("--gate-seed", metavar="SEED", help="run the slow tests that the gate chooses with this seed")
    group.addoption("--gate-limit", type=float, metavar="SECONDS", help="leave out longer tests, unless real or named")
    group.addoption("--gate-report", type=Path, metavar="FILE", help="write each test's outcome and duration as JSON")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("gate_report") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Report(config.getoption("gate_report")))


def pytest_make_parametrize_id(val: object) -> str | None:
    """Shorten the id of a long text, such as a file's content, which would bloat the file of durations."""
    return f"{len(val)} characters" if isinstance(val, str | bytes) and len(val) > MAX_ID else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    durations = Durations.read()
    _mark_slow(items, durations)
    if (seed := config.getoption("gate_seed")) is not None:
        _select(config, items, durations, seed)
    if (limit := config.getoption("gate_limit")) is not None:
        _limit(config, items, durations, limit)
    if hasattr(config, "workerinput"):
        _group(items, durations)


def _has(item: pytest.Item, mark: str) -> bool:
    return item.get_closest_marker(mark) is not None


def _mark_slow(items: list[pytest.Item], durations: Durations) -> None:
    """Mark what takes long, starts workers or needs an extra. Any other new test is quick."""
    limit = quick_limit(seconds for _, rows in durations.tests.values() for seconds in rows.values())
    for item in items:
        if _has(item, "slow"):
            raise pytest.UsageError(f"{item.nodeid}: remove the mark `slow`; tests/durations.json decides that")
        needs_more = item.nodeid.startswith(EXTERNAL) or _has(item, "extra") or _has(item, "real")
        if needs_more or (durations.seconds(item.nodeid) or 0.0) >= limit:
            item.add_marker(pytest.mark.slow)


def _seconds(item: pytest.Item, durations: Durations) -> float:
    seconds = durations.seconds(item.nodeid)
    return UNKNOWN_SECONDS if seconds is None else seconds


def _keep(config: pytest.Config, items: list[pytest.Item], is_kept: Callable[[pytest.Item], bool]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not is_kept(item)])
    items[:] = filter(is_kept, items)


def _select(config: pytest.Config, items: list[pytest.Item], durations: Durations, seed: str) -> None:
    changed = {ROOT / path for path in durations.changed_inputs()}

    def candidate(item: pytest.Item) -> Candidate:
        values = item.callspec.params.values() if hasattr(item, "callspec") else ()
        is_changed = durations.is_changed(item.nodeid) or any(isinstance(v, Path) and v in changed for v in values)
        return Candidate(item.nodeid, _seconds(item, durations), not _has(item, "slow"), _has(item, "real"), is_changed)

    try:
        reasons = choose([*map(candidate, items)], lines_of(ALWAYS), seed)
    except LookupError as error:
        raise pytest.UsageError(f"{ALWAYS.relative_to(ROOT)}: {error}") from None
    _keep(config, items, lambda item: item.nodeid in reasons)
    for item in items:
        item.user_properties.append(("reason", reasons[item.nodeid]))


def _limit(config: pytest.Config, items: list[pytest.Item], durations: Durations, limit: float) -> None:
    named = [name for name in config.args if "::" in name]

    def is_kept(item: pytest.Item) -> bool:
        is_wanted = _has(item, "real") or any(is_named(item.nodeid, name) for name in named)
        return is_wanted or _seconds(item, durations) <= limit

    _keep(config, items, is_kept)


def _group(items: list[pytest.Item], durations: Durations) -> None:
    """Give each file to one worker, which compiles its functions once; the longest first, so that all end together.

    All tests that start processes form one group, lest they crowd each other out.
    """
    groups = {item: "real" if _has(item, "real") else f"{item.path.parent.name}.{item.path.stem}" for item in items}
    seconds: Counter[str] = Counter()
    for item, group in groups.items():
        item.add_marker(pytest.mark.xdist_group(group))
        seconds[group] += _seconds(item, durations)
    items.sort(key=lambda item: -seconds[groups[item]])


def _time_queued() -> float:
    """Return how long this thread has waited for a core [s]; 0 where the system does not tell."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    except OSError:
        return 0.0


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    """Note a test's own time: beside a real run, an in-process test may spend two thirds waiting for a core."""
    report, queued = (yield), _time_queued()
    report.own_seconds = max(0.0, report.duration - (queued - item.config.stash.get(_QUEUED, queued)))
    item.config.stash[_QUEUED] = queued
    return report


class Report:
    """Writes the outcome, duration, message and reason of each test, for `results.py`."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._tests: dict[str, dict[str, Any]] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self.pytest_runtest_logreport(report)

    def pytest_runtest_logreport(self, report: Any) -> None:
        test = self._tests.setdefault(without_group(report.nodeid), {"outcome": "passed", "seconds": 0.0, "text": ""})
        test["seconds"] += getattr(report, "own_seconds", 0.0)
        test["reason"] = dict(getattr(report, "user_properties", ())).get("reason", "")
        if report.failed:
            captured = [f"--- {title}\n{text}" for title, text in report.sections]
            test.update(outcome="failed", text="\n".join([test["text"], report.longreprtext, *captured]))
        elif report.skipped and not hasattr(report, "wasxfail"):
            test.update(outcome="skipped", text=report.longrepr[2])

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        report = {"python": sys.executable, "exit_code": int(exitstatus), "tests": self._tests}
        self._file.write_text(json.dumps(report), encoding="utf-8")
