"""Plants one-line bugs, one at a time, in a copy of the tree, and tells whether the gate's tests catch each.

    PYTHONPATH=tests/support python -m gate.plant 0..10

The bug is the only change. The tests that execute it run first, in the gate's order, and then the other quick tests.
The gate's other stages and reasons are left out, so the gate itself catches at least as much.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from gate.bugs import Bug, draw_bug
from gate.combinations import seeds
from gate.coverage import read_coverage
from gate.durations import ROOT, Durations
from gate.impact import Impact
from gate.schedule import SLOWDOWN
from gate.selection import START_SECONDS, in_fair_shares, is_named, quick_limit
from gate.sources import read_definitions

FIRST_BATCH_SECONDS = 10.0
"""The recorded time of the first call of pytest; each further one gets three times as much."""

COVERING_SECONDS = 600.0
"""The time after which no further batch starts [s]. One worker needs that for what the gate's do in a few minutes."""

MIN_TIMEOUT = 60.0
"""What a test gets beyond its recorded time [s]. Many bugs make a run hang, and the usual limit is five minutes."""

_NEVER_QUICK = ("tests/external/", "tests/real/")


class Copy:
    """A copy of the files that git knows or does not ignore, in which tests run."""

    def __init__(self, folder: Path, seconds: Mapping[str, float]) -> None:
        self._seconds = seconds
        self._root, self._list, self._report = folder / "tree", folder / "tests.txt", folder / "report.json"
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        for file in subprocess.check_output(command, cwd=ROOT, text=True).split("\0"):
            if (ROOT / file).is_file():
                (self._root / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(ROOT / file, self._root / file)

    def catcher(self, bug: Bug, tests: Sequence[str]) -> str | None:
        """Return the first of some tests that fails with a bug, also alone, and passes without it."""
        while failed := self._first_failure(tests, bug):
            # A failure outside any test, such as at import, is a failure of all tests of that file or call.
            suspects = [test for test in tests if is_named(test, failed)] or tests
            if self._first_failure(suspects[:1], bug) and not self._first_failure(suspects[:1]):
                return failed
            print(f"    flaky, or fails without the bug too: {failed}", flush=True)
            tests = [test for test in tests if test not in suspects]
        return None

    def _first_failure(self, tests: Sequence[str], bug: Bug | None = None) -> str | None:
        files = sorted({file for test in tests if (self._root / (file := test.partition("::")[0])).exists()})
        if not files:
            return None
        self._list.write_text("\n".join(tests), encoding="utf-8")
        self._report.unlink(missing_ok=True)
        options = ["-x", "-p", "no:cacheprovider", f"--gate-only={self._list}", f"--gate-report={self._report}"]
        timeout = MIN_TIMEOUT + SLOWDOWN * max(self._seconds[test] for test in tests)
        command = [sys.executable, "-m", "pytest", f"--timeout={timeout}", *options, *files]
        # The copy comes before the installed package, also in the processes that tests start.
        variables = os.environ | {"PYTHONPATH": str(self._root), "PYTHONDONTWRITEBYTECODE": ""}
        with self._planted(bug) if bug else contextlib.nullcontext():
            subprocess.run(command, cwd=self._root, env=variables, input=b"", capture_output=True, check=False)
        if not self._report.exists():
            return "tests/conftest.py"
        outcomes = json.loads(self._report.read_bytes())["tests"]
        return next((test for test, each in outcomes.items() if each["outcome"] == "failed"), None)

    @contextlib.contextmanager
    def _planted(self, bug: Bug) -> Iterator[None]:
        file = self._root / bug.definition.file
        source = file.read_text(encoding="utf-8")
        file.write_text(bug.planted_in(source), encoding="utf-8")
        try:
            yield
        finally:
            file.write_text(source, encoding="utf-8")


def batches(tests: Sequence[str], seconds: Mapping[str, float]) -> Iterator[list[str]]:
    """Split tests into growing batches, because pytest collects all files of a batch before it runs the first test."""
    batch, total, limit = [], 0.0, FIRST_BATCH_SECONDS
    for test in tests:
        batch.append(test)
        total += seconds[test] + START_SECONDS
        if total >= limit:
            yield batch
            batch, total, limit = [], 0.0, min(3 * limit, COVERING_SECONDS / 2)
    if batch:
        yield batch


def hunt(copy: Copy, bug: Bug, covering: Sequence[str], seconds: Mapping[str, float]) -> str | None:
    """Return the test that catches a bug, if there is one among the covering and the quick tests."""
    deadline = time.monotonic() + COVERING_SECONDS
    done: set[str] = set()
    for batch in batches(covering, seconds):
        if time.monotonic() > deadline:
            break
        if catcher := copy.catcher(bug, batch):
            return catcher
        done.update(batch)
    print(f"    passed {len(done)} of {len(covering)} covering tests", flush=True)
    limit = quick_limit(seconds.values())
    quick = [test for test, each in seconds.items() if each < limit and not test.startswith(_NEVER_QUICK)]
    return copy.catcher(bug, [test for test in quick if test not in done])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seeds", metavar="[FIRST..]END", help="one bug is drawn from each seed")
    chosen = seeds(parser.parse_args().seeds, None)
    definitions, seconds = read_definitions(ROOT), Durations.read().all_seconds()
    impact = Impact(definitions, read_coverage(), seconds)
    num_caught = 0
    with tempfile.TemporaryDirectory() as folder:
        copy = Copy(Path(folder).resolve(), seconds)
        for seed in chosen:
            bug, start = draw_bug(ROOT, definitions, seed), time.monotonic()
            print(f"{seed}: {bug.definition.id}, line {bug.line}")
            print(f"    - {bug.before.strip()}\n    + {bug.after.strip()}", flush=True)
            covering = list(in_fair_shares(impact.covering([bug.definition]), seconds))
            catcher = hunt(copy, bug, covering, seconds)
            num_caught += catcher is not None
            verdict = "MISSED" if catcher is None else f"caught by {catcher}"
            print(f"    {verdict} ({time.monotonic() - start:.0f} s)", flush=True)
    print(f"{num_caught} of {len(chosen)} bugs were caught")


if __name__ == "__main__":
    main()
