"""The pytest plugin: marks slow tests, selects the gate's tests, spreads tests over workers, and writes a report."""

from __future__ import annotations

import json
import math
import sys
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Mapping
from pathlib import Path
from typing import Any

import pytest

from gate import combinations, recorder, schedule
from gate.coverage import read_coverage
from gate.durations import ROOT, Durations, without_group
from gate.impact import Impact
from gate.measurements import read_run
from gate.selection import MAX_NEW_QUICK, REQUIRED, UNKNOWN_SECONDS, Candidate, choose, is_named, quick_limit
from gate.sources import read_definitions

ALWAYS = ROOT / ".ci" / "always.txt"
EXTERNAL = "tests/external/"
MAX_ID = 100
_LATEST_START = pytest.StashKey[float]()
_QUEUED = pytest.StashKey[float]()


def lines_of(file: Path) -> list[str]:
    """Return the lines of a list, without comments."""
    return [line for line in file.read_text(encoding="utf-8").splitlines() if line and not line.startswith("#")]


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("gate")
    group.addoption("--gate-seed", metavar="SEED", help="run the slow tests in the gate's order for this seed")
    group.addoption(
        "--gate-deadline", type=float, default=math.inf, metavar="UNIX_TIME", help="when optional tests end"
    )
    group.addoption("--gate-only", type=Path, metavar="FILE", help="run only the tests in this list, in its order")
    group.addoption("--gate-record", type=Path, metavar="FOLDER", help="measure tests for the record")
    group.addoption("--gate-resume", action="store_true", help="leave out the tests that the folder has as passed")
    group.addoption("--gate-limit", type=float, metavar="SECONDS", help="leave out longer tests, unless real or named")
    group.addoption("--gate-report", type=Path, metavar="FILE", help="write each test's outcome and duration as JSON")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("gate_report") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Report(config.getoption("gate_report")))
    if config.getoption("gate_record"):
        recorder.register(config, config.getoption("gate_record").absolute())


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    return None if config.getoption("gate_seed") is None else schedule.GateScheduling(config, log)


def pytest_make_parametrize_id(val: object) -> str | None:
    """Shorten the id of a long text, such as a file's content, which would bloat the file of durations."""
    return f"{len(val)} characters" if isinstance(val, str | bytes) and len(val) > MAX_ID else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    durations = Durations.read()
    _mark_slow(items, durations)
    recorder.note_collected(config, items)
    rounds = {}
    if (seed := config.getoption("gate_seed")) is not None:
        rounds = _select(config, items, durations, seed)
    if (only := config.getoption("gate_only")) is not None:
        _keep_listed(config, items, lines_of(only))
    if config.getoption("gate_resume"):
        _keep_unmeasured(config, items)
    if (limit := config.getoption("gate_limit")) is not None:
        _limit(config, items, durations, limit)
    if hasattr(config, "workerinput"):
        _group(items, durations, rounds)


def _has(item: pytest.Item, mark: str) -> bool:
    return item.get_closest_marker(mark) is not None


def _mark_slow(items: list[pytest.Item], durations: Durations) -> None:
    """Mark what takes long, starts workers or needs an extra. Other new tests are quick, unless they are too many."""
    limit = quick_limit(seconds for _, rows in durations.tests.values() for seconds in rows.values())
    for item in items:
        if _has(item, "slow"):
            raise pytest.UsageError(f"{item.nodeid}: remove the mark `slow`; tests/durations.json decides that")
        needs_more = item.nodeid.startswith(EXTERNAL) or _has(item, "extra") or _has(item, "real")
        if needs_more or (durations.seconds(item.nodeid) or 0.0) >= limit:
            item.add_marker(pytest.mark.slow)
    new = [item for item in items if not _has(item, "slow") and durations.seconds(item.nodeid) is None]
    for item in sorted(new, key=lambda item: item.nodeid)[MAX_NEW_QUICK:]:
        item.add_marker(pytest.mark.slow)


def _seconds(item: pytest.Item, durations: Durations) -> float:
    seconds = durations.seconds(item.nodeid)
    return UNKNOWN_SECONDS if seconds is None else seconds


def _keep(config: pytest.Config, items: list[pytest.Item], is_kept: Callable[[pytest.Item], bool]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not is_kept(item)])
    items[:] = filter(is_kept, items)


def _keep_listed(config: pytest.Config, items: list[pytest.Item], tests: Iterable[str]) -> None:
    places = {test: place for place, test in enumerate(tests)}
    _keep(config, items, lambda item: item.nodeid in places)
    items.sort(key=lambda item: places[item.nodeid])


def _keep_unmeasured(config: pytest.Config, items: list[pytest.Item]) -> None:
    measured = read_run(config.getoption("gate_record")).tests
    passed = {test for test, each in measured.items() if each.outcome == "passed"}
    _keep(config, items, lambda item: item.nodeid not in passed)


def _candidates(items: list[pytest.Item], durations: Durations) -> list[Candidate]:
    inputs = {ROOT / path for path in durations.changed_inputs()}

    def candidate(item: pytest.Item) -> Candidate:
        values = item.callspec.params.values() if hasattr(item, "callspec") else ()
        has_changed_input = any(isinstance(value, Path) and value in inputs for value in values)
        return Candidate(
            item.nodeid,
            _seconds(item, durations),
            is_quick=not _has(item, "slow"),
            is_changed=has_changed_input or durations.is_changed(item.nodeid),
            is_drawn=combinations.FIXTURE in getattr(item, "fixturenames", ()),
        )

    return [candidate(item) for item in items]


def _reasons(tests: list[Candidate], durations: Durations, seed: str) -> dict[str, str]:
    definitions = read_definitions(ROOT)
    changed = durations.changed_definitions(definitions)
    impact = Impact(definitions, read_coverage(), [test.id for test in tests])
    try:
        return choose(tests, lines_of(ALWAYS), seed, impact.covering(changed), impact.near(changed))
    except LookupError as error:
        raise pytest.UsageError(f"{ALWAYS.relative_to(ROOT)}: {error}") from None


def _select(config: pytest.Config, items: list[pytest.Item], durations: Durations, seed: str) -> dict[str, int]:
    """Keep the slow tests, tell each optional one by when it must start, and return the round of each."""
    tests = _candidates(items, durations)
    reasons = _reasons(tests, durations, seed)
    seconds = {test.id: test.seconds for test in tests}
    rounds = schedule.rounds(reasons, seconds)
    _keep(config, items, lambda item: item.nodeid in reasons)
    items.sort(key=lambda item: rounds[item.nodeid])
    deadline = config.getoption("gate_deadline")
    num_by_reason = dict(Counter(reasons.values()))
    for item in items:
        reason = reasons[item.nodeid]
        # Only the workers of pytest-xdist select, and only a test's properties reach the process that reports.
        item.user_properties += [("reason", reason), ("num_by_reason", num_by_reason)]
        if reason not in REQUIRED:
            item.stash[_LATEST_START] = schedule.latest_start(deadline, seconds[item.nodeid])
    return rounds


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if time.time() > item.stash.get(_LATEST_START, math.inf):
        item.user_properties.append(("is_postponed", True))
        pytest.skip("the gate's time is used up")


@pytest.hookimpl(tryfirst=True)
def pytest_report_teststatus(report: Any) -> tuple[str, str, str] | None:
    """Count the tests without time apart from the skipped ones, and print no letter for each."""
    if report.skipped and ("is_postponed", True) in getattr(report, "user_properties", ()):
        return "postponed", "", ""
    return None


def _limit(config: pytest.Config, items: list[pytest.Item], durations: Durations, limit: float) -> None:
    named = [name for name in config.args if "::" in name]

    def is_kept(item: pytest.Item) -> bool:
        is_wanted = _has(item, "real") or any(is_named(item.nodeid, name) for name in named)
        return is_wanted or _seconds(item, durations) <= limit

    _keep(config, items, is_kept)


def _group(items: list[pytest.Item], durations: Durations, rounds: Mapping[str, int]) -> None:
    """Give a round's tests of one file to one worker, which compiles their functions once.

    The tests that start processes form one group in each round, lest they crowd each other out.
    """
    groups = {item: (rounds.get(item.nodeid, 0), _group_name(item)) for item in items}
    seconds: Counter[tuple[int, str]] = Counter()
    for item, (number, name) in groups.items():
        item.add_marker(pytest.mark.xdist_group(schedule.group_id(number, name)))
        seconds[number, name] += _seconds(item, durations)
    items.sort(key=lambda item: schedule.place(*groups[item], seconds[groups[item]]))


def _group_name(item: pytest.Item) -> str:
    return schedule.REAL if _has(item, "real") else f"{item.path.parent.name}.{item.path.stem}"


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
        self._num_by_reason: dict[str, int] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self.pytest_runtest_logreport(report)

    def pytest_runtest_logreport(self, report: Any) -> None:
        test = self._tests.setdefault(without_group(report.nodeid), {"outcome": "passed", "seconds": 0.0, "text": ""})
        test["seconds"] += getattr(report, "own_seconds", 0.0)
        properties = dict(getattr(report, "user_properties", ()))
        test["reason"] = properties.get("reason", "")
        self._num_by_reason.update(properties.get("num_by_reason", {}))
        if report.failed:
            captured = [f"--- {title}\n{text}" for title, text in report.sections]
            test.update(outcome="failed", text="\n".join([test["text"], report.longreprtext, *captured]))
        elif "is_postponed" in properties:
            test["outcome"] = "postponed"
        elif report.skipped and not hasattr(report, "wasxfail"):
            test.update(outcome="skipped", text=report.longrepr[2])

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        report = {"python": sys.executable, "exit_code": int(exitstatus), "tests": self._tests}
        report["num_by_reason"] = self._num_by_reason
        self._file.write_text(json.dumps(report), encoding="utf-8")
