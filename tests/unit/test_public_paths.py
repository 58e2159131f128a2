"""The import paths that the documentation shows work."""

from __future__ import annotations

import ast
import importlib
import pkgutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest
from snapshots.documented import names_in

ROOT = Path(__file__).parents[2]
REEXPORTING = [
    "checkpoint",
    "collectives",
    "comparisons",
    "compute_times",
    "errors",
    "explanations",
    "fidelity",
    "node",
    "optimizers",
    "per_rank",
    "real.launch",
    "rng",
    "sweeps",
    "task",
    "units",
]


def _unresolved(names: Iterable[str]) -> list[str]:
    missing = []
    for name in sorted(names):
        try:
            pkgutil.resolve_name(name)
        except (ImportError, AttributeError):
            missing.append(name)
    return missing


def test_names_in_the_documentation_resolve() -> None:
    pages = [
        ROOT / "README.md",
        *ROOT.glob("docs/*.md"),
        *ROOT.glob("docs/*/*.md"),
        *ROOT.glob("notebooks/*.ipynb"),
    ]
    names = {name for page in pages for name in names_in(page.read_text(encoding="utf-8"))}
    assert {"psgdsim.node.Kernel", "psgdsim.sweeps.load_sweep"} <= names
    assert _unresolved(names) == []


@pytest.mark.parametrize("name", REEXPORTING)
def test_a_public_module_only_reexports(name: str) -> None:
    module = importlib.import_module(f"psgdsim.{name}")
    _docstring, *imports, _all = ast.parse(Path(module.__file__).read_text(encoding="utf-8")).body
    assert all(isinstance(statement, ast.ImportFrom) for statement in imports)
    assert {alias.asname or alias.name for statement in imports for alias in statement.names} == set(module.__all__)


def test_public_modules_are_attributes_of_the_package_and_do_not_import_jax() -> None:
    modules = ", ".join(f"psgdsim.{name}" for name in REEXPORTING if "." not in name)
    code = f"import sys, psgdsim; {modules}; print('jax' in sys.modules)"
    ended = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (ended.stdout, ended.stderr) == ("False\n", "")


def test_the_public_interface_equals_its_snapshot() -> None:
    script = ROOT / "tests/support/snapshots/public_interface.py"
    # A new process, because other tests register parts of their own.
    current = subprocess.check_output([sys.executable, script], cwd=ROOT, text=True)
    snapshot = script.with_suffix(".txt").read_text(encoding="utf-8")
    assert current.splitlines() == snapshot.splitlines(), f"if the change is intended, see {script.name}"
