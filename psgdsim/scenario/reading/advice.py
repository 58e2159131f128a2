"""Advice on invalid keys and kinds. A known meaning of a name is preferred to a similar spelling."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from string import Template
from typing import Any, Final

from psgdsim.base.errors import listed, misspelt, shown
from psgdsim.base.names import Differs, Preset, each_name, key_of, names_of, plain
from psgdsim.base.registry import Family, Part
from psgdsim.scenario.parallel_sgd import advice_on_method, foreign_codec
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.reading.keys import (
    KIND,
    Keys,
    family_at,
    keys_at,
    keys_of_part,
    part_at,
    part_called,
    slot_at,
    suggested_names_at,
    value_at,
)
from psgdsim.scenario.yaml.document import Path, path_text
from psgdsim.scenario.yaml.writer import as_yaml

_MAX_VALUE: Final = 80
"""The longest value that advice repeats [character]."""

_NUMBER: Final = re.compile(r": \[?\d")

_WRAPPERS: Final = ("params", "args", "kwargs", "config", "options")
"""The keys under which other tools collect the parameters of a part."""


def refusal(differs: Differs, value: Any) -> str:
    """Return the message for a key that is refused."""
    lines = [f"`{differs.write}` instead"] if differs.write else []
    if differs.at_top:
        lines.append(f"`{differs.at_top}` at the top level")
    is_example = not differs.is_exact and _NUMBER.search(differs.write + differs.at_top)
    verb = "write something like" if is_example else "write"
    separator = "" if differs.why.endswith(",") else ";"
    advice = f"{separator} {verb} {', and '.join(lines)}" if lines else ""
    return Template(differs.why + advice).safe_substitute(value=in_advice(value))


def refusal_of_kind(differs: Differs, kind: str) -> str:
    """Return the message for a kind that is refused."""
    return f"got {kind!r}: {refusal(differs, kind)}"


def in_advice(value: Any) -> str:
    """Return a value as YAML, or three dots if it is too long or is no plain data."""
    try:
        text = as_yaml(value)
    except (TypeError, ValueError):
        return "..."
    return text if len(text) <= _MAX_VALUE and text.isprintable() else "..."


# --- keys -----------------------------------------------------------------------------------------------------


def about_unknown_key(path: Path, data: Any) -> str:
    """Return advice on an unknown key: its proper place, or the nearest and all valid keys."""
    name, value = path[-1], in_advice(value_at(path, data))
    valid = f"valid: {', '.join(sorted(suggested_names_at(path[:-1], data)))}"
    if plain(name) in _WRAPPERS and isinstance(value_at(path, data), Mapping) and part_at(path[:-1], data):
        return "write its keys directly beside `kind`"
    if homes := [home for home in dict.fromkeys(_homes(path, data)) if path_text(home) != path_text(path)]:
        lines = " or ".join(f"`{path_text(home)}: {value}`" for home in homes[:3])
        return f"it belongs elsewhere; write {lines} at the top level"
    if meant := _misspelt_key(name, path[:-1], data):
        return f"did you mean {meant!r}? ({valid})"
    part = part_at(path[:-1], data)
    if part is not None and (kinds := _kinds_with([name], family_at(path[:-1], data))):
        return f"{part.name} has none, unlike {listed(kinds, 6)} ({valid})"
    return valid


def _homes(path: Path, data: Any) -> Iterator[Path]:
    """Yield the paths where a misplaced key is valid: below its mapping, or else at the top level.

    Only standard keys count, because another name may mean something else here, as `num_workers` does in a fault.
    """
    inside = list(_inside(path[:-1], data))
    below = [(*inner, key) for inner in inside if (key := _own_key(path[-1], keys_at(inner, data)))]
    yield from below
    at_top = _own_key(path[-1], keys_at((), data))
    if at_top not in (None, "name") and not below and not _is_of_family(path, data):
        yield (str(at_top),)


def _inside(path: Path, data: Any) -> Iterator[Path]:
    """Yield the paths of the sections and specs in a mapping, and of the specs in these."""
    for name in keys_at(path, data).slots:
        if keys_at((*path, name), data).slots:
            yield (*path, name)
            yield from _inside((*path, name), data) if part_at((*path, name), data) else ()


def _own_key(name: object, keys: Keys) -> str | None:
    return next((key for key in keys.slots if plain(key) == plain(name)), None)


def _is_of_family(path: Path, data: Any) -> bool:
    return bool(_kinds_with([path[-1]], family_at(path[:-1], data)))


def _misspelt_key(name: object, path: Path, data: Any) -> str | None:
    """Return the standard key of which `name` is a typo, directly or through an alias."""
    keys, valid = keys_at(path, data), suggested_names_at(path, data)
    others = {other: key for other, meaning in keys.meanings.items() if isinstance(key := meaning, str)}
    found = misspelt(name, valid) or others.get(misspelt(name, others) or "")
    return found if found is not None and found.partition(".")[0] in valid else None


def _kinds_with(names: Iterable[object], family: Family | None) -> list[str]:
    """Return the built-in kinds of a family that accept all keys in `names`, aliases included."""
    parts = [] if family is None else [(part, keys_of_part(family, part)) for part in family if part.is_built_in]
    return [part.name for part, keys in parts if all(_is_taken(name, keys, part) for name in names)]


def _is_taken(name: object, keys: Keys, part: Part) -> bool:
    """Whether a part has a key. The translations of its family do not count, because they are tried on every part."""
    own = (plain(other) for other, meaning in each_name(names_of(part.factory).keys) if callable(meaning))
    return key_of(keys.meaning_of(name)) is not None or plain(name) in own


def about_missing_key(path: Path, data: Any) -> str:
    """Return the end of the message for a required key: its help, and an example if it has one."""
    slot = slot_at(path, data)
    text = "" if slot is None else re.sub(r"(?<!\.)\.$", "", slot.field.description or "")
    example = f"; write, for example, `{path[-1]}: {slot.example}`" if slot and slot.example else ""
    return f": {text}{example}" if text else example


# --- kinds ----------------------------------------------------------------------------------------------------


def about_missing_kind(path: Path, data: Any) -> str | None:
    """Return the message for a spec without a kind, if its keys narrow the choice."""
    spec, family = value_at(path, data), family_at(path, data)
    kinds = _kinds_with(spec, family) if isinstance(spec, Mapping) and spec else []
    if family is None or not kinds:
        return None
    return f"required: which {family.name} it is; your keys fit these kinds: {', '.join(kinds)}"


def about_unknown_kind(path: Path, data: Any) -> str | None:
    """Return the message for the spec at a path, whose kind is unknown; None if no spec belongs there."""
    family, kind = family_at(path, data), value_at((*path, KIND), data)
    if family is None:
        return None
    if path == ("codec",) and foreign_codec(data):  # before the strategies, whose `ccdc` is another algorithm
        return refusal_of_kind(advice_on_method(data), kind)
    unknown, valid = f"no {family.name} is called {shown(kind)}", ", ".join(part.name for part in family)
    for other in FAMILIES.values():
        if other.names.line and other is not family and (part := part_called(other, kind)):
            line = Template(other.names.line).substitute(value=f"{{kind: {_spelling(other, kind, part)}}}")
            return f"{unknown}; that is a kind of {other.name}: write `{line}` at the top level"
    if spec := next(_specs_with_choice(family, kind), None):
        return f"{unknown}; that is a choice within a {family.name}: write `{spec}` instead"
    if meant := misspelt_kind(family, kind):
        return f"{unknown}; did you mean {meant!r}? (valid: {valid})"
    return f"{unknown}; valid: {valid}{family.names.others and f'; {family.names.others}'}"


def _specs_with_choice(family: Family, word: str) -> Iterator[str]:
    """Yield the specs in which a word is the value of a part's first parameter that has choices, its main one."""
    for part in family:
        slots = keys_of_part(family, part).slots if part.is_built_in else {}
        key = next((key for key, slot in slots.items() if slot.choices), None)
        if key is not None:
            yield from (
                f"{{kind: {part.name}, {key}: {each}}}" for each in slots[key].choices if plain(each) == plain(word)
            )


def _spelling(family: Family, kind: str, part: Part) -> str:
    return kind.lower() if isinstance(family.meaning_of(kind), Preset) else part.name


def misspelt_kind(family: Family, kind: object) -> str | None:
    """Return the part or preset that a name is a typing error of."""
    known = {name: part.name for part in family for name in (*names_of(part.factory).kinds.split(), part.name)}
    known |= {name: name for name, entry in each_name(family.names.kinds) if isinstance(entry, Preset)}
    return known.get(misspelt(kind, known) or "")
