"""Rewrite a raw scenario in the standard spelling, by the names that parts and keys declare (see `base.names`).

There are two passes. The first only respells, and runs before and after each override, which thus finds the standard
keys. The second runs once, and resolves what depends on other keys, such as presets and `rounds`. Where two names set
one key, the later override wins; within one source, that is an error.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from psgdsim.base.names import WHOLE, Differs, Given, In, Meaning, Preset, Refusal, Translation, key_of, names_of, plain
from psgdsim.base.registry import Family, Part
from psgdsim.scenario.reading.advice import in_advice, refusal, refusal_of_kind
from psgdsim.scenario.reading.diagnostics import Problem
from psgdsim.scenario.reading.keys import (
    ABSENT,
    KIND,
    Keys,
    Slot,
    keys_at,
    keys_of_part,
    keys_of_section,
    part_called,
    value_at,
)
from psgdsim.scenario.spec import PartSpec, shorthand_kind
from psgdsim.scenario.yaml.document import Document, Path, path_of, path_text
from psgdsim.scenario.yaml.writer import as_yaml

NAMES_OF_KIND: Final = ("kind", "type", "name", "method", "algorithm")
"""The keys under which the files of other tools name a part."""

_PERCENT: Final = re.compile(r"\s*(\d{1,3}(?:\.\d{1,9})?)\s*%\s*")


def respell_top(document: Document) -> None:
    """Respell the keys at the top, which needs none of the plugins."""
    _Pass(document, is_last=False).rename((), document.data, keys_at((), document.data))
    if isinstance(module := document.data.get("plugins"), str):
        document.data["plugins"] = [module]
        document.copy_marks(("plugins",), ("plugins", 0))


def respell(document: Document) -> None:
    """Respell all keys, kinds and choices."""
    _Pass(document, is_last=False).mapping((), document.data, keys_at((), document.data))


def resolve_names(document: Document) -> list[Problem]:
    """Respell a document whose overrides have been applied, and return the names that are refused."""
    last = _Pass(document, is_last=True)
    last.mapping((), document.data, keys_at((), document.data))
    return list(last.problems.values())


class _Pass:
    """One walk through a document. Unknown names stay unchanged, for validation to report."""

    def __init__(self, document: Document, *, is_last: bool) -> None:
        self.document = document
        self.is_last = is_last
        self.problems: dict[Path, Problem] = {}

    # --- mappings ---

    def mapping(self, path: Path, data: dict[Any, Any], keys: Keys) -> None:
        """Respell a mapping recursively."""
        self.rename(path, data, keys)
        self._descend(path, data, keys)
        if self.is_last and self._translate(path, data, keys):
            self._descend(path, data, keys)

    def rename(self, path: Path, data: dict[Any, Any], keys: Keys) -> None:
        """Move each value to its standard key."""
        for name in [name for name in data if name not in keys.slots and name != KIND]:
            meaning = keys.meaning_of(name) or _dotted(name, keys)
            key = key_of(meaning)
            # A key at the top, such as `lr`, also holds for a section that an override brings.
            if key is not None and self.is_last and not path and self._is_obsolete(name, path_of(key)):
                self.document.notes[name,] = f"the new {path_of(key)[0]} drops the scenario's {name}"
                del data[name]
            elif key is not None and (self.is_last or path or "." not in key):
                self._move(path, data, name, path_of(key), _with_unit(data[name], meaning))
            elif isinstance(meaning, Differs):
                self._refuse((*path, name), refusal(meaning, data[name]))

    def _is_obsolete(self, name: str, key: Path) -> bool:
        """Whether an override has replaced the part of a top-level key by a part without that key."""
        is_replaced = self.document.precedence((key[0], KIND)) > self.document.precedence((name,))
        return len(key) > 1 and is_replaced and keys_at(key[:1], self.document.data).meaning_of(key[1]) is None

    def _descend(self, path: Path, data: dict[Any, Any], keys: Keys) -> None:
        for name, slot in keys.slots.items():
            if name in data:
                self._set(data, name, self._value((*path, name), data[name], slot, keys.values))

    def _translate(self, path: Path, data: dict[Any, Any], keys: Keys) -> bool:
        """Replace the keys that have a translation; return whether there was one."""
        before = dict(data)
        for name in before:
            if name in data and callable(meaning := keys.meaning_of(name)):
                self._translate_key(path, data, name, meaning)
        return data != before

    def _translate_key(self, path: Path, data: dict[Any, Any], name: str, translate: Translation) -> None:
        value, beside = data[name], {key: each for key, each in data.items() if key != name}
        is_override = self.document.precedence((*path, name)) > 0
        try:
            found = translate(Given(value, beside, self.document.data, is_override))
        except Refusal as error:
            self._refuse((*path, name), refusal(error.args[0], value))
            return
        if found == {name: value}:
            return
        self.document.is_respelled = True
        if not path and name in found:
            self.document.notes[name,] = f"{in_advice(value)} means {_as_keys(found)}"
        if WHOLE in found:
            data.clear()
            data.update(found[WHOLE])
            return
        del data[name]
        for key, each in found.items():
            self._put(path, data, name, path_of(key), each)

    # --- values ---

    def _value(self, path: Path, value: Any, slot: Slot, spellings: Mapping[str, str]) -> Any:
        if slot.family is not None and slot.family.supplied and slot.choices:
            return self._word_or_spec(path, value, slot, spellings)
        if slot.family is not None and slot.is_mixed:
            return value
        if slot.collection is None:
            return self._item(path, value, slot, spellings)
        if slot.collection is list and isinstance(value, dict | str) and slot.family is not None:
            self.document.copy_marks(path, (*path, 0))
            value = [value]
        if isinstance(value, list | tuple) and slot.collection is list:
            return type(value)(self._item((*path, i), each, slot, spellings) for i, each in enumerate(value))
        if isinstance(value, dict) and slot.collection is dict:
            return {name: self._item((*path, name), each, slot, spellings) for name, each in value.items()}
        return value

    def _word_or_spec(self, path: Path, value: Any, slot: Slot, spellings: Mapping[str, str]) -> Any:
        """Respell a choice; anything else is a spec. A user's part keeps its name, even if it spells a choice."""
        if isinstance(value, str) and slot.family is not None:
            meaning = slot.family.meaning_of(value)
            if not isinstance(meaning, Part) or meaning.name in slot.choices:
                return _choice(value, slot, spellings)
        return value if isinstance(value, list | tuple) else self._item(path, value, slot, spellings)

    def _item(self, path: Path, value: Any, slot: Slot, spellings: Mapping[str, str]) -> Any:
        if slot.family is not None:
            return self._spec(path, value, slot.family, may_be_null=slot.field.default is None)
        if slot.section is not None and isinstance(value, dict):
            self.mapping(path, value, keys_of_section(slot.section))
        return _choice(value, slot, spellings) if isinstance(value, str) else value

    def _spec(self, path: Path, value: Any, family: Family, *, may_be_null: bool) -> Any:
        spec = value if value is None and may_be_null else self._as_mapping(path, value, family)
        if not isinstance(spec, dict):
            return value
        kind = spec.get(KIND, shorthand_kind(family, spec))
        meaning = family.meaning_of(kind) if isinstance(kind, str) else None
        if isinstance(meaning, Differs):
            self._refuse((*path, KIND), refusal_of_kind(meaning, str(kind)), is_key=False)
        elif isinstance(meaning, Preset) and self.is_last:
            self._expand(path, spec, family, meaning)
        elif (part := part_called(family, kind)) is not None:
            if KIND in spec and isinstance(meaning, Part):
                self._set(spec, KIND, part.name)
            self._parameters(path, spec, family, part)
        if self.is_last and self.document.is_respelled and (part := part_called(family, spec.get(KIND))):
            self._note_defaults(path, spec, family, part)
        return spec

    def _note_defaults(self, path: Path, spec: dict[str, Any], family: Family, part: Part) -> None:
        """Note the defaults that differ from a library's, for a user who writes that library's names."""
        for key, theirs in names_of(part.factory).unlike.items():
            if key not in spec:
                ours = in_advice(keys_of_part(family, part).slots[key].field.default)
                self.document.notes[*path, key] = f"the default {key} of {part.name} is {ours} here, but {theirs}"

    def _parameters(self, path: Path, spec: dict[str, Any], family: Family, part: Part) -> None:
        kind = spec.get(KIND)
        self.mapping(path, spec, keys_of_part(family, part))
        if spec.get(KIND) != kind:  # a translation has chosen another part
            self.problems = {place: each for place, each in self.problems.items() if place[: len(path)] != path}
            self._spec(path, spec, family, may_be_null=False)

    def _as_mapping(self, path: Path, value: Any, family: Family) -> Any:
        """Return a spec as a mapping with a kind, if it has any known form."""
        if isinstance(value, dict):
            return value if KIND in value else self._with_kind(path, value, family)
        is_kind = isinstance(value, str) and family.meaning_of(value) is not None
        found = None if is_kind else family.names.bare(value)
        if found is None and isinstance(value, str):
            self.document.copy_marks(path, (*path, KIND))
            return {KIND: value}
        return found or value

    def _with_kind(self, path: Path, spec: dict[Any, Any], family: Family) -> dict[Any, Any]:
        """Read the forms `{type: adam, lr: 0.1}` and `{adam: {lr: 0.1}}`."""
        if shorthand_kind(family, spec) is not None:
            return spec
        [(first, inner), *others] = spec.items() or [("", None)]
        if not others and isinstance(inner, dict) and isinstance(first, str) and family.meaning_of(first):
            self.document.copy_marks((*path, first), path)
            return {**inner, KIND: first}
        named = (name for word in NAMES_OF_KIND for name in spec if plain(name) == word)
        if name := next((each for each in named if _is_kind(each, spec, family)), None):
            self._move(path, spec, name, (KIND,), spec[name])
        return spec

    def _expand(self, path: Path, spec: dict[str, Any], family: Family, preset: Preset) -> None:
        """Replace a preset by its part. The defaults are set last, so that keys and aliases win."""
        name, part = spec[KIND], family[preset.kind]
        self._set(spec, KIND, part.name)
        self.rename(path, spec, keys_of_part(family, part))
        for key, value in preset.fixed.items():
            if _set_default(spec, path_of(key), value) not in (value, ABSENT):
                advice = f"for another value, write `kind: {part.name}`"
                self._refuse((*path, *path_of(key)), f"{name} stands for {key}: {as_yaml(value)}; {advice}")
        self._parameters(path, spec, family, part)
        for key, value in preset.defaults.items():
            _set_default(spec, path_of(key), value)
        meant = {key: value_at(path_of(key), spec) for key in (*preset.fixed, *preset.defaults)}
        self.document.notes[path] = f"{name} means {part.name} with {_as_keys(meant)}"

    # --- changes ---

    def _set(self, data: dict[Any, Any], name: str, value: Any) -> None:
        self.document.is_respelled |= value is not data[name] and value != data[name]
        data[name] = value

    def _move(self, path: Path, data: dict[Any, Any], name: Any, key: Path, value: Any) -> None:
        """Move the value of `name` to `key`, unless the same source has given `key` another value."""
        self.document.is_respelled = True
        if self._put(path, data, name, key, value):
            del data[name]

    def _put(self, path: Path, data: dict[Any, Any], name: Any, key: Path, value: Any) -> bool:
        """Set `key` below a mapping on behalf of the alias `name`; return whether that succeeded."""
        parent = _parent(data, key)
        if parent is None:
            self._refuse((*path, name), f"stands for {path_text(key)}, but {key[0]} is no mapping")
            return False
        return self._merge((*path, name), (*path, *key), parent, value)

    def _merge(self, src: Path, dst: Path, parent: dict[Any, Any], value: Any) -> bool:
        old = parent.get(dst[-1])
        lead = self.document.precedence(src) - self.document.precedence(dst)
        if dst[-1] in parent and lead < 0:
            return True
        if old is None or old == value or lead > 0:
            parent[dst[-1]] = value
            self.document.move(src, dst)
            return True
        if isinstance(old, dict) and isinstance(value, dict) and not (KIND in old and KIND in value):
            return all(self._merge((*src, name), (*dst, name), old, each) for name, each in value.items())
        self._refuse(src, f"stands for {path_text(dst)}, which is already {in_advice(old)}; remove one of the two")
        return False

    def _refuse(self, path: Path, message: str, *, is_key: bool = True) -> None:
        self.problems[path] = Problem(path, message, is_key)


def _as_keys(values: Mapping[str, Any]) -> str:
    return ", ".join(f"{key}: {in_advice(value)}" for key, value in values.items())


def standard_setting(key: str, value: str) -> tuple[str, str]:
    """Return an override with its top-level key respelled; deeper keys depend on the parts.

    Example:
        >>> standard_setting("lr", "0.1"), standard_setting("rounds", "5")
        (('optimizer.learning_rate', '0.1'), ('max_steps', '5 rounds'))
    """
    keys = keys_at((), {})
    meaning = keys.meaning_of(key) or _dotted(key, keys)
    has_unit = isinstance(meaning, In) and value.strip().isdecimal()
    return key_of(meaning) or key, _with_unit(int(value), meaning) if has_unit else value


def standard_key(key: str) -> str:
    """Return the key of `standard_setting`."""
    return standard_setting(key, "")[0]


def _is_kind(name: str, spec: Mapping[str, Any], family: Family) -> bool:
    """Whether a key of a spec without a kind names its part; `name` and `algorithm` may also be parameters."""
    value = spec[name]
    return isinstance(value, str) and (plain(name) in NAMES_OF_KIND[:2] or family.meaning_of(value) is not None)


def _dotted(name: object, keys: Keys) -> str | None:
    """Return a key such as `optimizer.lr` with its first word in the standard spelling; None if it is no such key."""
    first, dot, rest = str(name).partition(".")
    key = key_of(keys.meaning_of(first))
    return f"{key}.{rest}" if key and dot and all(rest.split(".")) else None


def _with_unit(value: Any, meaning: Meaning | None) -> Any:
    return f"{value} {meaning.unit}" if isinstance(meaning, In) and type(value) in (int, float) else value


def _choice(text: str, slot: Slot, spellings: Mapping[str, str]) -> Any:
    """Return a choice in its standard spelling, and a percentage as a share."""
    if slot.is_share and (percent := _PERCENT.fullmatch(text)):
        return float(Decimal(percent[1]) / 100)
    if not slot.choices or text in slot.choices:
        return text
    wanted = (plain(text), plain(spellings.get(plain(text), text)))
    return next((choice for word in wanted for choice in slot.choices if plain(choice) == word), text)


def _parent(data: dict[Any, Any], key: Path) -> dict[Any, Any] | None:
    """Return the parent mapping of a key. Missing mappings are created, and bare kinds become mappings."""
    for part in key[:-1]:
        inner = data.get(part)
        if isinstance(inner, PartSpec):
            inner = inner.document()
        elif isinstance(inner, str):
            inner = {KIND: inner}
        if not isinstance(inner, dict | None):
            return None
        data[part] = inner or {}
        data = data[part]
    return data


def _set_default(data: dict[Any, Any], key: Path, value: Any) -> Any:
    """Set a key if it is missing, and return its value; `ABSENT` if the parent is not a mapping."""
    parent = _parent(data, key)
    return ABSENT if parent is None else parent.setdefault(key[-1], copy.deepcopy(value))
