"""Rewrite a raw scenario in standard spelling, by the aliases of parts and keys (`base.parts.aliases`).

There are two passes. The first only respells, and runs before and after each override, which thus finds the standard
keys. The second runs once, and resolves the aliases that depend on other keys, such as presets and `rounds`. Where two
names set one key, the later override wins; within one source, that is an error.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from psgdsim.base.errors import normalize_name
from psgdsim.base.parts.aliases import (
    WHOLE_MAPPING,
    AliasError,
    AliasInput,
    AliasTarget,
    PartPreset,
    RejectedAlias,
    Translation,
    UnitAlias,
    aliased_key,
    aliases_of,
)
from psgdsim.base.parts.registry import PartRegistry, RegisteredPart
from psgdsim.scenario.reading.advice import format_key_refusal, format_kind_refusal, short_yaml
from psgdsim.scenario.reading.diagnostics import ScenarioProblem
from psgdsim.scenario.reading.keys import (
    ABSENT,
    KIND,
    KeySchema,
    MappingSchema,
    find_part,
    keys_of_part,
    keys_of_section,
    schema_at_path,
    value_at,
)
from psgdsim.scenario.spec import PartSpec, shorthand_kind
from psgdsim.scenario.yaml.document import KeyPath, YamlDocument, parse_key_path, path_text
from psgdsim.scenario.yaml.writer import as_yaml

KIND_ALIASES: Final = ("kind", "type", "name", "method", "algorithm")
"""The keys under which the files of other tools name a part."""

_PERCENT: Final = re.compile(r"\s*(\d{1,3}(?:\.\d{1,9})?)\s*%\s*")


def respell_top(document: YamlDocument) -> None:
    """Respell the keys at the top, which needs none of the plugins."""
    _SpellingPass(document, is_last=False).rename((), document.data, schema_at_path((), document.data))
    if isinstance(module := document.data.get("plugins"), str):
        document.data["plugins"] = [module]
        document.copy_marks(("plugins",), ("plugins", 0))


def respell(document: YamlDocument) -> None:
    """Respell all keys, kinds and choices."""
    _SpellingPass(document, is_last=False).respell_mapping((), document.data, schema_at_path((), document.data))


def resolve_names(document: YamlDocument) -> list[ScenarioProblem]:
    """Respell a document whose overrides have been applied, and return the names that are refused."""
    last = _SpellingPass(document, is_last=True)
    last.respell_mapping((), document.data, schema_at_path((), document.data))
    return list(last.problems.values())


def resolved_spec(data: Any, path: KeyPath, spec: dict[str, Any], family: PartRegistry) -> dict[str, Any]:
    """Resolve the names in a spec that is meant for a path of a raw scenario, and return the spec."""
    resolved: dict[str, Any] = _SpellingPass(YamlDocument(data=data), is_last=True).respell_spec(
        path, spec, family, may_be_null=False
    )
    return resolved


class _SpellingPass:
    """One walk through a document. Unknown names stay unchanged, for validation to report."""

    def __init__(self, document: YamlDocument, *, is_last: bool) -> None:
        self.document = document
        self.is_last = is_last
        self.problems: dict[KeyPath, ScenarioProblem] = {}

    # --- mappings ---

    def respell_mapping(self, path: KeyPath, data: dict[Any, Any], keys: MappingSchema) -> None:
        """Respell a mapping recursively."""
        self.rename(path, data, keys)
        self._respell_children(path, data, keys)
        if self.is_last and self._translate_keys(path, data, keys):
            self._respell_children(path, data, keys)

    def rename(self, path: KeyPath, data: dict[Any, Any], keys: MappingSchema) -> None:
        """Move each value to its standard key."""
        for name in [name for name in data if name not in keys.slots and name != KIND]:
            meaning = keys.meaning_of(name) or _respell_dotted(name, keys)
            key = aliased_key(meaning)
            # A key at the top, such as `lr`, also holds for a section that an override brings.
            if key is not None and self.is_last and not path and self._is_obsolete(name, parse_key_path(key)):
                self.document.notes[name,] = f"the new {parse_key_path(key)[0]} drops the scenario's {name}"
                del data[name]
            elif key is not None and (self.is_last or path or "." not in key):
                self._move_key(path, data, name, parse_key_path(key), _with_unit(data[name], meaning))
            elif isinstance(meaning, RejectedAlias):
                self._add_problem((*path, name), format_key_refusal(meaning, data[name]))

    def _is_obsolete(self, name: str, key: KeyPath) -> bool:
        """Whether an override has replaced the part of a top-level key by a part without that key."""
        is_replaced = self.document.precedence((key[0], KIND)) > self.document.precedence((name,))
        return len(key) > 1 and is_replaced and schema_at_path(key[:1], self.document.data).meaning_of(key[1]) is None

    def _respell_children(self, path: KeyPath, data: dict[Any, Any], keys: MappingSchema) -> None:
        for name, slot in keys.slots.items():
            if name in data:
                self._set_value(data, name, self._respell_value((*path, name), data[name], slot, keys.values))

    def _translate_keys(self, path: KeyPath, data: dict[Any, Any], keys: MappingSchema) -> bool:
        """Replace the keys that have a translation; return whether there was one."""
        before = dict(data)
        for name in before:
            if name in data and callable(meaning := keys.meaning_of(name)):
                self._translate_key(path, data, name, meaning)
        return data != before

    def _translate_key(self, path: KeyPath, data: dict[Any, Any], name: str, translate: Translation) -> None:
        value, siblings = data[name], {key: item for key, item in data.items() if key != name}
        is_override = self.document.precedence((*path, name)) > 0
        try:
            translated = translate(AliasInput(value, siblings, self.document.data, is_override))
        except AliasError as error:
            self._add_problem((*path, name), format_key_refusal(error.args[0], value))
            return
        if translated == {name: value}:
            return
        self.document.is_respelled = True
        if not path and name in translated:
            self.document.notes[name,] = f"{short_yaml(value)} means {_format_keys(translated)}"
        if WHOLE_MAPPING in translated:
            data.clear()
            data.update(translated[WHOLE_MAPPING])
            return
        del data[name]
        for key, item in translated.items():
            self._set_aliased_key(path, data, name, parse_key_path(key), item)

    # --- values ---

    def _respell_value(self, path: KeyPath, value: Any, slot: KeySchema, spellings: Mapping[str, str]) -> Any:
        if slot.family is not None and slot.family.supplied and slot.choices:
            return self._respell_word_or_spec(path, value, slot, spellings)
        if slot.family is not None and slot.is_mixed:
            return value
        if slot.collection is None:
            return self._respell_item(path, value, slot, spellings)
        if slot.collection is list and isinstance(value, dict | str) and slot.family is not None:
            self.document.copy_marks(path, (*path, 0))
            value = [value]
        if isinstance(value, list | tuple) and slot.collection is list:
            return type(value)(self._respell_item((*path, i), item, slot, spellings) for i, item in enumerate(value))
        if isinstance(value, dict) and slot.collection is dict:
            return {name: self._respell_item((*path, name), item, slot, spellings) for name, item in value.items()}
        return value

    def _respell_word_or_spec(self, path: KeyPath, value: Any, slot: KeySchema, spellings: Mapping[str, str]) -> Any:
        """Respell a choice; anything else is a spec. A user's part is never renamed, even if spelt like a choice."""
        if isinstance(value, str) and slot.family is not None:
            meaning = slot.family.resolve_kind(value)
            if not isinstance(meaning, RegisteredPart) or meaning.name in slot.choices:
                return _respell_choice(value, slot, spellings)
        return value if isinstance(value, list | tuple) else self._respell_item(path, value, slot, spellings)

    def _respell_item(self, path: KeyPath, value: Any, slot: KeySchema, spellings: Mapping[str, str]) -> Any:
        if slot.family is not None:
            return self.respell_spec(path, value, slot.family, may_be_null=slot.field.default is None)
        if slot.section is not None and isinstance(value, dict):
            self.respell_mapping(path, value, keys_of_section(slot.section))
        return _respell_choice(value, slot, spellings) if isinstance(value, str) else value

    def respell_spec(self, path: KeyPath, value: Any, family: PartRegistry, *, may_be_null: bool) -> Any:
        """Respell a spec, in any of its forms."""
        spec = value if value is None and may_be_null else self._spec_as_mapping(path, value, family)
        if not isinstance(spec, dict):
            return value
        kind = spec.get(KIND, shorthand_kind(family, spec))
        meaning = family.resolve_kind(kind) if isinstance(kind, str) else None
        if isinstance(meaning, RejectedAlias):
            self._add_problem((*path, KIND), format_kind_refusal(meaning, str(kind)), is_key=False)
        elif isinstance(meaning, PartPreset) and self.is_last:
            self._expand_preset(path, spec, family, meaning)
        elif (part := find_part(family, kind)) is not None:
            if KIND in spec and isinstance(meaning, RegisteredPart):
                self._set_value(spec, KIND, part.name)
            self._respell_parameters(path, spec, family, part)
        if self.is_last and self.document.is_respelled and (part := find_part(family, spec.get(KIND))):
            self._note_defaults(path, spec, family, part)
        return spec

    def _note_defaults(self, path: KeyPath, spec: dict[str, Any], family: PartRegistry, part: RegisteredPart) -> None:
        """Note the defaults that differ from a library's, for a user who writes that library's names."""
        for key, library_default in aliases_of(part.factory).library_defaults.items():
            if key not in spec:
                default = short_yaml(keys_of_part(family, part).slots[key].field.default)
                self.document.notes[*path, key] = (
                    f"the default {key} of {part.name} is {default} here, but {library_default}"
                )

    def _respell_parameters(
        self, path: KeyPath, spec: dict[str, Any], family: PartRegistry, part: RegisteredPart
    ) -> None:
        kind = spec.get(KIND)
        self.respell_mapping(path, spec, keys_of_part(family, part))
        if spec.get(KIND) != kind:  # a translation has chosen another part
            self.problems = {place: problem for place, problem in self.problems.items() if place[: len(path)] != path}
            self.respell_spec(path, spec, family, may_be_null=False)

    def _spec_as_mapping(self, path: KeyPath, value: Any, family: PartRegistry) -> Any:
        """Return a spec as a mapping with a kind, if the spec has a known form."""
        if isinstance(value, dict):
            return value if KIND in value else self._with_kind_key(path, value, family)
        is_kind = isinstance(value, str) and family.resolve_kind(value) is not None
        spec = None if is_kind else family.names.parse_shorthand(value)
        if spec is None and isinstance(value, str):
            self.document.copy_marks(path, (*path, KIND))
            return {KIND: value}
        return spec or value

    def _with_kind_key(self, path: KeyPath, spec: dict[Any, Any], family: PartRegistry) -> dict[Any, Any]:
        """Read the forms `{type: adam, lr: 0.1}` and `{adam: {lr: 0.1}}`."""
        if shorthand_kind(family, spec) is not None:
            return spec
        [(first, inner), *others] = spec.items() or [("", None)]
        if not others and isinstance(inner, dict) and isinstance(first, str) and family.resolve_kind(first):
            self.document.copy_marks((*path, first), path)
            return {**inner, KIND: first}
        named = (name for word in KIND_ALIASES for name in spec if normalize_name(name) == word)
        if name := next((key for key in named if _is_kind_key(key, spec, family)), None):
            self._move_key(path, spec, name, (KIND,), spec[name])
        return spec

    def _expand_preset(self, path: KeyPath, spec: dict[str, Any], family: PartRegistry, preset: PartPreset) -> None:
        """Replace a preset by its part. The defaults are set last, so that keys and aliases win."""
        name, part = spec[KIND], family[preset.kind]
        self._set_value(spec, KIND, part.name)
        self.rename(path, spec, keys_of_part(family, part))
        for key, value in preset.fixed.items():
            if _set_default(spec, parse_key_path(key), value) not in (value, ABSENT):
                advice = f"for another value, write `kind: {part.name}`"
                self._add_problem((*path, *parse_key_path(key)), f"{name} stands for {key}: {as_yaml(value)}; {advice}")
        self._respell_parameters(path, spec, family, part)
        for key, value in preset.defaults.items():
            _set_default(spec, parse_key_path(key), value)
        meant = {key: value_at(parse_key_path(key), spec) for key in (*preset.fixed, *preset.defaults)}
        self.document.notes[path] = f"{name} means {part.name} with {_format_keys(meant)}"

    # --- changes ---

    def _set_value(self, data: dict[Any, Any], name: str, value: Any) -> None:
        self.document.is_respelled |= value is not data[name] and value != data[name]
        data[name] = value

    def _move_key(self, path: KeyPath, data: dict[Any, Any], name: Any, key: KeyPath, value: Any) -> None:
        """Move the value of `name` to `key`, unless the same source has given `key` another value."""
        self.document.is_respelled = True
        if self._set_aliased_key(path, data, name, key, value):
            del data[name]

    def _set_aliased_key(self, path: KeyPath, data: dict[Any, Any], name: Any, key: KeyPath, value: Any) -> bool:
        """Set `key` below a mapping on behalf of the alias `name`; return whether that succeeded."""
        parent = _ensure_parent(data, key)
        if parent is None:
            self._add_problem((*path, name), f"stands for {path_text(key)}, but {key[0]} is no mapping")
            return False
        return self._merge_value((*path, name), (*path, *key), parent, value)

    def _merge_value(self, src: KeyPath, dst: KeyPath, parent: dict[Any, Any], value: Any) -> bool:
        old = parent.get(dst[-1])
        lead = self.document.precedence(src) - self.document.precedence(dst)
        if dst[-1] in parent and lead < 0:
            return True
        if old is None or old == value or lead > 0:
            parent[dst[-1]] = value
            self.document.move(src, dst)
            return True
        if isinstance(old, dict) and isinstance(value, dict) and not (KIND in old and KIND in value):
            return all(self._merge_value((*src, name), (*dst, name), old, item) for name, item in value.items())
        self._add_problem(
            src, f"stands for {path_text(dst)}, which is already {short_yaml(old)}; remove one of the two"
        )
        return False

    def _add_problem(self, path: KeyPath, message: str, *, is_key: bool = True) -> None:
        self.problems[path] = ScenarioProblem(path, message, is_key)


def _format_keys(values: Mapping[str, Any]) -> str:
    return ", ".join(f"{key}: {short_yaml(value)}" for key, value in values.items())


def standard_setting(key: str, value: str) -> tuple[str, str]:
    """Return an override with the top-level key respelled; deeper keys depend on the parts.

    Example:
        >>> standard_setting("lr", "0.1"), standard_setting("rounds", "5")
        (('optimizer.learning_rate', '0.1'), ('max_steps', '5 rounds'))
    """
    keys = schema_at_path((), {})
    meaning = keys.meaning_of(key) or _respell_dotted(key, keys)
    has_unit = isinstance(meaning, UnitAlias) and value.strip().isdecimal()
    return aliased_key(meaning) or key, _with_unit(int(value), meaning) if has_unit else value


def standard_key(key: str) -> str:
    """Return the key of `standard_setting`."""
    return standard_setting(key, "")[0]


def _is_kind_key(name: str, spec: Mapping[str, Any], family: PartRegistry) -> bool:
    """Whether a key of a spec without a kind names the part; `name` and `algorithm` may also be parameters."""
    value = spec[name]
    return isinstance(value, str) and (
        normalize_name(name) in KIND_ALIASES[:2] or family.resolve_kind(value) is not None
    )


def _respell_dotted(name: object, keys: MappingSchema) -> str | None:
    """Return a key such as `optimizer.lr` with the first word in standard spelling; None for other names."""
    first, dot, rest = str(name).partition(".")
    key = aliased_key(keys.meaning_of(first))
    return f"{key}.{rest}" if key and dot and all(rest.split(".")) else None


def _with_unit(value: Any, meaning: AliasTarget | None) -> Any:
    return f"{value} {meaning.unit}" if isinstance(meaning, UnitAlias) and type(value) in (int, float) else value


def _respell_choice(text: str, slot: KeySchema, spellings: Mapping[str, str]) -> Any:
    """Return a choice in the standard spelling, and a percentage as a share."""
    if slot.is_share and (percent := _PERCENT.fullmatch(text)):
        return float(Decimal(percent[1]) / 100)
    if not slot.choices or text in slot.choices:
        return text
    wanted = (normalize_name(text), normalize_name(spellings.get(normalize_name(text), text)))
    return next((choice for word in wanted for choice in slot.choices if normalize_name(choice) == word), text)


def _ensure_parent(data: dict[Any, Any], key: KeyPath) -> dict[Any, Any] | None:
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


def _set_default(data: dict[Any, Any], key: KeyPath, value: Any) -> Any:
    """Set a key if missing, and return the key's value; `ABSENT` if the parent is not a mapping."""
    parent = _ensure_parent(data, key)
    return ABSENT if parent is None else parent.setdefault(key[-1], copy.deepcopy(value))
