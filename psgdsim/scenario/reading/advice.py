"""Advice on invalid keys and kinds. A known meaning of a name is preferred to a similar spelling."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from string import Template
from typing import Any, Final

from psgdsim.base.errors import correct_typo, format_list, format_value, normalize_name
from psgdsim.base.parts.aliases import PartPreset, RejectedAlias, aliased_key, aliases_of, iter_aliases
from psgdsim.base.parts.registry import PartRegistry, RegisteredPart
from psgdsim.scenario.parallel_sgd import advice_on_method, foreign_codec
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.reading.keys import (
    KIND,
    MappingSchema,
    family_at,
    find_part,
    key_names_at,
    key_schema_at,
    keys_of_part,
    part_at,
    schema_at_path,
    value_at,
)
from psgdsim.scenario.yaml.document import KeyPath, path_text
from psgdsim.scenario.yaml.writer import as_yaml

_MAX_VALUE_LENGTH: Final = 80
"""The longest value that advice repeats [character]."""

_NUMBER: Final = re.compile(r": \[?\d")

_WRAPPER_KEYS: Final = ("params", "args", "kwargs", "config", "options")
"""The keys under which other tools collect the parameters of a part."""


def format_key_refusal(alias: RejectedAlias, value: Any) -> str:
    """Return the message for a key that is refused."""
    lines = [f"`{alias.write}` instead"] if alias.write else []
    if alias.top_level:
        lines.append(f"`{alias.top_level}` at the top level")
    is_example = not alias.is_exact and _NUMBER.search(alias.write + alias.top_level)
    verb = "write something like" if is_example else "write"
    separator = "" if alias.reason.endswith(",") else ";"
    advice = f"{separator} {verb} {', and '.join(lines)}" if lines else ""
    return Template(alias.reason + advice).safe_substitute(value=short_yaml(value))


def format_kind_refusal(alias: RejectedAlias, kind: str) -> str:
    """Return the message for a kind that is refused."""
    return f"got {kind!r}: {format_key_refusal(alias, kind)}"


def short_yaml(value: Any) -> str:
    """Return a value as YAML, or three dots if the value is too long or not plain data."""
    try:
        text = as_yaml(value)
    except (TypeError, ValueError):
        return "..."
    return text if len(text) <= _MAX_VALUE_LENGTH and text.isprintable() else "..."


# --- keys -----------------------------------------------------------------------------------------------------


def unknown_key_advice(path: KeyPath, data: Any) -> str:
    """Return advice on an unknown key: the proper place, or the nearest and all valid keys."""
    name, value = path[-1], short_yaml(value_at(path, data))
    valid = f"valid: {', '.join(sorted(key_names_at(path[:-1], data)))}"
    if normalize_name(name) in _WRAPPER_KEYS and isinstance(value_at(path, data), Mapping) and part_at(path[:-1], data):
        return "write its keys directly beside `kind`"
    if homes := [home for home in dict.fromkeys(_valid_locations(path, data)) if path_text(home) != path_text(path)]:
        lines = " or ".join(f"`{path_text(home)}: {value}`" for home in homes[:3])
        return f"it belongs elsewhere; write {lines} at the top level"
    if meant := _misspelt_key(name, path[:-1], data):
        return f"did you mean {meant!r}? ({valid})"
    part = part_at(path[:-1], data)
    if part is not None and (kinds := kinds_with_keys([name], family_at(path[:-1], data))):
        return f"{part.name} has none, unlike {format_list(kinds, 6)} ({valid})"
    return valid


def _valid_locations(path: KeyPath, data: Any) -> Iterator[KeyPath]:
    """Yield the paths where a misplaced key is valid: below the enclosing mapping, or else at the top level.

    Only standard keys count, because another name may mean something else here, as `num_workers` does in a fault.
    """
    inside = list(_nested_paths(path[:-1], data))
    below = [(*inner, key) for inner in inside if (key := _match_standard_key(path[-1], schema_at_path(inner, data)))]
    yield from below
    at_top = _match_standard_key(path[-1], schema_at_path((), data))
    if at_top not in (None, "name") and not below and not _is_family_key(path, data):
        yield (str(at_top),)


def _nested_paths(path: KeyPath, data: Any) -> Iterator[KeyPath]:
    """Yield the paths of the sections and specs in a mapping, and of further nested specs."""
    for name in schema_at_path(path, data).slots:
        if schema_at_path((*path, name), data).slots:
            yield (*path, name)
            yield from _nested_paths((*path, name), data) if part_at((*path, name), data) else ()


def _match_standard_key(name: object, keys: MappingSchema) -> str | None:
    return next((key for key in keys.slots if normalize_name(key) == normalize_name(name)), None)


def _is_family_key(path: KeyPath, data: Any) -> bool:
    return bool(kinds_with_keys([path[-1]], family_at(path[:-1], data)))


def _misspelt_key(name: object, path: KeyPath, data: Any) -> str | None:
    """Return the standard key of which `name` is a typo, directly or through an alias."""
    keys, valid = schema_at_path(path, data), key_names_at(path, data)
    aliases = {other: key for other, meaning in keys.meanings.items() if isinstance(key := meaning, str)}
    match = correct_typo(name, valid) or aliases.get(correct_typo(name, aliases) or "")
    return match if match is not None and match.partition(".")[0] in valid else None


def kinds_with_keys(names: Iterable[object], family: PartRegistry | None) -> list[str]:
    """Return the built-in kinds of a family that accept all keys in `names`, aliases included."""
    parts = [] if family is None else [(part, keys_of_part(family, part)) for part in family if part.is_built_in]
    return [part.name for part, keys in parts if all(_accepts_key(name, keys, part) for name in names)]


def _accepts_key(name: object, keys: MappingSchema, part: RegisteredPart) -> bool:
    """Whether a part has a key, ignoring the family's translations, which are tried on every part."""
    translated = (
        normalize_name(other) for other, meaning in iter_aliases(aliases_of(part.factory).keys) if callable(meaning)
    )
    return aliased_key(keys.meaning_of(name)) is not None or normalize_name(name) in translated


def missing_key_advice(path: KeyPath, data: Any) -> str:
    """Return the end of the message for a required key: the help text, and an example if available."""
    slot = key_schema_at(path, data)
    text = "" if slot is None else re.sub(r"(?<!\.)\.$", "", slot.field.description or "")
    example = f"; write, for example, `{path[-1]}: {slot.example}`" if slot and slot.example else ""
    return f": {text}{example}" if text else example


# --- kinds ----------------------------------------------------------------------------------------------------


def missing_kind_advice(path: KeyPath, data: Any) -> str | None:
    """Return the message for a spec without a kind, if the given keys narrow the choice."""
    spec, family = value_at(path, data), family_at(path, data)
    kinds = kinds_with_keys(spec, family) if isinstance(spec, Mapping) and spec else []
    if family is None or not kinds:
        return None
    return f"required: which {family.name} it is; your keys fit these kinds: {', '.join(kinds)}"


def unknown_kind_advice(path: KeyPath, data: Any) -> str | None:
    """Return the message for the spec at a path, whose kind is unknown; None if no spec belongs there."""
    family, kind = family_at(path, data), value_at((*path, KIND), data)
    if family is None:
        return None
    if path == ("codec",) and foreign_codec(data):  # before the strategies, whose `ccdc` is another algorithm
        return format_kind_refusal(advice_on_method(data), kind)
    unknown, valid = f"no {family.name} is called {format_value(kind)}", ", ".join(part.name for part in family)
    for other in FAMILIES.values():
        if other.names.usage_line and other is not family and (part := find_part(other, kind)):
            line = Template(other.names.usage_line).substitute(
                value=f"{{kind: {_kind_display_name(other, kind, part)}}}"
            )
            return f"{unknown}; that is a kind of {other.name}: write `{line}` at the top level"
    if spec := next(_specs_with_choice(family, kind), None):
        return f"{unknown}; that is a choice within a {family.name}: write `{spec}` instead"
    if meant := misspelt_kind(family, kind):
        return f"{unknown}; did you mean {meant!r}? (valid: {valid})"
    return f"{unknown}; valid: {valid}{family.names.unknown_advice and f'; {family.names.unknown_advice}'}"


def _specs_with_choice(family: PartRegistry, word: str) -> Iterator[str]:
    """Yield the specs in which a word is the value of a part's main parameter, the first that has choices."""
    for part in family:
        slots = keys_of_part(family, part).slots if part.is_built_in else {}
        key = next((key for key, slot in slots.items() if slot.choices), None)
        if key is not None:
            yield from (
                f"{{kind: {part.name}, {key}: {choice}}}"
                for choice in slots[key].choices
                if normalize_name(choice) == normalize_name(word)
            )


def _kind_display_name(family: PartRegistry, kind: str, part: RegisteredPart) -> str:
    return kind.lower() if isinstance(family.resolve_kind(kind), PartPreset) else part.name


def misspelt_kind(family: PartRegistry, kind: object) -> str | None:
    """Return the part or preset that a name is a typing error of."""
    known = {name: part.name for part in family for name in (*aliases_of(part.factory).kinds.split(), part.name)}
    known |= {name: name for name, entry in iter_aliases(family.names.kinds) if isinstance(entry, PartPreset)}
    return known.get(correct_typo(kind, known) or "")
