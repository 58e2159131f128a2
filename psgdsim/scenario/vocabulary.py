"""The aliases of parts and keys, as rows for `psgdsim list`, the reference and a run's summary."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from psgdsim.base.names import Meaning, Preset, each_name, key_of, names_of
from psgdsim.base.registry import Family, Part
from psgdsim.scenario.reading.keys import Keys, keys_of_part, keys_of_section, value_at
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.yaml.document import path_of
from psgdsim.scenario.yaml.writer import as_yaml


class PresetRow(NamedTuple):
    """A preset and its names, the usual one first."""

    names: list[str]
    preset: Preset

    @property
    def spec(self) -> str:
        """The spec that the preset expands to, as YAML."""
        spec: dict[str, Any] = {"kind": self.preset.kind}
        for key, value in {**self.preset.fixed, **self.preset.defaults}.items():
            outer, _, inner = key.rpartition(".")
            (spec.setdefault(outer, {}) if outer else spec)[inner] = value
        return as_yaml(spec)


def presets_of(family: Family) -> list[PresetRow]:
    """Return the presets of a family, except those whose name a user's part has taken."""
    rows = (PresetRow(names.split(), each) for names, each in family.names.kinds.items() if isinstance(each, Preset))
    return [row for row in rows if family.meaning_of(row.names[0]) is row.preset]


def titles_of(family: Family, spec: Mapping[str, Any]) -> list[str]:
    """Return the names that papers have for a spec in the standard spelling, such as FedProx."""
    presets = (each for each in family.names.kinds.values() if isinstance(each, Preset) and each.title)
    return [preset.title for preset in presets if _is_instance(spec, preset)]


def _is_instance(spec: Mapping[str, Any], preset: Preset) -> bool:
    is_fixed = all(value_at(path_of(key), spec) == value for key, value in preset.fixed.items())
    return spec.get("kind") == preset.kind and is_fixed and all(value_at(path_of(key), spec) for key in preset.defaults)


def other_kinds(part: Part) -> list[str]:
    """Return the aliases of a part."""
    return names_of(part.factory).kinds.split()


def other_names(family: Family | None = None, part: Part | None = None) -> dict[str, list[str]]:
    """Return the aliases of each parameter of a part, or else of each scenario key; nested keys are dotted."""
    if family is None or part is None:
        found = _renamings(keys_of_section(Scenario), [names_of(Scenario).keys])
    else:
        found = _renamings(keys_of_part(family, part), [family.names.keys, names_of(part.factory).keys])
    names: dict[str, list[str]] = {}
    for key, name in dict.fromkeys(found):
        names.setdefault(key, []).append(name)
    return names


def _renamings(keys: Keys, tables: list[Mapping[str, Meaning]], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield each standard key with each name that only renames it, also within sections."""
    for name, meaning in (entry for table in tables for entry in each_name(table)):
        if (key := key_of(meaning)) is not None and keys.meaning_of(name) == meaning:
            yield prefix + key, name
    for name, slot in keys.slots.items():
        if slot.section is not None and names_of(slot.section).keys:
            yield from _renamings(keys_of_section(slot.section), [names_of(slot.section).keys], f"{prefix}{name}.")
