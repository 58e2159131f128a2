"""The gate's verdicts on the reports of `plugin.Report` in a folder; each public function returns an exit code."""

from __future__ import annotations

import datetime
import fnmatch
import json
import os
import platform
import re
import subprocess
from collections import Counter
from pathlib import Path
from typing import Any

from gate.durations import ROOT, Durations, split
from gate.plugin import lines_of
from gate.selection import LONG_SECONDS

MAIN_STAGES = ("test", "slow")
MAX_FLAKY = 3
SKIPS = ROOT / ".ci" / "skips.txt"
LONG = ROOT / "tests" / "long_tests.txt"
MARGIN = 3
"""How many times slower than `LONG_SECONDS` a test must be to fail the gate: a slow or busy machine is no fault."""

Tests = dict[str, dict[str, Any]]


def _read(file: Path) -> dict[str, Any]:
    return json.loads(file.read_bytes()) if file.exists() else {"exit_code": None, "tests": {}}


def _main_tests(folder: str) -> Tests:
    return {name: test for stage in MAIN_STAGES for name, test in _read(Path(folder, f"{stage}.json"))["tests"].items()}


def retry(folder: str, stage: str) -> int:
    """Run a stage's failed tests once more, each alone, unless the gate would have more than three of them."""
    report, flaky = _read(Path(folder, f"{stage}.json")), Path(folder, "flaky")
    failed = {name: test["text"] for name, test in report["tests"].items() if test["outcome"] == "failed"}
    flaky.mkdir(exist_ok=True)
    num_before = len(list(flaky.iterdir()))
    is_about_tests = report["exit_code"] == 1 and failed and all("::" in name for name in failed)
    if not is_about_tests or num_before + len(failed) > MAX_FLAKY:
        return 1
    for number, (name, text) in enumerate(failed.items(), num_before):
        print(f"\nonce more, alone: {name}", flush=True)
        again = Path(folder, "again")
        again.unlink(missing_ok=True)
        command = [report["python"], "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--gate-report={again}", name]
        subprocess.run(command, check=False)
        if [test["outcome"] for test in _read(again)["tests"].values()] != ["passed"]:
            return 1
        message = f"FLAKY in stage {stage}: {name}\nIt passed alone. Find the cause; its first failure:\n{text}\n"
        (flaky / str(number)).write_text(message, encoding="utf-8")
    return 0


def skips(folder: str, *lacks: str) -> int:
    """Print the skipped tests; fail if skips.txt does not allow one on a machine that lacks `mnist` or `root`."""
    cases = {"always", *(f"without {each}" for each in lacks)}
    allowed = {part: why for when, part, why in (line.split(" | ") for line in lines_of(SKIPS)) if when in cases}
    found = Counter(
        (name.partition("::")[0], test["text"])
        for file in Path(folder).glob("*.json")
        for name, test in _read(file)["tests"].items()
        if test["outcome"] == "skipped"
    )
    num_unlisted = 0
    for (file, message), number in sorted(found.items()):
        why = next((why for part, why in allowed.items() if part in message), None)
        num_unlisted += number * (why is None)
        print(f"{number:3} in {file}: {message}\n    {why or f'NOT ALLOWED by .ci/{SKIPS.name}'}")
    print(f"skips: {found.total()} in all, {num_unlisted} of them not allowed")
    return int(num_unlisted > 0)


def _unlisted(tests: Tests) -> dict[str, float]:
    """Return the durations of the new or changed tests that are long without a listed reason."""
    durations, listed = Durations.read(), [line.partition(" | ")[0] for line in lines_of(LONG)]
    return {
        name: test["seconds"]
        for name, test in tests.items()
        if test["seconds"] > LONG_SECONDS
        and durations.is_changed(name)
        and not any(fnmatch.fnmatchcase(split(name)[0], f"tests/{pattern}") for pattern in listed)
    }


def long(folder: str) -> int:
    """Print the new or changed tests that are long without a listed reason; fail if one is so beyond doubt."""
    unlisted = _unlisted(_main_tests(folder))
    for name, seconds in unlisted.items():
        print(f"{seconds:5.1f} s  {name}")
    advice = f": shrink them, or give the reason in tests/{LONG.name}" if unlisted else ""
    print(f"{len(unlisted)} new or changed tests take more than {LONG_SECONDS:g} s and are not listed{advice}")
    return int(any(seconds > MARGIN * LONG_SECONDS for seconds in unlisted.values()))


def record(folder: str) -> int:
    """Write the file of durations, if all tests have run. Those that failed the gate will run in the next one too."""
    tests = _main_tests(folder)
    is_whole = all(_read(Path(folder, f"{stage}.json"))["exit_code"] in (0, 1) for stage in MAIN_STAGES)
    if not is_whole or any("::" not in name and test["outcome"] == "failed" for name, test in tests.items()):
        print("tests/durations.json is left as it is, because not all tests have run")
        return 1
    seconds = {name: test["seconds"] for name, test in tests.items() if "::" in name}
    faulty = [name for name, test in tests.items() if test["outcome"] == "failed"]
    faulty += [name for name, each in _unlisted(tests).items() if each > MARGIN * LONG_SECONDS]
    Durations.read().renewed(seconds, faulty, datetime.date.today().isoformat(), _machine()).write()
    print(f"tests/durations.json has {len(seconds)} tests of {sum(seconds.values()):.0f} s together; commit it")
    return 0


def extend(folder: str) -> int:
    """Add the new and changed tests that have passed to the file of durations, which keeps its machine."""
    tests = _main_tests(folder)
    unproven = {split(name)[0] for name, test in tests.items() if test["outcome"] != "passed"}
    seconds = {name: test["seconds"] for name, test in tests.items() if split(name)[0] not in unproven}
    Durations.read().extended(seconds).write()
    return 0


def _machine() -> str:
    facts = Path("/proc/cpuinfo")
    name = re.search(r"model name\s*: (.*)", facts.read_text(encoding="utf-8")) if facts.exists() else None
    return f"{name[1] if name else platform.machine()}, {os.cpu_count()} cores"


def summary(folder: str) -> int:
    """Print the flaky tests, why the slow tests were chosen, what did not fit, and the age of the file of durations."""
    for file in sorted(Path(folder).glob("flaky/*")):
        print(file.read_text(encoding="utf-8"))
    chosen = _read(Path(folder, "slow.json"))["tests"].values()
    for reason in sorted({test["reason"] for test in chosen} - {""}):
        seconds = [test["seconds"] for test in chosen if test["reason"] == reason]
        print(f"slow tests, {reason}: {len(seconds)} in {sum(seconds):.0f} s")
    if num_left_out := max((test["num_left_out"] for test in chosen), default=0):
        print(f"NOT RUN: {num_left_out} new or changed tests did not fit into the budget; `.ci/run all` runs them")
    if (durations := Durations.read()).date:
        days = (datetime.date.today() - datetime.date.fromisoformat(durations.date)).days
        print(f"tests/durations.json is {days} days old ({durations.date}; {durations.machine})")
    return 0


def is_changed(path: str) -> int:
    """Succeed if one of `INPUTS` has changed since the durations were measured."""
    return int(path not in Durations.read().changed_inputs())
