"""The gate's own logic: what it selects, what it calls changed, and when it forgives a failure."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from draws.combinations import MANY_WORKERS, draw
from gate import combinations, durations, plugin, results, schedule
from gate.durations import Durations, digests_in, source_digest
from gate.measurements import Measurement, Run, Tree
from gate.selection import BREADTH, CHANGED, COVERING, NEAR, REQUIRED, Candidate, choose, in_fair_shares, quick_limit
from gate.sources import definitions_in

TESTS = [
    Candidate("a.py::quick[1]", 0.01, is_quick=True, is_changed=True),
    Candidate("a.py::quick[2]", 1.0),
    *(Candidate(f"a.py::table[{row}]", seconds) for row, seconds in enumerate([1.0, 1.0, 9.0])),
    *(Candidate(f"b.py::twin[{row}]", 2.0) for row in range(3)),
    Candidate("b.py::edited", 3.0, is_changed=True),
    Candidate("c.py::slurm", 4.0),
    Candidate("d.py::laws[123]", 4.0, is_changed=True, is_drawn=True),
]
SEEDS = [str(seed) for seed in range(40)]


def test_the_required_tests_come_first_then_those_of_the_change_then_all_others():
    covering = [{"a.py::table[2]": 1.0, "a.py::quick[1]": 1.0, "gone.py::test": 1.0, "b.py::edited": 1.0}]
    order = list(choose(TESTS, ["c.py", "b.py"], "0", covering, near=["b.py::twin[1]", "a.py::table[2]"]).items())
    assert order[:5] == [
        ("b.py::edited", CHANGED),
        ("d.py::laws[123]", "drawn"),
        ("c.py::slurm", "always"),
        ("a.py::table[2]", COVERING),
        ("b.py::twin[1]", NEAR),
    ]
    assert [reason for _, reason in order[5:]] == [BREADTH] * 5


def test_every_changed_row_is_required_however_long_they_take():
    tests = [Candidate(f"a.py::table[{row}]", 100.0, is_changed=True) for row in range(500)]
    reasons = choose(tests, [], "0")
    assert len(reasons) == 500
    assert set(reasons.values()) <= set(REQUIRED)
    assert set(schedule.rounds(reasons, dict.fromkeys(reasons, 100.0)).values()) == {0}


def test_a_listed_function_gives_each_of_its_short_rows_a_turn():
    found = {test for seed in SEEDS for test, why in choose(TESTS, ["a.py::table"], seed).items() if why == "always"}
    assert found == {"a.py::table[0]", "a.py::table[1]"}


def test_breadth_prefers_cheap_tests_and_gives_long_ones_a_turn():
    tests = [Candidate("a.py::cheap", 1.0), Candidate("b.py::long", 10.0)]
    firsts = [next(iter(choose(tests, [], seed))) for seed in SEEDS]
    assert 0 < firsts.count("b.py::long") < len(SEEDS) / 3
    assert list(choose(TESTS[::-1], [], "0")) == list(choose(TESTS, [], "0"))


def test_changed_functions_get_equal_time():
    seconds = {f"cheap{i}.py::test": 0.8 for i in range(50)} | {f"long{i}.py::test": 9.8 for i in range(50)}
    covering = [{test: 1.0 for test in seconds if test.startswith(kind)} for kind in ("cheap", "long")]
    first = list(in_fair_shares(covering, seconds))[:22]
    assert sum(test.startswith("long") for test in first) == 2


@pytest.mark.parametrize(
    ("tests", "expected"),
    [
        ({"a::x": (5.0, 1.0), "b::x": (1.0, 1.0)}, ["b::x", "a::x"]),
        ({"a::x": (1.0, 1.0), "b::x": (2.0, 3.0)}, ["b::x", "a::x"]),
        ({"a::x[1]": (1.0, 1.0), "a::x[2]": (1.0, 1.0), "a::y": (1.1, 1.0)}, ["a::x[1]", "a::y", "a::x[2]"]),
        ({"a::x": (1.0, 1.0), "a::y": (1.0, 1.0), "b::x": (1.1, 1.0)}, ["a::x", "b::x", "a::y"]),
    ],
    ids=["cheap", "specific", "another function", "another file"],
)
def test_which_tests_of_a_function_come_first(tests, expected):
    seconds = {test: each for test, (each, _) in tests.items()}
    assert list(in_fair_shares([{test: affinity for test, (_, affinity) in tests.items()}], seconds)) == expected


def test_optional_tests_form_rounds_in_their_order():
    reasons = {"a": "always", "b": COVERING, "c": COVERING, "d": COVERING, "e": BREADTH}
    seconds = dict.fromkeys(reasons, 0.6 * schedule.ROUND_SECONDS)
    assert schedule.rounds(reasons, seconds) == {"a": 0, "b": 1, "c": 1, "d": 2, "e": 3}


def test_the_real_runs_lead_their_round_however_long_the_other_groups_are():
    real, drawn, short, later = (0, "real", 500.0), (0, "drawn", 760.0), (0, "short", 1.0), (1, "real", 900.0)
    ordered = sorted([later, short, drawn, real], key=lambda group: schedule.place(*group))
    assert ordered == [real, drawn, short, later]


@pytest.mark.parametrize(
    ("groups", "takes_real", "is_spare", "expected"),
    [
        (["real", "unit.a"], True, False, "real"),
        (["real", "unit.a"], False, True, "unit.a"),
        (["1.real", "1.unit.a"], False, False, "1.unit.a"),
        (["1.real", "1.unit.a"], False, True, None),
    ],
)
def test_one_worker_takes_real_runs_and_a_spare_one_only_required_tests(groups, takes_real, is_spare, expected):
    assert schedule.next_group(groups, takes_real=takes_real, is_spare=is_spare) == expected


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


def test_the_summary_counts_the_tests_that_had_no_time(tmp_path, capsys):
    tests = {name: {"seconds": 2, "reason": COVERING, "outcome": name} for name in ("passed", "postponed")}
    (tmp_path / "slow.json").write_text(json.dumps({"tests": tests, "num_by_reason": {COVERING: 5}}))
    results.summary(tmp_path)
    assert "slow tests, executes changed code: 1 of 5 in 2 s" in capsys.readouterr().out


def test_each_tree_gets_its_own_combinations():
    drawn = [seed for tree in SEEDS for seed in combinations.seeds(None, tree)]
    assert len(set(drawn)) == len(SEEDS) * combinations.NUM_DRAWN
    assert combinations.seeds(None, SEEDS[0]) == drawn[: combinations.NUM_DRAWN]
    assert combinations.seeds(None, None) == [0, 1, 2, 3, 4, 5]
    assert combinations.seeds("7..9", "0") == [7, 8]


def test_no_gate_draws_many_workers():
    def world_sizes(seeds):
        return {draw(seed, fits=lambda _: True)["world_size"] for seed in seeds}

    in_gates = [seed for tree in SEEDS for seed in combinations.seeds(None, tree)]
    assert world_sizes(combinations.seeds("80", None)) - world_sizes(in_gates) == {MANY_WORKERS}


def test_the_id_of_a_combination_repeats_it():
    """The second try of a failed test has only its id; with another scenario it would pass as flaky."""
    arguments = ["tests", "a.py::test_laws[4000000000]", "a.py::test_other[1]", "a.py::test_laws"]
    assert combinations.named_seeds(arguments, "test_laws") == [4000000000]


CHOOSING = """
from gate.selection import Candidate, choose
tests = [Candidate(f"{i % 7}.py::equal{i}", 1.0) for i in range(99)]
ids = [test.id for test in tests]
print(choose(tests, [], "0", [dict.fromkeys(set(ids[:30]), 1.0), dict.fromkeys(set(ids[20:40]), 1.0)], set(ids[:60])))
"""


def test_every_process_chooses_alike():
    """Each worker of pytest-xdist chooses for itself, and has its own order of sets."""

    def choice(hash_seed):
        variables = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(Path(results.__file__).parents[1])}
        return subprocess.check_output([sys.executable, "-c", CHOOSING], env=variables, text=True, timeout=60)

    (only,) = set(map(choice, "1234"))
    assert only.count("::equal") == 99


def test_a_listed_name_must_match_a_test():
    with pytest.raises(LookupError, match=r"no test is called b\.py::twi$"):
        choose(TESTS, ["b.py::twi"], "0")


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


OLD, NEW = (f"tests/unit/test_gate.py::{name}" for name in ("test_a_listed_name_must_match_a_test", "report"))


def run_of(seconds, machine="", source="def f(): return 1", collected=(), **outcomes):
    """Return a run of the present tree; `failed=` and `skipped=` name a test with that outcome."""
    by_test = {test: outcome for outcome, test in outcomes.items()}
    tests = {
        test: Measurement(source_digest(durations.split(test)[0]), by_test.get(test, "passed"), each)
        for test, each in seconds.items()
    }
    tree = Tree("", machine, {}, tuple(definitions_in("a.py", source)))
    return Run(tree, tests, frozenset([*tests, *collected]))


def in_the_next_change(record):
    return replace(record, latest_code="of an earlier tree")


def test_a_record_knows_new_rows_and_faulty_tests(tmp_path):
    Durations().renewed(run_of({f"{OLD}[a]": 1.04, f"{OLD}[b]": 3.0, NEW: 0.5}, failed=NEW)).write(tmp_path / "file")
    found = Durations.read(tmp_path / "file")
    assert found.tests[OLD] == [source_digest(OLD), {"a": 1.0, "b": 3.0}]
    assert [found.is_changed(test) for test in (f"{OLD}[a]", f"{OLD}[c]", NEW)] == [False, True, True]
    assert [found.seconds(test) for test in (f"{OLD}[c]", NEW, "new.py::test")] == [2.0, 0.5, None]


def test_a_new_test_from_a_faster_machine_is_added_in_the_seconds_of_the_record():
    record = Durations().renewed(run_of({OLD: 6.0}, "slow")).extended(run_of({OLD: 2.0, NEW: 0.5}, "fast"))
    assert (record.seconds(OLD), record.seconds(NEW), record.machine) == (6.0, 1.5, "slow")


@pytest.mark.parametrize(("seconds", "expected"), [(2.0, (1.5, "first")), (12.0, (0.5, "second"))])
def test_a_new_record_has_the_seconds_of_the_slower_machine(seconds, expected):
    record = Durations().renewed(run_of({OLD: 6.0}, "first")).renewed(run_of({OLD: seconds, NEW: 0.5}, "second"))
    assert (record.seconds(NEW), record.machine) == expected


def test_an_interrupted_run_keeps_the_tests_that_it_has_not_reached():
    rows = [f"{OLD}[{row}]" for row in ("run", "not reached", "gone")]
    record = Durations().renewed(run_of(dict.fromkeys([*rows, NEW, "deleted.py::test"], 1.0)))
    renewed = record.renewed(run_of({rows[0]: 2.0}, collected=rows[:2]))
    assert renewed.all_seconds() == {rows[0]: 2.0, rows[1]: 1.0, NEW: 1.0}


def test_what_a_gate_has_accepted_counts_as_changed_until_the_code_changes_again():
    run = run_of({OLD: 1.0, NEW: 1.0}, source="def f(): return 2\ndef g(): return 1")
    before = Durations().renewed(run_of({OLD: 1.0}, source="def f(): return 1\ndef g(): return 1"))
    after = before.accepted(run)

    def changes(record):
        definitions = [each.name for each in record.changed_definitions(run.tree.definitions)]
        return [*definitions, *filter(record.is_changed, [OLD, NEW])]

    assert changes(before) == changes(after) == ["f", NEW]
    assert after.accepted(run) == after
    assert changes(in_the_next_change(after)) == []


def test_extending_the_record_takes_nothing_out_of_this_gate():
    run = run_of({NEW: 1.0}, source="def f(): return 2")
    record = Durations().renewed(run_of({OLD: 1.0})).extended(run)
    assert record.is_changed(NEW)
    assert in_the_next_change(record).changed_definitions(run.tree.definitions) == list(run.tree.definitions)


@pytest.mark.parametrize(("outcome", "expected"), [("skipped", [False, True, True]), ("failed", [True, True, True])])
def test_only_rows_that_have_passed_are_entered(outcome, expected):
    rows = [f"{NEW}[{row}]" for row in ("passed", "other", "not run")]
    before = Durations(tests={NEW: ("edited since", {"passed": 1.0, "other": 1.0, "not run": 1.0})})
    record = in_the_next_change(before.extended(run_of(dict.fromkeys(rows[:2], 1.0), **{outcome: rows[1]})))
    assert [record.is_changed(row) for row in rows] == expected


def test_a_few_tests_do_not_renew_the_record(monkeypatch, capsys):
    monkeypatch.setattr(results, "read_run", lambda folder: run_of({OLD: 1.0}))
    monkeypatch.setattr(Durations, "read", lambda: Durations(tests={NEW: ("", dict.fromkeys("abc", 1.0))}))
    assert results.renew("folder") == 1
    assert "only 1 of its 3 tests have run" in capsys.readouterr().out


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
