"""The tables of parts in the documentation are complete, and every part is used by a scenario."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from snapshots.scenario_rows import SCENARIOS, rows

from psgdsim.codecs.base import codecs
from psgdsim.scenario import load
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import PartSpec
from psgdsim.strategies.base import strategies

DOCS = Path(__file__).parents[2] / "docs"
HEADINGS = {"codecs": "Bits and error of each codec", "strategies": "Bytes of each strategy"}


@pytest.mark.parametrize(("folder", "family"), [("codecs", codecs), ("strategies", strategies)])
def test_every_built_in_part_has_a_row(folder, family):
    sections = (DOCS / "details" / "methods.md").read_text(encoding="utf-8").split("\n## ")
    [section] = [each for each in sections if each.startswith(HEADINGS[folder])]
    rows = [line for line in section.splitlines() if line.startswith("| `")]
    named = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    built_in = {part.name for part in family if part.module.startswith(f"psgdsim.{folder}.")}
    assert built_in <= named


NOT_SHIPPED = {"cifar10", "mnist", "fashion_mnist", "images", "table"}
"""Data sets of files that are not in the repository: a scenario of these would not run as it is."""


def specs(value: Any) -> Iterator[PartSpec]:
    """Yield all parts that a setting names, however deep."""
    if isinstance(value, PartSpec):
        yield value
        value = value.parameters
    for each in value.values() if isinstance(value, Mapping) else value if isinstance(value, list | tuple) else ():
        yield from specs(each)


def used() -> frozenset[tuple[str, str]]:
    """Return the modules and names of all parts in scenarios and in the rows of their comments."""
    paths = [*SCENARIOS, *SCENARIOS[0].parent.glob("*/*.yaml")]
    scenarios = [load(path, overrides) for path in paths for overrides in ([], *rows(path))]
    found = (spec.part for scenario in scenarios for spec in specs([value for _, value in scenario]))
    return frozenset((part.module, part.name) for part in found)


def test_every_built_in_part_is_used_by_a_scenario():
    families = ("codecs", "strategies", "models", "datasets", "topologies", "optimizers")
    parts = [part for family in families for part in FAMILIES[family]]
    built_in = {(part.module, part.name) for part in parts if re.match(r"psgdsim\.(?!testing)", part.module)}
    assert {name for _, name in built_in - used()} - NOT_SHIPPED == set()
