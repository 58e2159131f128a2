"""Recognize the presets, such as FedProx, that a spec in the standard spelling amounts to."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from psgdsim.base.parts.aliases import PartPreset
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.scenario.reading.keys import KIND, value_at
from psgdsim.scenario.yaml.document import parse_key_path


def matching_presets(family: PartRegistry, spec: Mapping[str, Any]) -> list[PartPreset]:
    """Return the presets with a title whose keys a spec has."""
    presets = (entry for entry in family.names.kinds.values() if isinstance(entry, PartPreset) and entry.title)
    return [preset for preset in presets if _matches(spec, preset)]


def _matches(spec: Mapping[str, Any], preset: PartPreset) -> bool:
    is_fixed = all(value_at(parse_key_path(key), spec) == value for key, value in preset.fixed.items())
    has_others = all(value_at(parse_key_path(key), spec) for key in preset.defaults)
    return spec.get(KIND) == preset.kind and is_fixed and has_others
