"""The files that repeat or narrow the requirements of pyproject.toml agree with it."""

from __future__ import annotations

import runpy
import tomllib
from pathlib import Path

from gate.plugin import lines_of
from packaging.requirements import Requirement

from psgdsim.base.libraries.extras import CORE_REQUIREMENTS

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
CORE = PYPROJECT["project"]["dependencies"]
EXTRAS = PYPROJECT["project"]["optional-dependencies"]


def test_the_package_carries_its_core_requirements():
    assert lines_of(CORE_REQUIREMENTS) == CORE
    assert CORE_REQUIREMENTS.name in PYPROJECT["tool"]["setuptools"]["package-data"]["psgdsim"]


def test_the_tested_versions_lie_within_the_declared_ranges():
    versions = dict(line.split("==") for line in lines_of(ROOT / "constraints.txt"))
    declared = [Requirement(line.lower()) for group in [CORE, *EXTRAS.values()] for line in group]
    tested = [library for library in declared if library.name not in ("psgdsim", "ray")]
    assert set(versions) == {library.name for library in tested}
    assert [library for library in tested if versions[library.name] not in library.specifier] == []


def test_each_extra_for_users_has_a_trial_and_is_in_the_manual():
    names = {name for name, libraries in EXTRAS.items() if libraries} - {"dev", "docs", "test"}
    assert set(runpy.run_path(str(ROOT / ".ci/extra_features.py"))["FEATURES"]) == names
    page = (ROOT / "docs/install.md").read_text(encoding="utf-8")
    assert [name for name in names if f"`{name}`" not in page] == []
