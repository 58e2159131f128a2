"""Overrides, as from `--set KEY=VALUE`: changes to a raw scenario before validation."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, format_value, normalize_name
from psgdsim.base.parts.aliases import UnitAlias, aliased_key
from psgdsim.core.optimizers import optimizers
from psgdsim.scenario.reading.advice import unknown_key_advice
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.reading.kept_keys import KindChange
from psgdsim.scenario.reading.keys import (
    KIND,
    family_at,
    find_part,
    key_names_at,
    key_schema_at,
    schema_at_path,
    value_at,
)
from psgdsim.scenario.reading.spelling import KIND_ALIASES, respell, standard_key
from psgdsim.scenario.yaml.document import KeyPath, YamlDocument, parse_key_path, path_text
from psgdsim.scenario.yaml.reader import parse
from psgdsim.scenario.yaml.writer import as_yaml, to_builtin_types

_EXCLUSIVE_KEYS: Final = {"batch_size": "global_batch_size", "global_batch_size": "batch_size"}
_VALUE_KEY: Final = "value"
_RATE: Final = "learning_rate"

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
    absent are made. A part of another kind keeps the keys that still apply (see `kept_keys`). Setting one of
    `batch_size` and `global_batch_size` drops the other, and a learning rate scales those of its `groups`.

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
    document.kept = [known for known in document.kept if path[: len(known)] != known and known[: len(path)] != path]
    value = _with_kept_keys(document, path, value, label)
    if isinstance(parent, list):
        if not isinstance(last, int) or last >= len(parent):
            raise ScenarioError(f"{label}: expected an index below {len(parent)}; got {last!r}")
        parent[last] = value
    else:
        if last == KIND:
            _change_kind(document, path[:-1], value, label)
        _scale_group_rates(document, parse_key_path(standard_key(path_text(path))), value)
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
    """Drop the parameters of a spec that do not apply to the new kind, and note the dropped non-default values.

    A parameter that an override has set stays, and is then validated.
    """
    if (change := _kind_change(document, path, kind)) is None:
        return
    spec, shared = value_at(path, document.data), _shared_keys(change)
    is_set = {known[len(path)] for known in document.overrides if known[: len(path)] == path and known != path}
    gone = [key for key in spec if key not in (KIND, *shared, *is_set)]
    if named := [str(key) for key in gone if not change.is_default(key)]:
        document.notes[*path, KIND] = f"{label}: {kind} drops the scenario's {', '.join(named)}"
    _mark_as_kept(document, path, change, [key for key in shared if key not in is_set])
    for key in gone:
        del spec[key]
    spec.update(shared | spec)


def _with_kept_keys(document: YamlDocument, path: KeyPath, value: Any, label: str) -> Any:
    """Return the value that replaces a whole part, with the old part's keys that still apply."""
    new = {KIND: value} if isinstance(value, str) else value
    if not isinstance(new, dict) or (change := _kind_change(document, path, new.get(KIND))) is None:
        return value
    is_name = isinstance(value, str)
    kept = _shared_keys(change) if is_name and not change.changes_scale else change.job_keys(new)
    written = dict.fromkeys(key for layer in change.layers() for key in layer.written_keys())
    fates = {"keeps": [key for key in written if key in kept]}
    if is_name and change.changes_scale:  # the user may expect a name alone to keep them
        fates["drops"] = [key for key in written if key not in kept]
    if said := [f"{verb} the scenario's {', '.join(keys)}" for verb, keys in fates.items() if keys]:
        document.notes[*path, KIND] = f"{label}: {new[KIND]} {', and '.join(said)}"
    _mark_as_kept(document, path, change, kept)
    return new | kept if kept else value


def _shared_keys(change: KindChange) -> dict[str, Any]:
    return {key: value for layer in change.layers() for key, value in layer.shared_keys().items()}


def _kind_change(document: YamlDocument, path: KeyPath, kind: object) -> KindChange | None:
    """Return None unless a path holds a spec, and `kind` names a part of its family."""
    family = family_at(path, document.data)
    if family is None or find_part(family, kind) is None or not isinstance(value_at(path, document.data), dict):
        return None
    return KindChange(document, path, family, str(kind))


def _mark_as_kept(document: YamlDocument, path: KeyPath, change: KindChange, keys: Iterable[str]) -> None:
    document.kept = [known for known in document.kept if known[:-1] != path]
    document.kept += [(*path, key) for key in keys if not change.is_required(key)]


def _scale_group_rates(document: YamlDocument, path: KeyPath, rate: object) -> None:
    """If a path is an optimizer's learning rate, let those of its groups follow, so that tuning reaches all arrays."""
    if path[-1] != _RATE or family_at(path[:-1], document.data) is not optimizers:
        return
    groups_path = (*path[:-1], "groups")
    groups, old = value_at(groups_path, document.data), _current_rate(document, path)
    are_overridden = any(known[: len(groups_path)] == groups_path for known in document.overrides)
    if are_overridden or not (isinstance(groups, list) and isinstance(rate, int | float) and old):
        return
    for group in groups:
        if isinstance(own := value_at((_RATE,), group), int | float):
            group[_RATE] = float(f"{own * rate / old:.12g}")


def _current_rate(document: YamlDocument, path: KeyPath) -> float | None:
    """Return an optimizer's learning rate, which may also be a key at the top, such as `lr`, or the default."""
    at_top = [(key,) for key in document.data if standard_key(str(key)) == path_text(path)]
    slot = key_schema_at(path, document.data)
    written = [value_at(place, document.data) for place in sorted([*at_top, path], key=document.precedence)]
    rates = [slot and slot.field.default, *written]
    return next((rate for rate in reversed(rates) if isinstance(rate, int | float)), None)
