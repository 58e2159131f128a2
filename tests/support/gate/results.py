"""The gate's verdicts on a folder of reports and measurements; each public function returns an exit code."""

from __future__ import annotations

import datetime
import fnmatch
import json
import subprocess
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from gate.coverage import extend_coverage, renew_coverage
from gate.durations import ROOT, Durations, split
from gate.measurements import read_run
from gate.plugin import lines_of
from gate.selection import LONG_SECONDS

MAIN_STAGES = ("test", "slow")
MAX_FLAKY = 3
_COMMIT = "commit tests/durations.json and tests/coverage/"
SKIPS = ROOT / ".ci" / "skips.txt"
LONG = ROOT / "tests" / "long_tests.txt"
MARGIN = 3
"""How many times slower than `LONG_SECONDS` a test must be to fail the gate: a slow or busy machine is no fault."""

MIN_SHARE = 0.5
"""The share of the recorded tests that a run must have to renew the record, which declares all code as tested."""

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
        if stage in MAIN_STAGES:
            command.insert(-1, f"--gate-record={folder}")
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


def _unlisted(durations: Mapping[str, float]) -> dict[str, float]:
    """Return the durations of the new or changed tests that are long without a listed reason."""
    record, listed = Durations.read(), [line.partition(" | ")[0] for line in lines_of(LONG)]
    return {
        name: seconds
        for name, seconds in durations.items()
        if seconds > LONG_SECONDS
        and record.is_changed(name)
        and not any(fnmatch.fnmatchcase(split(name)[0], f"tests/{pattern}") for pattern in listed)
    }


def long(folder: str) -> int:
    """Print the new or changed tests that are long without a listed reason; fail if one is so beyond doubt."""
    unlisted = _unlisted({name: test["seconds"] for name, test in _main_tests(folder).items()})
    for name, seconds in unlisted.items():
        print(f"{seconds:5.1f} s  {name}")
    advice = f": shrink them, or give the reason in tests/{LONG.name}" if unlisted else ""
    print(f"{len(unlisted)} new or changed tests take more than {LONG_SECONDS:g} s and are not listed{advice}")
    return int(any(seconds > MARGIN * LONG_SECONDS for seconds in unlisted.values()))


def renew(folder: str) -> int:
    """Renew the record from a run of all tests, or most. Those that failed the gate will run in the next one too."""
    run, durations = read_run(Path(folder)), Durations.read()
    num_recorded = len(durations.all_seconds())
    if len(run.tests) <= MIN_SHARE * num_recorded:
        print(f"the record is left as it is, because only {len(run.tests)} of its {num_recorded} tests have run")
        return 1
    unlisted = _unlisted({name: test.seconds for name, test in run.tests.items()})
    too_long = [name for name, seconds in unlisted.items() if seconds > MARGIN * LONG_SECONDS]
    durations.renewed(run, too_long).write()
    renew_coverage(run)
    num_missing = len(run.collected - run.tests.keys())
    print(f"the record has {len(run.tests)} renewed tests, and {num_missing} that have not run; {_COMMIT}")
    return 0


def extend(folder: str) -> int:
    """Enter the new and changed tests that have passed, and what the record lacks about the code that they execute."""
    run, durations = read_run(Path(folder)), Durations.read()
    entered = durations.unrecorded(run)
    extend_coverage(run, entered)
    durations.extended(run).write()
    print(f"the record has {len(entered)} more new or changed tests; {_COMMIT}")
    return 0


def accept(folder: str) -> int:
    """Enter the changes that have passed a whole gate, so that the gate of the next change does not repeat them."""
    run, durations = read_run(Path(folder)), Durations.read()
    accepted = durations.accepted(run)
    if accepted != durations:
        extend_coverage(run, durations.unrecorded(run))
        accepted.write()
        print(f"the record has this tree's changes; {_COMMIT}")
    return 0


def summary(folder: str) -> int:
    """Print the flaky tests, how many slow tests ran for each reason, and the age of the record."""
    for file in sorted(Path(folder).glob("flaky/*")):
        print(file.read_text(encoding="utf-8"))
    report = _read(Path(folder, "slow.json"))
    started = [test for test in report["tests"].values() if test["outcome"] != "postponed"]
    for reason, number in report.get("num_by_reason", {}).items():
        seconds = [test["seconds"] for test in started if test["reason"] == reason]
        print(f"slow tests, {reason}: {len(seconds)} of {number} in {sum(seconds):.0f} s")
    if (durations := Durations.read()).date:
        days = (datetime.date.today() - datetime.date.fromisoformat(durations.date)).days
        print(f"the record was renewed {days} days ago ({durations.date}; {durations.machine})")
    return 0


def is_changed(path: str) -> int:
    """Succeed if one of `INPUTS` counts as changed."""
    return int(path not in Durations.read().changed_inputs())
