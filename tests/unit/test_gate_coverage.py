"""The gate's coverage: what counts as a changed definition, how its tests are recorded and found, and planted bugs."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from gate import bugs, coverage, measurements
from gate.coverage import Coverage
from gate.durations import ROOT
from gate.impact import Impact
from gate.measurements import Measurement, Run, Tree
from gate.sources import definitions_in

MODULE = '''
"""A module."""
import math
LIMIT = 3
def clip(x, low=0):
    """Clip."""
    return max(low, min(x, LIMIT))  # why
class Box:
    size = 2
    def volume(self):
        return _cube(self.size)
def _cube(x):
    return x ** 3
def make():
    return Box()
print(1)
'''


@pytest.mark.parametrize(
    ("old", "new", "changed"),
    [
        ("# why", "# because", []),
        ("Clip.", "Limit a number.", []),
        ("import math", "import os\n\n", []),
        ("(x, LIMIT)", "(\n x,\n LIMIT,\n)", []),
        ("min(x", "max(x", ["clip"]),
        ("low=0", "low=1", ["clip"]),
        ("LIMIT = 3", "LIMIT = 3.0", ["LIMIT"]),
        ("size = 2", "size = 1", ["Box"]),
        ("self.size", "self.side", ["Box.volume"]),
        ("print(1)", "print(2)", ["<module>"]),
    ],
)
def test_a_definition_changes_only_with_its_code(old, new, changed):
    known = {each.digest for each in definitions_in("a.py", MODULE)}
    after = definitions_in("moved.py", MODULE.replace(old, new))
    assert [each.name for each in after if each.digest not in known] == changed


EXECUTED = {
    "t.py::clips": ["p/a.py::clip"],
    "t.py::measures": ["p/a.py::Box.volume"],
    "t.py::makes": ["p/a.py::make"],
}


def covering(name, file="p/a.py", tests=EXECUTED, executed=EXECUTED):
    definitions = definitions_in(file, MODULE)
    impact = Impact(definitions, Coverage.of(executed), tests)
    (affinities,) = impact.covering([each for each in definitions if each.name == name])
    return affinities


@pytest.mark.parametrize(
    ("name", "tests"),
    [
        ("Box.volume", {"measures"}),
        ("LIMIT", {"clips"}),
        ("_cube", {"measures"}),
        ("Box", {"measures", "makes"}),
        ("<module>", {"clips", "measures", "makes"}),
    ],
)
def test_a_definition_without_coverage_has_the_tests_of_its_users(name, tests):
    assert covering(name).keys() == {f"t.py::{test}" for test in tests}


def test_functions_and_tests_keep_their_coverage_when_they_move():
    assert covering("clip", file="p/b.py", tests=["u.py::clips", "t.py::makes"]).keys() == {"u.py::clips"}


def test_a_test_of_a_modules_rare_functions_is_more_about_it():
    executed = {f"t.py::passing{i}": ["p/a.py::clip"] for i in range(3)}
    affinities = covering("clip", executed=executed | {"t.py::thorough": ["p/a.py::clip", "p/a.py::make"]})
    assert affinities["t.py::thorough"] > 2 * affinities["t.py::passing0"]


def test_the_tests_of_callers_are_near():
    definitions = definitions_in("p/a.py", MODULE)
    impact = Impact(definitions, Coverage.of(EXECUTED), EXECUTED)
    assert impact.near([each for each in definitions if each.name == "_cube"]) == ["t.py::measures"]


HERE, THERE = (f"tests/unit/test_gate_coverage.py::{name}" for name in ("covering", "run_of"))


def run_of(executed):
    tests = {
        test: Measurement("", "passed", 1.0, tuple(f"a::{name}" for name in each)) for test, each in executed.items()
    }
    return Run(Tree(definitions=tuple(definitions_in("a", "f = 1\ng = 1\nh = 1"))), tests)


def test_later_runs_add_to_the_small_file_only(tmp_path):
    coverage.renew_coverage(run_of({HERE: "f", THERE: "g"}), tmp_path)
    before = (tmp_path / "all.xz").read_bytes()
    coverage.extend_coverage(run_of({HERE: "fgh", THERE: "f", "new": "g"}), {THERE}, tmp_path)
    expected = {HERE: ["a::f", "a::h"], THERE: ["a::f", "a::g"], "new": ["a::g"]}
    assert coverage.read_coverage(tmp_path).executed() == expected
    assert (tmp_path / "all.xz").read_bytes() == before


def test_renewing_keeps_the_coverage_of_existing_tests_that_have_not_run(tmp_path):
    coverage.renew_coverage(run_of({HERE: "f", "deleted.py::test": "f"}), tmp_path)
    coverage.extend_coverage(run_of({THERE: "gx"}), (), tmp_path)
    coverage.renew_coverage(run_of({HERE: "h"}), tmp_path)
    assert coverage.read_coverage(tmp_path).executed() == {HERE: ["a::h"], THERE: ["a::g"]}
    assert [file.name for file in tmp_path.iterdir()] == ["all.xz"]


def test_pieces_join_and_may_break_off(tmp_path):
    tree = Tree(definitions=tuple(definitions_in("a", "f = 1\ng = 1")))
    for outcomes in ({"x": "failed", "y": "passed"}, {"x": "passed"}):
        piece = measurements.new_piece(tmp_path, tree)
        for test, outcome in outcomes.items():
            measurements.append(piece, "worker", test, Measurement("digest", outcome, 1.0), {1})
    (piece / "killed.jsonl").write_text('["z", "dig')
    assert measurements.read_run(tmp_path).tests == dict.fromkeys("xy", ("digest", "passed", 1.0, ("a::g",)))


def test_each_bug_changes_one_thing_in_the_body_of_its_function():
    source = "def f(x, y=1):\n    if not x and y < 2:\n        return 'é', max(x - y, True)\ndef g(): return 1\n"
    found = bugs.bugs_in(definitions_in("a.py", source)[0], source)
    assert {bug.after.strip() for bug in found} == {
        "if (not x or y < 2):",
        "if x and y < 2:",
        "if not x and y >= 2:",
        "if not x and y < 3:",
        "return 'é', min(x - y, True)",
        "return 'é', max((x + y), True)",
        "return 'é', max(x - y, False)",
    }
    assert found[0].planted_in(source) == source.replace("not x and y < 2", "(not x or y < 2)")


PACKAGE = "\n".join(f"def {name}(): return 1" for name in ("direct", "shared", "started", "killed", "unused"))
PROJECT_TESTS = """
import os, subprocess, sys, pytest, psgdsim

@pytest.fixture(scope="module")
def shared(): return psgdsim.shared()
def test_direct(shared): psgdsim.direct()
def test_shared(shared): pass
def test_started(): subprocess.run([sys.executable, "-c", "import psgdsim; psgdsim.started()"], check=True)
@pytest.mark.real
def test_killed():
    if (pid := os.fork()) == 0:
        psgdsim.killed()
        os.kill(os.getpid(), 9)
    os.waitpid(pid, 0)
"""


@pytest.fixture
def project(tmp_path):
    """A small repository with a copy of the gate."""
    has_headers = Path(sysconfig.get_path("include"), "Python.h").exists()
    if sys.platform != "linux" or not (shutil.which("cc") and has_headers):
        pytest.skip("needs Linux, a C compiler and Python's headers")
    if not os.access(sysconfig.get_path("purelib"), os.W_OK):
        pytest.skip("needs an environment that this user may write to")
    shutil.copytree(ROOT / "tests/support/gate", tmp_path / "tests/support/gate")
    files = {
        "psgdsim/__init__.py": PACKAGE,
        "tests/test_a.py": PROJECT_TESTS,
        ".ci/always.txt": "",
        "tests/long_tests.txt": "",
        "pytest.ini": "[pytest]\naddopts = --dist loadgroup --no-loadscope-reorder -p xdist -p gate.plugin",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def python_in(project, *arguments):
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "GATE_"))}
    variables |= {"PYTHONPATH": str(project / "tests/support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    ended = subprocess.run(
        [sys.executable, "-m", *arguments], cwd=project, env=variables, capture_output=True, check=False
    )
    assert ended.returncode == 0, ended.stdout.decode() + ended.stderr.decode()


def test_the_record_has_what_fixtures_new_processes_and_killed_forks_execute(project):
    python_in(project, "pytest", "--gate-record=out")
    python_in(project, "gate", "renew", "out")
    executed = coverage.read_coverage(project / "tests/coverage").executed()
    found = {test.partition("::")[2]: {each.partition("::")[2] for each in names} for test, names in executed.items()}
    expected = {f"test_{name}": {name} for name in ("shared", "started", "killed")}
    assert found == expected | {"test_direct": {"direct", "shared"}}


@pytest.mark.parametrize("num_workers", [0, 2])
def test_after_the_deadline_only_required_tests_start(num_workers, project):
    (project / "tests/test_a.py").write_text(PROJECT_TESTS + "pytestmark = pytest.mark.extra\n")
    python_in(project, "pytest", "--gate-record=out")
    python_in(project, "gate", "renew", "out")
    (project / "psgdsim/__init__.py").write_text(PACKAGE.replace("killed(): return 1", "killed(): return 2"))
    (project / "tests/test_b.py").write_text("import pytest\n@pytest.mark.real\ndef test_new(): pass")
    python_in(project, "pytest", f"-n{num_workers}", "--gate-seed=0", "--gate-deadline=0", "--gate-report=report")
    report = json.loads((project / "report").read_bytes())
    started = {name: test["outcome"] for name, test in report["tests"].items() if test["outcome"] != "postponed"}
    assert started == {"tests/test_b.py::test_new": "passed"}
    assert report["num_by_reason"] == {"new or changed": 1, "executes changed code": 1, "breadth": 3}
