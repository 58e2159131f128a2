"""The floors: who may import whom, and what an import must not drag in."""

from __future__ import annotations

import ast
import graphlib
import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import packages_distributions
from pathlib import Path

import grimp
import pytest
from builders.scenarios import sized_scenario

import psgdsim
from psgdsim.report import results

ROOT = Path(__file__).parents[2]
HEAVY = ("jax", "numpy", "matplotlib", "simpy", "optax", "networkx")


def _python(code: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)


def test_imports_go_only_downwards() -> None:
    ended = _python("from importlinter.cli import lint_imports_command; lint_imports_command()")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert " 0 broken" in ended.stdout


@pytest.fixture(scope="module")
def graph() -> grimp.ImportGraph:
    """All imports, also those for annotations and those inside functions."""
    return grimp.build_graph("psgdsim", exclude_type_checking_imports=False, cache_dir=None)


@pytest.mark.parametrize(
    ("package", "lower", "upper"),
    [
        ("psgdsim.sim", "clock", "simulation"),
        ("psgdsim.real.worker", "node", "main"),
        ("psgdsim.planning", "standings", "answer"),
        ("psgdsim.runs.results", "trained", "read"),
    ],
)
def test_a_package_has_no_import_cycle_even_for_annotations(
    package: str, lower: str, upper: str, graph: grimp.ImportGraph
) -> None:
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.find_descendants(package)}
    order = list(graphlib.TopologicalSorter(imports).static_order())  # its error names a cycle
    assert order.index(f"{package}.{lower}") < order.index(f"{package}.{upper}")


def test_no_modules_import_each_other_even_inside_functions() -> None:
    graph = grimp.build_graph("psgdsim", exclude_type_checking_imports=True, cache_dir=None)
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}
    graphlib.TopologicalSorter(imports).prepare()  # its error names a cycle


def test_runs_does_not_import_report_even_for_annotations(graph: grimp.ImportGraph) -> None:
    assert not graph.direct_import_exists(importer="psgdsim.runs", imported="psgdsim.report", as_packages=True)


@pytest.mark.parametrize("module", ["psgdsim", "psgdsim.cli", "psgdsim.scenario"])
def test_import_is_light(module: str) -> None:
    ended = _python(f"import sys, {module}; print(*sorted(set({HEAVY!r}) & set(sys.modules)))")
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.strip() == ""


@pytest.mark.parametrize("module", ["psgdsim", "psgdsim.cli"])
def test_help_needs_nothing_of_what_it_describes(module: str) -> None:
    ended = _python(f"import sys, {module}; print('pydantic' in sys.modules)")
    assert (ended.stdout, ended.stderr) == ("False\n", "")


def test_validating_and_listing_are_light() -> None:
    code = """
from psgdsim.scenario import json_schema, load
from psgdsim.scenario.catalogue import catalogue_rows
load("scenarios/ring_8nodes.yaml"), json_schema(), catalogue_rows([])
"""
    ended = _python(f"{code}\nimport sys; print(*sorted(set({HEAVY!r}) & set(sys.modules)))")
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.strip() == ""


SIDE_PRODUCTS = (
    *("psgdsim.planning", "psgdsim.scripts", "psgdsim.real.coordinator", "psgdsim.real.worker", "psgdsim.runs.resume"),
    *("psgdsim.runs.sweeps", "psgdsim.runs.script_runs", "psgdsim.report.explain", "psgdsim.report.html"),
    *("matplotlib", "plotly", "pandas", "torch", "networkx"),
)


def test_a_simulation_loads_no_side_product(tmp_path: Path) -> None:
    (file := tmp_path / "tiny.yaml").write_text(json.dumps(sized_scenario(parameters=10, max_steps=1)))
    code = f"""
import atexit, sys
from psgdsim.cli import main
atexit.register(lambda: print("loaded:", *sorted(set({SIDE_PRODUCTS!r}) & set(sys.modules))))
main(["run", {str(file)!r}, "--out", {str(tmp_path / "run")!r}])
"""
    ended = _python(code)
    assert (ended.returncode, ended.stdout.splitlines()[-1]) == (0, "loaded:"), ended.stderr


def test_a_command_closes_the_files_of_a_plugin(tmp_path: Path) -> None:
    """Only the last garbage collection frees a module's variables, and a command without plugins skips that."""
    code = f"log = open({str(tmp_path / 'log')!r}, 'w')\nlog.write('kept')\ndef cycle(): pass"
    (tmp_path / "leaves_open.py").write_text(code)
    (file := tmp_path / "tiny.yaml").write_text(json.dumps(sized_scenario(parameters=10, plugins=["leaves_open"])))
    ended = _python(f"import sys; from psgdsim.cli import main; sys.argv[1:] = 'check', {str(file)!r}; main()")
    assert (ended.returncode, (tmp_path / "log").read_text()) == (0, "kept"), ended.stderr


def _imported(folder: Path) -> Iterator[str]:
    """Yield what is imported from outside, by the names of modules."""
    for file in folder.rglob("*.py"):
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.level == 0 and node.module:
                yield node.module


def test_what_is_imported_is_declared() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = project["optional-dependencies"]
    declared = [
        *project["dependencies"],
        *(each for name in extras.keys() - {"docs", "test", "dev", "notebook", "notebooks"} for each in extras[name]),
    ]
    plain = {re.sub(r"[-_.]+", "-", re.split(r"[<>=~! ]", entry)[0]).lower() for entry in declared}
    owners = {"haiku": ["dm-haiku"], **packages_distributions()}
    packages = {name.split(".")[0] for name in _imported(ROOT / "psgdsim")} - {*sys.stdlib_module_names, "psgdsim"}
    assert {"simpy", "networkx", "ruamel"} <= packages
    missing = {
        name
        for name in packages
        if not plain & {re.sub(r"[-_.]+", "-", each).lower() for each in owners.get(name, [name])}
    }
    assert missing == set()


def test_public_names() -> None:
    parts = {
        f"register_{family}"
        for family in ("codec", "dataset", "model", "optimizer", "schedule", "strategy", "topology")
    }
    parts |= {
        f"register_{family}"
        for family in ("aggregation", "assignment", "code", "attack", "client_selection", "metric", "partition")
    }
    parts.add("register_compute_time")
    others = {"compare", "errors", "replay", "resume", "run", "sweep", "load_run", "RunResult", "plan", "save_model"}
    others |= {"estimate", "explain", "load_sweep", "plot", "save_report", "Scenario", "what_if", "log", "also_called"}
    assert set(psgdsim.__all__) == parts | others
    assert set(psgdsim.__all__) <= set(dir(psgdsim))
    assert all(callable(getattr(psgdsim, name)) for name in parts)
    assert psgdsim.load_run is results.load_run
    with pytest.raises(AttributeError, match="no attribute 'load_runs'"):
        psgdsim.load_runs()


def test_all_public_names_can_be_imported_and_run_is_the_function_however_much_is_imported() -> None:
    code = (
        "import psgdsim.runs.run, psgdsim.runs.results\nfrom psgdsim import *\nprint(run is psgdsim.report.results.run)"
    )
    assert _python(code).stdout == "True\n"
