"""Overrides, as from `--set KEY=VALUE`: changes to a raw scenario before validation."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, format_value, normalize_name
from psgdsim.base.parts.aliases import PartPreset, RejectedAlias, UnitAlias, aliased_key
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.scenario.reading.advice import unknown_key_advice
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.reading.keys import (
    KIND,
    MappingSchema,
    family_at,
    find_part,
    key_names_at,
    keys_of_part,
    schema_at_path,
    value_at,
)
from psgdsim.scenario.reading.presets import matching_presets
from psgdsim.scenario.reading.spelling import KIND_ALIASES, respell, standard_key
from psgdsim.scenario.yaml.document import KeyPath, YamlDocument, parse_key_path, path_text
from psgdsim.scenario.yaml.reader import parse
from psgdsim.scenario.yaml.writer import as_yaml, to_builtin_types

_EXCLUSIVE_KEYS: Final = {"batch_size": "global_batch_size", "global_batch_size": "batch_size"}
_VALUE_KEY: Final = "value"

Overrides = str | Iterable[str] | Mapping[str, Any]
"""Changes to a scenario: `"topology.latency=5 ms"`, several such strings, or `{"topology.latency": "5 ms"}`."""


def to_assignments(overrides: Overrides | None) -> list[str]:
    """Return overrides as texts `KEY=VALUE`.

    Raises:
        ScenarioError: the argument has none of the forms of `Overrides`.

    Example:
        >>> to_assignments({"world_size": 4, "codec": {"kind": "sign"}})
        ['world_size=4', 'codec={kind: sign}']
    """
    if isinstance(overrides, Mapping):
        return [f"{key}={as_yaml(to_builtin_types(value))}" for key, value in overrides.items()]
    if overrides is None:
        return []
    assignments = list(overrides) if isinstance(overrides, Iterable) and not isinstance(overrides, str) else [overrides]
    for assignment in assignments:
        if not isinstance(assignment, str):
            raise ScenarioError(
                f'overrides: expected a mapping such as {{"world_size": 4}}; got {format_value(assignment)}'
            )
    return assignments


def top_level_key(assignment: str) -> str:
    """Return the key at the top of a scenario that an override changes.

    Example:
        >>> top_level_key("topology.latency=5 ms"), top_level_key("lr=0.1")
        ('topology', 'optimizer')
    """
    return standard_key(assignment.partition("=")[0].strip()).partition(".")[0]


def apply_overrides(document: YamlDocument, assignments: Iterable[str], *, respells: bool = False) -> None:
    """Change a document in place.

    The value is YAML (`8`, `10 ms`, `[64, 64]`, `{kind: top_k, ratio: 0.1}`). Mappings on the way that are
    absent are made. Setting the `kind` of a spec drops the parameters that only the old part has, unless they
    were set by an override too; setting one of `batch_size` and `global_batch_size` drops the other.

    Args:
        document: a parsed scenario.
        assignments: texts such as `optimizer.learning_rate=0.1`, later assignments win.
        respells: whether keys and kinds may have other names; the document's plugins must have been imported.

    Raises:
        ScenarioError: an assignment cannot be parsed or its path does not exist. Values are checked later, by
            validation.
    """
    errors = []
    for assignment in assignments:
        try:
            path, value = _parse_assignment(assignment)
            if respells:
                respell(document)
            standard = _standard_path(path, document.data) if respells else path
            _set_at_path(document, standard, value, override_label(path_text(path)))
        except ScenarioError as error:
            errors.append(str(error))
    if errors:
        raise ScenarioError("\n".join(errors))


def _parse_assignment(assignment: str) -> tuple[KeyPath, Any]:
    """Return the path and the value of `a.b=value`."""
    key, equals, text = assignment.partition("=")
    key = key.strip()
    if not equals or not all(key.split(".")):
        raise ScenarioError(
            f"{override_label(repr(assignment))}: expected KEY=VALUE, such as optimizer.learning_rate=0.1"
        )
    if not text.strip():
        raise ScenarioError(f"{override_label(key)}: the value is empty; expected a value such as 8, 10 ms or null")
    return parse_key_path(key), _parse_value(text, key)


def _standard_path(path: KeyPath, data: Any) -> KeyPath:
    """Return a path with standard keys. A last key that implies a unit or nesting stays as written."""
    result: KeyPath = ()
    for length, part in enumerate(path, start=1):
        meaning = schema_at_path(result, data).meaning_of(part)
        key, is_last = aliased_key(meaning), length == len(path)
        if meaning is None and normalize_name(part) in KIND_ALIASES[:2] and family_at(result, data) is not None:
            key = KIND
        if key is None or (is_last and (isinstance(meaning, UnitAlias) or "." in key)):
            result = (*result, part)
        else:
            result = (
                (*result, part) if not is_last and value_at((*result, part), data) else (*result, *parse_key_path(key))
            )
    return result


def _parse_value(text: str, key: str) -> Any:
    """Return the value of a YAML scalar or flow collection."""
    # On a line of its own so that the value may be anything that fits below a key.
    indented = "\n".join(f"  {line}" for line in text.splitlines())
    try:
        return parse(f"{_VALUE_KEY}:\n{indented}\n", "value").data[_VALUE_KEY]
    except ScenarioError as error:
        reason = str(error).split("\n", maxsplit=1)[0].split(": ", maxsplit=1)[-1]
        raise ScenarioError(f"{override_label(key)}: {reason}; got {text!r}") from None


def _set_at_path(document: YamlDocument, path: KeyPath, value: Any, label: str) -> None:
    """Set the value at a path, and forget earlier overrides at or below that path."""
    parent = _ensure_parent(document, path, label)
    last = path[-1]
    if isinstance(parent, list):
        if not isinstance(last, int) or last >= len(parent):
            raise ScenarioError(f"{label}: expected an index below {len(parent)}; got {last!r}")
        parent[last] = value
    else:
        if last == KIND:
            _change_kind(document, path[:-1], value, label)
        parent[str(last)] = value
        if len(path) == 1 and last in _EXCLUSIVE_KEYS and (_EXCLUSIVE_KEYS[str(last)],) not in document.overrides:
            parent.pop(_EXCLUSIVE_KEYS[str(last)], None)
    for known in [known for known in document.overrides if known[: len(path)] == path]:
        del document.overrides[known]
    document.overrides[path] = label


def _ensure_parent(document: YamlDocument, path: KeyPath, label: str) -> Any:
    """Return the mapping or list that holds a path's end; absent mappings are made."""
    value = document.data
    for length, part in enumerate(path[:-1], start=1):
        if isinstance(value, list) and isinstance(part, int) and part < len(value):
            value = value[part]
        elif isinstance(value, dict):
            names = key_names_at(path[: length - 1], document.data)
            if str(part) not in names and part not in value:
                where = path_text(path[: length - 1]) or "a scenario"
                hint = unknown_key_advice(path[:length], document.data)
                raise ScenarioError(f"{label}: {where} has no key {part!r}; {hint}")
            if value.get(part) is None:
                if not key_names_at(path[:length], document.data):
                    raise ScenarioError(f"{label}: {path_text(path[:length])} has no keys below it")
                value[part] = {}
            value = value[part]
        else:
            raise ScenarioError(
                f"{label}: expected a mapping at {path_text(path[: length - 1])}; got {format_value(value)}"
            )
    if not isinstance(value, dict | list):
        raise ScenarioError(f"{label}: expected a mapping at {path_text(path[:-1])}; got {format_value(value)}")
    return value


def _change_kind(document: YamlDocument, path: KeyPath, kind: object, label: str) -> None:
    """Drop the parameters of a spec that the new kind does not use, and note the dropped non-default values.

    A parameter that an override has set stays, and is then validated.
    """
    family, spec = family_at(path, document.data), value_at(path, document.data)
    part = None if family is None else find_part(family, kind)
    if family is None or part is None:
        return
    before, after = schema_at_path(path, document.data), keys_of_part(family, part)
    old, new = family.resolve_kind(str(spec.get(KIND))), family.resolve_kind(str(kind))
    dropped = {key for key in spec if key != KIND and not _new_part_accepts(key, before, after)}
    for preset in [old, *_expanded_presets(family, spec, before, part.name)]:
        dropped |= _preset_keys(preset) - _preset_keys(new)
    dropped |= {
        key for key in _preset_keys(new) if _is_default(key, spec, before) or _contradicts_preset(key, spec, new)
    }
    is_set = {known[len(path)] for known in document.overrides if known[: len(path)] == path and known != path}
    gone = [key for key in spec if key in dropped - is_set]
    if named := [str(key) for key in gone if not _is_default(key, spec, before)]:
        document.notes[*path, KIND] = f"{label}: {kind} drops the scenario's {', '.join(named)}"
    for key in gone:
        del spec[key]


def _expanded_presets(
    family: PartRegistry, spec: Mapping[str, Any], keys: MappingSchema, kind: str
) -> list[PartPreset]:
    """Return the presets of the part `kind` in a run's scenario, which has all keys and no longer the preset's name."""
    is_expanded = 2 * sum(key in spec and _is_default(key, spec, keys) for key in keys.slots) > len(keys.slots)
    return matching_presets(family, spec) if is_expanded and spec.get(KIND) == kind else []


def _new_part_accepts(key: str, before: MappingSchema, after: MappingSchema) -> bool:
    """Whether the new part accepts a key. A standard key of the old part is never read as an alias."""
    if key in after.slots or key in before.slots:
        return key in after.slots
    meaning = after.meaning_of(key)
    return meaning is not None and not isinstance(meaning, RejectedAlias)


def _preset_keys(meaning: object) -> set[str]:
    return meaning.keys if isinstance(meaning, PartPreset) else set()


def _is_default(key: str, spec: Mapping[str, Any], keys: MappingSchema) -> bool:
    """Whether a key has its default value, as most keys do in a run's `scenario.yaml`."""
    default = keys.slots[key].field.default if key in keys.slots else None
    return spec.get(key) == (list(default) if isinstance(default, tuple) else default)


def _contradicts_preset(key: str, spec: Mapping[str, Any], preset: object) -> bool:
    fixed = preset.fixed.items() if isinstance(preset, PartPreset) else ()
    return any(
        parse_key_path(name)[0] == key and value_at(parse_key_path(name), spec) not in (None, value)
        for name, value in fixed
    )
