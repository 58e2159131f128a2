"""Every built-in part is used by a scenario."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from snapshots.scenario_rows import SCENARIOS, rows

from psgdsim.scenario import load
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import PartSpec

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
