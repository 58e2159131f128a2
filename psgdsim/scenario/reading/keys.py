"""Look up the valid keys, their other names and the spec families at any path of a raw scenario document."""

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

from psgdsim.base.names import FamilyNames, Meaning, Preset, each_name, key_of, names_of, plain
from psgdsim.base.registry import Family, Part
from psgdsim.base.settings import Settings
from psgdsim.compat.keys import is_old_field
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, SpecOf, parameters_model, shorthand_kind
from psgdsim.scenario.yaml.document import Path

ABSENT: Final = object()
"""The result of `child` for a missing entry, as distinct from null."""

KIND: Final = "kind"


@dataclass(frozen=True)
class Slot:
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
    family: Family | None
    section: type | None
    collection: type | None
    choices: tuple[str, ...]
    is_share: bool
    is_mixed: bool
    example: str


@dataclass(frozen=True)
class Keys:
    """The keys of a mapping, except `kind`.

    Attributes:
        slots: the standard keys.
        meanings: the meaning of each alias and standard key, by normalised name.
        values: the standard choice for each alias of a choice, by normalised name.
    """

    slots: Mapping[str, Slot] = field(default_factory=dict)
    meanings: Mapping[str, Meaning] = field(default_factory=dict)
    values: Mapping[str, str] = field(default_factory=dict)

    def meaning_of(self, name: object) -> Meaning | None:
        """Return the standard key or other meaning of a name; None if the name is unknown."""
        meaning = self.meanings.get(plain(name))
        return str(name) if name in self.slots and not callable(meaning) else meaning


_OF_PARTS: Final = WeakKeyDictionary[Part, Keys]()


def keys_of_part(family: Family, part: Part) -> Keys:
    """Return the parameters of a part."""
    if part not in _OF_PARTS:
        _OF_PARTS[part] = _keys(parameters_model(part).model_fields, part.factory, family.names)
    return _OF_PARTS[part]


@cache
def keys_of_section(section: type) -> Keys:
    """Return the keys of a section's class, or of `Scenario`."""
    if is_typeddict(section):
        hints = get_type_hints(section, include_extras=True)
        fields = {name: FieldInfo.from_annotation(_given(hint)) for name, hint in hints.items()}
    else:
        fields = section.model_fields  # type: ignore[attr-defined]
    return _keys(fields, section, FamilyNames())


def _given(hint: Any) -> Any:
    """Unwrap `NotRequired` from a type hint."""
    return get_args(hint)[0] if get_origin(hint) is NotRequired else hint


def _keys(fields: Mapping[str, FieldInfo], owner: object, shared: FamilyNames) -> Keys:
    """Build the schema of `fields`. The owner's keys and aliases override the family's aliases."""
    of_family = [(name, each) for name, each in each_name(shared.keys) if _applies(each, fields)]
    declared = [*of_family, *zip(fields, fields, strict=True), *each_name(names_of(owner).keys)]
    return Keys(
        {name: _slot(each) for name, each in fields.items()},
        {plain(name): meaning for name, meaning in declared},
        {plain(name): value for name, value in each_name(shared.values)},
    )


def _applies(meaning: Meaning, fields: Mapping[str, FieldInfo]) -> bool:
    key = key_of(meaning)
    return key is None or key.partition(".")[0] in fields


def _slot(info: FieldInfo) -> Slot:
    inside = list(_types_in(Annotated[(info.annotation, None, *info.metadata)]))
    family = next((each.family for each in inside if isinstance(each, SpecOf)), None)
    sections = (
        each for each in inside if isinstance(each, type) and (issubclass(each, Settings) or is_typeddict(each))
    )
    section = next(sections, None)
    origins = {get_origin(each) for each in inside} if family or section else set()
    words = (word for each in inside if get_origin(each) is Literal for word in get_args(each))
    bounds = {getattr(each, name, None) for each in inside for name in ("le", "lt")}
    schemas = (each.json_schema or {} for each in inside if isinstance(each, WithJsonSchema))
    collection: type | None = dict if dict in origins else None
    if origins & {list, tuple}:
        collection = list
    return Slot(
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
    unions = (get_args(each) for each in inside if get_origin(each) in (Union, UnionType))
    collections = [each for each in inside if get_origin(each) in (list, tuple, dict)]
    return len(collections) > 1 or any(len(members) - (NoneType in members) > 1 for members in unions)


def _types_in(annotation: Any) -> Iterator[Any]:
    """Yield an annotation, and all types and markers inside it."""
    yield annotation
    if get_origin(annotation) is not Literal:
        for each in annotation.metadata if isinstance(annotation, FieldInfo) else get_args(annotation):
            yield from _types_in(each)


def keys_at(path: Path, data: Any) -> Keys:
    """Return the keys of the mapping that belongs at a path; none if that is unknown.

    Args:
        path: keys and indices from the top.
        data: the raw document; its kinds determine which keys are valid below them.
    """
    if not path:
        return keys_of_section(Scenario)
    slot = _slot_of_mapping(path, data)
    if slot is not None and slot.family is not None:
        part = part_called(slot.family, _written_kind(slot, value_at(path, data)))
        return Keys() if part is None else keys_of_part(slot.family, part)
    return Keys() if slot is None or slot.section is None else keys_of_section(slot.section)


def slot_at(path: Path, data: Any) -> Slot | None:
    """Return the schema of the key at a path; None if the key is not a standard one."""
    return keys_at(path[:-1], data).slots.get(str(path[-1])) if path else None


def _slot_of_mapping(path: Path, data: Any) -> Slot | None:
    """Return the schema of a single value at a path; an item has its collection's schema."""
    outer = slot_at(path[:-1], data)
    if outer is not None and outer.collection is not None:
        return outer
    slot = slot_at(path, data)
    return None if slot is None or slot.collection is not None else slot


def family_at(path: Path, data: Any) -> Family | None:
    """Return the family of the spec that belongs at a path, or None if no spec belongs there."""
    slot = _slot_of_mapping(path, data)
    return None if slot is None else slot.family


def part_at(path: Path, data: Any) -> Part | None:
    """Return the part of the spec at a path, or of the key's default if it is missing; otherwise None."""
    slot = _slot_of_mapping(path, data)
    if slot is None or slot.family is None:
        return None
    return part_called(slot.family, _written_kind(slot, value_at(path, data)))


def part_called(family: Family, kind: object) -> Part | None:
    """Return the part that a kind names, also as a preset; otherwise None."""
    found = family.meaning_of(kind) if isinstance(kind, str) else None
    if isinstance(found, Preset):
        return family[found.kind]
    return found if isinstance(found, Part) else None


def _written_kind(slot: Slot, value: Any) -> object:
    value = slot.field.default if value is None else value
    if isinstance(value, PartSpec):
        return value.kind
    if isinstance(value, Mapping) and slot.family is not None:
        return value.get(KIND) or shorthand_kind(slot.family, value)
    return None


def value_at(path: Path, data: Any) -> Any:
    """Return the value at a path, or None."""
    for part in path:
        data = child(data, part)
    return None if data is ABSENT else data


def child(value: Any, part: str | int) -> Any:
    """Return the entry of a mapping or list at a key or index, or `ABSENT` if there is none."""
    if isinstance(value, Mapping):
        return value.get(part, ABSENT)
    if isinstance(value, list | tuple) and isinstance(part, int) and part < len(value):
        return value[part]
    return ABSENT


def names_at(path: Path, data: Any) -> list[str]:
    """Return the standard keys of the mapping at a path."""
    names = list(keys_at(path, data).slots)
    return names if family_at(path, data) is None else [KIND, *names]


def suggested_names_at(path: Path, data: Any) -> list[str]:
    """Return the keys that a message may suggest at a path, which excludes deprecated keys."""
    old = {name for name, slot in keys_at(path, data).slots.items() if is_old_field(slot.field)}
    return [name for name in names_at(path, data) if name not in old]
