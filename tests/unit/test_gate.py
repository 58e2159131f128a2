"""The gate's own logic: what it selects, what it calls changed, and when it forgives a failure."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from gate import combinations, durations, plugin, results
from gate.durations import Durations, digests_in, source_digest
from gate.packages import BY_FOLDER, packages_of
from gate.selection import QUICK_SECONDS, Candidate, choose, quick_limit

TESTS = [
    Candidate("a.py::quick[1]", 0.01, is_quick=True),
    Candidate("a.py::quick[2]", 1.0),
    *(Candidate(f"a.py::table[{row}]", seconds) for row, seconds in enumerate([1.0, 1.0, 9.0])),
    *(Candidate(f"b.py::twin[{row}]", 2.0, is_real=True) for row in range(3)),
    Candidate("b.py::edited", 3.0, is_real=True, is_changed=True),
    Candidate("c.py::slurm", 4.0, is_real=True),
]
SEEDS = [str(seed) for seed in range(40)]


def test_without_a_slice_only_the_required_tests_are_chosen():
    found = {tuple(sorted(choose(TESTS, ["b.py::twin[2]", "c.py"], seed, 0).items())) for seed in SEEDS}
    required = [("b.py::edited", "new or changed"), ("b.py::twin[2]", "always"), ("c.py::slurm", "always")]
    assert found == {((f"a.py::table[{row}]", "one row per function"), *required) for row in (0, 1)}


def test_the_other_tests_take_turns_within_their_share():
    seconds = {test.id: test.seconds for test in TESTS if not test.is_quick}
    choices = [choose(TESTS, [], seed, 0.5) for seed in SEEDS]
    assert max(sum(map(seconds.get, chosen)) for chosen in choices) == 4 + 10  # required, and half of 21
    assert set().union(*choices) == seconds.keys()
    assert choose(TESTS[::-1], [], SEEDS[0], 0.5) == choices[0]


def test_long_functions_take_turns_within_the_budget():
    tests = [Candidate("a.py::cheap", 1.0), *(Candidate(f"a.py::long{i}", 4.0) for i in range(3))]
    choices = [choose(tests, [], seed, budget=10.0) for seed in SEEDS]
    assert {(len(chosen), "a.py::cheap" in chosen) for chosen in choices} == {(3, True)}
    assert set().union(*choices) == {test.id for test in tests}
    assert choose(tests, [], "0", budget=1.0) == {"a.py::cheap": "one row per function"}


def functions(name, number, seconds, **kinds):
    return [Candidate(f"a.py::{name}{i}", seconds, **kinds) for i in range(number)]


def seconds_by_reason(tests, seed, budget, always=()):
    chosen = choose(tests, always, seed, budget=budget)
    seconds = Counter()
    for test in tests:
        if test.id in chosen:
            seconds[chosen[test.id]] += test.seconds
    return seconds


def test_only_listed_tests_exceed_the_budget():
    tests = [*functions("edited", 500, 1.0, is_changed=True, is_of_changed_package=True), *functions("named", 1, 9.0)]
    assert seconds_by_reason(tests, "0", 100.0, ["a.py::named0"]) == {"always": 9, "new or changed": 91}
    assert seconds_by_reason(tests, "0", 5.0, ["a.py::named0"]) == {"always": 9}


def test_each_changed_function_and_the_cheap_ones_come_before_further_changed_rows():
    table = [Candidate(f"a.py::table[{row}]", 2.0, is_changed=True) for row in range(50)]
    tests = [*table, *functions("edited", 1, 4.0, is_changed=True), *functions("cheap", 4, 1.0)]
    for seed in SEEDS:
        assert "a.py::edited0" in choose(tests, [], seed, budget=20.0)
        assert seconds_by_reason(tests, seed, 20.0) == {"new or changed": 16, "one row per function": 4}


def test_a_changed_package_gets_most_of_the_budget_and_leaves_some_to_the_others():
    table = [Candidate(f"a.py::table[{row}]", 2.0, is_of_changed_package=True) for row in range(50)]
    twin = functions("twin", 1, 4.0, is_real=True, is_of_changed_package=True)
    tests = [*table, *twin, *functions("other", 50, 2.0)]
    for seed in SEEDS:
        assert choose(tests, [], seed, budget=40.0)["a.py::twin0"] == "of a changed package"
        assert seconds_by_reason(tests, seed, 40.0) == {"of a changed package": 30, "one row per function": 10}


def test_real_tests_get_at_most_half_of_the_budget():
    tests = [*functions("twin", 50, 2.0, is_real=True, is_changed=True), *functions("other", 50, 2.0)]
    assert seconds_by_reason(tests, "0", 40.0) == {"new or changed": 20, "one row per function": 20}


def test_quick_tests_beyond_their_own_budget_shorten_the_slow_ones():
    tests = [*functions("new", int(QUICK_SECONDS) + 30, 1.0, is_quick=True), *functions("other", 50, 2.0)]
    assert seconds_by_reason(tests, "0", 40.0) == {"one row per function": 10}


def test_a_file_is_about_the_packages_of_its_folder_and_of_its_imports():
    source = "import psgdsim.data\ndef test():\n    from psgdsim.codecs.base import Codec  # psgdsim.real"
    assert packages_of("tests/unit/core/test_a.py", source) == {"core", "data", "codecs"}
    assert "sim" in packages_of("tests/integration/simulator/test_a.py", "")


def test_the_table_of_folders_names_folders_and_packages_that_exist():
    folders = {file.parent.name for file in durations.ROOT.glob("tests/**/test_*.py")}
    assert BY_FOLDER.keys() <= folders
    assert {f"psgdsim/{name}" for names in BY_FOLDER.values() for name in names} <= durations.package_digests().keys()


def test_a_package_changes_with_any_of_its_modules(tmp_path, monkeypatch):
    def write(path, text=""):
        (tmp_path / "psgdsim" / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "psgdsim" / path).write_text(text)

    monkeypatch.setattr(durations, "ROOT", tmp_path)
    for path in ("sim/__init__.py", "sim/ranks/node.py", "real/__init__.py"):
        write(path)
    record = Durations.measured({}, [], "", "")
    assert record.changed_packages() == set()
    write("sim/ranks/node.py", "edited = True")
    write("new/__init__.py")
    assert record.changed_packages() == {"sim", "new"}
    assert Durations(inputs={"README.md": "0"}).changed_packages() == set()


def test_a_test_that_has_moved_keeps_its_record():
    name = "test_a_listed_name_must_match_a_test"
    here = f"tests/unit/test_gate.py::{name}"
    moved = Durations(tests={f"a.py::{name}": ("other", {"": 1.0}), f"b.py::{name}": (source_digest(here), {"": 7.0})})
    assert moved.seconds(here) == 7.0
    assert not moved.is_changed(here)
    edited = Durations(tests={f"a.py::{name}": ("other", {"": 1.0})})
    assert edited.seconds(here) == 1.0
    assert edited.is_changed(here)
    assert Durations(tests={here: ("other", {"": 1.0})}).seconds(f"namesake.py::{name}") is None


def test_too_many_new_tests_are_slow(monkeypatch, request):
    monkeypatch.setattr(plugin, "MAX_NEW_QUICK", 2)
    items = [pytest.Function.from_parent(request.node.parent, name=name, callobj=lambda: None) for name in "cab"]
    plugin._mark_slow(items, Durations())
    assert [item.name for item in items if item.get_closest_marker("slow")] == ["c"]


def test_the_summary_counts_the_changed_tests_that_did_not_fit(tmp_path, capsys):
    tests = {"a.py::a": {"seconds": 2, "reason": "always", "num_left_out": 12}}
    (tmp_path / "slow.json").write_text(json.dumps({"tests": tests}))
    results.summary(tmp_path)
    assert "NOT RUN: 12 new or changed tests" in capsys.readouterr().out


def test_each_tree_gets_its_own_combinations():
    drawn = [seed for tree in SEEDS for seed in combinations.seeds(None, tree)]
    assert len(set(drawn)) == len(SEEDS) * combinations.NUM_DRAWN
    assert combinations.seeds(None, SEEDS[0]) == drawn[: combinations.NUM_DRAWN]
    assert combinations.seeds(None, None) == [0, 1, 2, 3, 4, 5]
    assert combinations.seeds("7..9", "0") == [7, 8]


def test_the_id_of_a_combination_repeats_it():
    """The second try of a failed test has only its id; with another scenario it would pass as flaky."""
    arguments = ["tests", "a.py::test_laws[4000000000]", "a.py::test_other[1]", "a.py::test_laws"]
    assert combinations.named_seeds(arguments, "test_laws") == [4000000000]


CHOOSING = """
from gate.selection import Candidate, choose
tests = [Candidate(f"a.py::cheap{i}", i / 100) for i in range(1, 100)]  # 49.5 s, up to rounding
print(choose([*tests, Candidate("a.py::last", 1.5)], [], "0", budget=51.0))
"""


def test_every_process_chooses_alike():
    """Each worker of pytest-xdist chooses for itself, and has its own order of sets."""

    def choice(hash_seed):
        variables = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(Path(results.__file__).parents[1])}
        return subprocess.check_output([sys.executable, "-c", CHOOSING], env=variables, text=True, timeout=60)

    (only,) = set(map(choice, "1234"))
    assert only.count("a.py::cheap") == 99  # rounding decides whether the last one fits


def test_a_listed_name_must_match_a_test():
    with pytest.raises(LookupError, match=r"no test is called b\.py::twi$"):
        choose(TESTS, ["b.py::twi"], "0", 0)


def test_quick_tests_are_the_shortest_that_fit():
    assert quick_limit([4.0, 1.0, 2.0, 1.0], budget=4.0) == 4.0
    assert quick_limit([4.0, 1.0, 2.0, 1.0], budget=3.0) == 2.0


MODULE = """
ROWS = [1]
OTHER = 2
def helper(): return 3
@pytest.fixture
def made(): return helper()
@pytest.mark.parametrize("row", ROWS)
def test_a(row, made): assert row
def test_b(): assert OTHER
"""


@pytest.mark.parametrize(
    ("old", "new", "changed"),
    [
        ("[1]", "[0]", "a"),
        ("return 3", "return 4", "a"),
        ('"row"', "'row'", "a"),
        ("= 2", "= 5", "b"),
        ("\n", "\n\n", "a"),
    ],
)
def test_a_test_changes_with_what_it_uses_in_its_file(old, new, changed):
    before, after = digests_in(MODULE), digests_in(MODULE.replace(old, new))
    assert [name for name in "ab" if before[f"test_{name}"] != after[f"test_{name}"]] == [changed]


def test_a_record_knows_new_rows_and_faulty_tests(tmp_path):
    one, other = (f"tests/unit/test_gate.py::{name}" for name in ("test_a_listed_name_must_match_a_test", "report"))
    Durations.measured({f"{one}[a]": 1.04, f"{one}[b]": 3.0, other: 0.5}, [other], "", "").write(tmp_path / "file")
    found = Durations.read(tmp_path / "file")
    assert found.tests[one] == [source_digest(one), {"a": 1.0, "b": 3.0}]
    assert [found.is_changed(test) for test in (f"{one}[a]", f"{one}[c]", other)] == [False, True, True]
    assert [found.seconds(test) for test in (f"{one}[c]", other, "new.py::test")] == [2.0, 0.5, None]
    assert found.changed_inputs() == set()


def test_a_new_test_from_a_faster_machine_is_added_in_the_seconds_of_the_record():
    old, new = (f"tests/unit/test_gate.py::{name}" for name in ("test_a_listed_name_must_match_a_test", "report"))
    record = Durations.measured({old: 6.0}, [], "", "slow").extended({old: 2.0, new: 0.5})
    assert (record.seconds(old), record.seconds(new), record.machine) == (6.0, 1.5, "slow")
    assert not record.is_changed(new)


@pytest.mark.parametrize(("seconds", "expected"), [(2.0, (1.5, "first")), (12.0, (0.5, "second"))])
def test_a_new_record_has_the_seconds_of_the_slower_machine(seconds, expected):
    old, new = (f"tests/unit/test_gate.py::{name}" for name in ("test_a_listed_name_must_match_a_test", "report"))
    record = Durations.measured({old: 6.0}, [], "", "first").renewed({old: seconds, new: 0.5}, [], "", "second")
    assert (record.seconds(new), record.machine) == expected


@pytest.mark.parametrize(("table", "is_changed"), [("tool.importlinter", False), ("project", True)])
def test_a_linter_setting_does_not_change_the_requirements(table, is_changed, tmp_path, monkeypatch):
    monkeypatch.setattr(durations, "ROOT", tmp_path)
    text = "[project]\n[tool.importlinter]\n"
    (tmp_path / "pyproject.toml").write_text(text)
    recorded = Durations(inputs=durations.input_digests())
    (tmp_path / "pyproject.toml").write_text(text.replace(f"[{table}]", f"[{table}]\nkey = 1"))
    assert bool(recorded.changed_inputs()) == is_changed


def report(file, tests, exit_code=1):
    tests = {name: {"outcome": outcome, "text": f"{name} broke", "seconds": 0} for name, outcome in tests.items()}
    file.write_text(json.dumps({"python": sys.executable, "exit_code": exit_code, "tests": tests}))


def failed(*names):
    return {f"a.py::{name}": "failed" for name in names}


@pytest.fixture
def outcomes(tmp_path, monkeypatch):
    """The outcomes of the second tries, other than passed."""
    found = {}

    def run(command, check):
        report(tmp_path / "again", {command[-1]: found.get(command[-1], "passed")})

    monkeypatch.setattr(subprocess, "run", run)
    return found


def test_three_flaky_tests_pass_the_gate_and_a_fourth_does_not(outcomes, tmp_path, capsys):
    for stage, names in {"test": "ab", "lowest": "c", "newest": "d"}.items():
        report(tmp_path / f"{stage}.json", failed(*names))
    assert [results.retry(tmp_path, stage) for stage in ("test", "lowest", "newest")] == [0, 0, 1]
    results.summary(tmp_path)
    said = capsys.readouterr().out
    assert said.count("FLAKY") == 3
    assert "FLAKY in stage lowest: a.py::c\nIt passed alone. Find the cause; its first failure:\na.py::c broke" in said


@pytest.mark.parametrize(
    ("tests", "exit_code", "second"),
    [
        (failed("a"), 1, "failed"),
        (failed("a"), 1, "skipped"),
        (failed("a"), 2, "passed"),
        ({"a.py": "failed"}, 1, "passed"),
        ({}, 1, "passed"),
    ],
    ids=["fails again", "skips", "interrupted", "not collected", "no test failed"],
)
def test_gate_fails_for_failures_that_are_not_flaky_tests(tests, exit_code, second, outcomes, tmp_path):
    outcomes["a.py::a"] = second
    report(tmp_path / "test.json", tests, exit_code)
    assert results.retry(tmp_path, "test") == 1


@pytest.mark.parametrize(("seconds", "is_printed", "exit_code"), [(4, False, 0), (6, True, 0), (16, True, 1)])
def test_a_new_long_test_needs_a_reason(seconds, is_printed, exit_code, tmp_path, monkeypatch, capsys):
    (tmp_path / "list").write_text("a.py::listed* | a reason\n")
    monkeypatch.setattr(results, "LONG", tmp_path / "list")
    tests = {"tests/a.py::listed_one[1]": {"seconds": 99}, "tests/a.py::new": {"seconds": seconds}}
    (tmp_path / "slow.json").write_text(json.dumps({"tests": tests}))
    assert results.long(tmp_path) == exit_code
    said = capsys.readouterr().out
    assert ("a.py::new" in said, "listed_one" in said) == (is_printed, False)
