"""The aliases of parts and keys, as rows for `psgdsim list`, the reference and a run's summary."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from psgdsim.base.grouping import group_pairs
from psgdsim.base.parts.aliases import AliasTarget, PartPreset, aliased_key, aliases_of, iter_aliases
from psgdsim.base.parts.registry import PartRegistry, RegisteredPart
from psgdsim.scenario.reading.keys import MappingSchema, keys_of_part, keys_of_section
from psgdsim.scenario.reading.presets import matching_presets
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.yaml.writer import as_yaml


class PresetRow(NamedTuple):
    """A preset and its names, the usual name first."""

    names: list[str]
    preset: PartPreset

    @property
    def spec(self) -> str:
        """The spec that the preset expands to, as YAML."""
        spec: dict[str, Any] = {"kind": self.preset.kind}
        for key, value in {**self.preset.fixed, **self.preset.defaults}.items():
            outer, _, inner = key.rpartition(".")
            (spec.setdefault(outer, {}) if outer else spec)[inner] = value
        return as_yaml(spec)


def preset_rows(family: PartRegistry) -> list[PresetRow]:
    """Return the presets of a family, except presets whose name a user's part has taken."""
    rows = (
        PresetRow(names.split(), entry) for names, entry in family.names.kinds.items() if isinstance(entry, PartPreset)
    )
    return [row for row in rows if family.resolve_kind(row.names[0]) is row.preset]


def preset_titles(family: PartRegistry, spec: Mapping[str, Any]) -> list[str]:
    """Return the names that papers have for a spec in the standard spelling, such as FedProx."""
    return [preset.title for preset in matching_presets(family, spec)]


def kind_aliases(part: RegisteredPart) -> list[str]:
    """Return the aliases of a part."""
    return aliases_of(part.factory).kinds.split()


def key_aliases(family: PartRegistry | None = None, part: RegisteredPart | None = None) -> dict[str, list[str]]:
    """Return the aliases of each parameter of a part, or else of each scenario key; nested keys are dotted."""
    if family is None or part is None:
        pairs = _key_alias_pairs(keys_of_section(Scenario), [aliases_of(Scenario).keys])
    else:
        pairs = _key_alias_pairs(keys_of_part(family, part), [family.names.keys, aliases_of(part.factory).keys])
    return group_pairs(dict.fromkeys(pairs))


def _key_alias_pairs(
    keys: MappingSchema, tables: list[Mapping[str, AliasTarget]], prefix: str = ""
) -> Iterator[tuple[str, str]]:
    """Yield each standard key with each alias that is a plain renaming, also within sections."""
    for name, meaning in (entry for table in tables for entry in iter_aliases(table)):
        if (key := aliased_key(meaning)) is not None and keys.meaning_of(name) == meaning:
            yield prefix + key, name
    for name, slot in keys.slots.items():
        if slot.section is not None and aliases_of(slot.section).keys:
            yield from _key_alias_pairs(
                keys_of_section(slot.section), [aliases_of(slot.section).keys], f"{prefix}{name}."
            )
