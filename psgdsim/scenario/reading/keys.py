"""Look up the valid keys, aliases and spec families at any path of a raw scenario document."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NotRequired, Union, get_args, get_origin
from weakref import WeakKeyDictionary

from pydantic import WithJsonSchema
from pydantic.fields import FieldInfo
from typing_extensions import get_type_hints, is_typeddict

from psgdsim.base.errors import normalize_name
from psgdsim.base.parts.aliases import AliasTarget, FamilyAliases, PartPreset, aliased_key, aliases_of, iter_aliases
from psgdsim.base.parts.registry import PartRegistry, RegisteredPart
from psgdsim.base.parts.settings import Settings
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, SpecOf, parameters_model, shorthand_kind
from psgdsim.scenario.yaml.document import KeyPath

ABSENT: Final = object()
"""The result of `child_at` for a missing entry, as distinct from null."""

KIND: Final = "kind"


@dataclass(frozen=True)
class KeySchema:
    """The values that one key accepts.

    Attributes:
        field: the key's pydantic field.
        family: the family of the specs that the key holds, if any.
        section: the class of the mappings with fixed keys that the key holds, if any.
        collection: `list` or `dict` if the key holds several specs or sections.
        choices: the literal strings that the key accepts.
        is_share: whether the value is a number of at most 1.
        is_mixed: whether the value has several forms, such as a spec or a word, which makes an alias ambiguous.
        example: a value with its unit, if the key is a quantity.
    """

    field: FieldInfo
    family: PartRegistry | None
    section: type | None
    collection: type | None
    choices: tuple[str, ...]
    is_share: bool
    is_mixed: bool
    example: str


@dataclass(frozen=True)
class MappingSchema:
    """The keys of a mapping, except `kind`.

    Attributes:
        slots: the standard keys.
        meanings: the meaning of each alias and standard key, by normalised name.
        values: the standard choice for each alias of a choice, by normalised name.
    """

    slots: Mapping[str, KeySchema] = field(default_factory=dict)
    meanings: Mapping[str, AliasTarget] = field(default_factory=dict)
    values: Mapping[str, str] = field(default_factory=dict)

    def meaning_of(self, name: object) -> AliasTarget | None:
        """Return the standard key or other meaning of a name; None if the name is unknown."""
        meaning = self.meanings.get(normalize_name(name))
        return str(name) if name in self.slots and not callable(meaning) else meaning


_KEYS_BY_PART: Final = WeakKeyDictionary[RegisteredPart, MappingSchema]()


def keys_of_part(family: PartRegistry, part: RegisteredPart) -> MappingSchema:
    """Return the parameters of a part."""
    if part not in _KEYS_BY_PART:
        _KEYS_BY_PART[part] = _mapping_schema(parameters_model(part).model_fields, part.factory, family.names)
    return _KEYS_BY_PART[part]


@cache
def keys_of_section(section: type) -> MappingSchema:
    """Return the keys of a section's class, or of `Scenario`."""
    if is_typeddict(section):
        hints = get_type_hints(section, include_extras=True)
        fields = {name: FieldInfo.from_annotation(_unwrap_optional(hint)) for name, hint in hints.items()}
    else:
        fields = section.model_fields  # type: ignore[attr-defined]
    return _mapping_schema(fields, section, FamilyAliases())


def _unwrap_optional(hint: Any) -> Any:
    """Unwrap `NotRequired` from a type hint."""
    return get_args(hint)[0] if get_origin(hint) is NotRequired else hint


def _mapping_schema(fields: Mapping[str, FieldInfo], owner: object, shared: FamilyAliases) -> MappingSchema:
    """Build the schema of `fields`. The owner's keys and aliases override the family's aliases."""
    family_aliases = [(name, meaning) for name, meaning in iter_aliases(shared.keys) if _alias_applies(meaning, fields)]
    declared = [*family_aliases, *zip(fields, fields, strict=True), *iter_aliases(aliases_of(owner).keys)]
    return MappingSchema(
        {name: _key_schema(info) for name, info in fields.items()},
        {normalize_name(name): meaning for name, meaning in declared},
        {normalize_name(name): value for name, value in iter_aliases(shared.values)},
    )


def _alias_applies(meaning: AliasTarget, fields: Mapping[str, FieldInfo]) -> bool:
    key = aliased_key(meaning)
    return key is None or key.partition(".")[0] in fields


def _key_schema(info: FieldInfo) -> KeySchema:
    inside = list(_nested_types(Annotated[(info.annotation, None, *info.metadata)]))
    family = next((hint.family for hint in inside if isinstance(hint, SpecOf)), None)
    sections = (
        hint for hint in inside if isinstance(hint, type) and (issubclass(hint, Settings) or is_typeddict(hint))
    )
    section = next(sections, None)
    origins = {get_origin(hint) for hint in inside} if family or section else set()
    words = (word for hint in inside if get_origin(hint) is Literal for word in get_args(hint))
    bounds = {getattr(hint, name, None) for hint in inside for name in ("le", "lt")}
    schemas = (hint.json_schema or {} for hint in inside if isinstance(hint, WithJsonSchema))
    collection: type | None = dict if dict in origins else None
    if origins & {list, tuple}:
        collection = list
    return KeySchema(
        info,
        family,
        section,
        collection,
        tuple(word for word in words if isinstance(word, str)),
        is_share=1 in bounds and str not in inside,
        is_mixed=_is_mixed(inside),
        example=next((example for schema in schemas for example in schema.get("examples", ())), ""),
    )


def _is_mixed(inside: list[Any]) -> bool:
    unions = (get_args(hint) for hint in inside if get_origin(hint) in (Union, UnionType))
    collections = [hint for hint in inside if get_origin(hint) in (list, tuple, dict)]
    return len(collections) > 1 or any(len(members) - (NoneType in members) > 1 for members in unions)


def _nested_types(annotation: Any) -> Iterator[Any]:
    """Yield an annotation, and all nested types and markers."""
    yield annotation
    if get_origin(annotation) is not Literal:
        for hint in annotation.metadata if isinstance(annotation, FieldInfo) else get_args(annotation):
            yield from _nested_types(hint)


def schema_at_path(path: KeyPath, data: Any) -> MappingSchema:
    """Return the keys of the mapping that belongs at a path; none if that is unknown.

    Args:
        path: keys and indices from the top.
        data: the raw document; each spec's kind determines the valid keys of that spec.
    """
    if not path:
        return keys_of_section(Scenario)
    slot = _item_schema_at(path, data)
    if slot is not None and slot.family is not None:
        part = find_part(slot.family, _written_kind(slot, value_at(path, data)))
        return MappingSchema() if part is None else keys_of_part(slot.family, part)
    return MappingSchema() if slot is None or slot.section is None else keys_of_section(slot.section)


def key_schema_at(path: KeyPath, data: Any) -> KeySchema | None:
    """Return the schema of the key at a path; None if the key is not standard."""
    return schema_at_path(path[:-1], data).slots.get(str(path[-1])) if path else None


def _item_schema_at(path: KeyPath, data: Any) -> KeySchema | None:
    """Return the schema of a single value at a path; an item has its collection's schema."""
    outer = key_schema_at(path[:-1], data)
    if outer is not None and outer.collection is not None:
        return outer
    slot = key_schema_at(path, data)
    return None if slot is None or slot.collection is not None else slot


def family_at(path: KeyPath, data: Any) -> PartRegistry | None:
    """Return the family of the spec that belongs at a path, or None if no spec belongs there."""
    slot = _item_schema_at(path, data)
    return None if slot is None else slot.family


def part_at(path: KeyPath, data: Any) -> RegisteredPart | None:
    """Return the part of the spec at a path, or of the key's default if the spec is missing; otherwise None."""
    slot = _item_schema_at(path, data)
    if slot is None or slot.family is None:
        return None
    return find_part(slot.family, _written_kind(slot, value_at(path, data)))


def find_part(family: PartRegistry, kind: object) -> RegisteredPart | None:
    """Return the part that a kind names, also as a preset; otherwise None."""
    meaning = family.resolve_kind(kind) if isinstance(kind, str) else None
    if isinstance(meaning, PartPreset):
        return family[meaning.kind]
    return meaning if isinstance(meaning, RegisteredPart) else None


def _written_kind(slot: KeySchema, value: Any) -> object:
    value = slot.field.default if value is None else value
    if isinstance(value, PartSpec):
        return value.kind
    if isinstance(value, Mapping) and slot.family is not None:
        return value.get(KIND) or shorthand_kind(slot.family, value)
    return None


def value_at(path: KeyPath, data: Any) -> Any:
    """Return the value at a path, or None."""
    for part in path:
        data = child_at(data, part)
    return None if data is ABSENT else data


def child_at(value: Any, part: str | int) -> Any:
    """Return the entry of a mapping or list at a key or index, or `ABSENT` if there is none."""
    if isinstance(value, Mapping):
        return value.get(part, ABSENT)
    if isinstance(value, list | tuple) and isinstance(part, int) and part < len(value):
        return value[part]
    return ABSENT


def key_names_at(path: KeyPath, data: Any) -> list[str]:
    """Return the standard keys of the mapping at a path."""
    names = list(schema_at_path(path, data).slots)
    return names if family_at(path, data) is None else [KIND, *names]
