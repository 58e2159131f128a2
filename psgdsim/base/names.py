"""Aliases: the names that libraries and papers use for parts and keys, and their meaning in psgdsim.

A name that can mean only one thing is accepted. One that means something slightly different is refused, with the line
to write instead. Names are compared without regard to letter case, dashes and underscores.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

Named = TypeVar("Named")
Value = TypeVar("Value")

WHOLE: Final = ""
"""In the result of a `Translation`, the key whose value replaces the whole mapping."""

FLOAT_TYPES: Final = {"fp32 float": "float32", "fp16 half": "float16", "bf16": "bfloat16", "amp": "mixed"}
"""Other spellings of the choices of a `dtype`."""

_ATTRIBUTE: Final = "_other_names"


class Differs(NamedTuple):
    """A name that is refused. `$value` in a line stands for the value that was given.

    Attributes:
        why: how its meaning differs, or that psgdsim lacks it. If it ends with a comma, the advice continues it.
        write: what to write in its place: keys of the same mapping, or for a kind, a spec.
        at_top: what to write at the top of the scenario instead; a key may be dotted.
        is_exact: whether the numbers in these lines follow from the scenario; otherwise they are examples.
    """

    why: str
    write: str = ""
    at_top: str = ""
    is_exact: bool = False


class Refusal(ValueError):
    """A `Translation` cannot read a value; its argument is a `Differs`."""


class In(NamedTuple):
    """A key whose name holds the unit: `bucket_cap_mb: 25` is `In("bucket_size", "MiB")`."""

    key: str
    unit: str


class Given(NamedTuple):
    """A value as the user wrote it.

    Attributes:
        value: the value.
        beside: the other keys of its mapping.
        scenario: the whole raw scenario.
        is_override: whether an override has set it.
    """

    value: Any
    beside: Mapping[str, Any]
    scenario: Mapping[str, Any]
    is_override: bool = False

    @property
    def number(self) -> Any:
        """The value, which must be a finite number above 0."""
        if type(self.value) not in (int, float) or not 0 < self.value < 1e30:
            raise Refusal(Differs("expected a number above 0; got $value"))
        return self.value


Translation = Callable[[Given], Mapping[str, Any]]
"""Returns the keys, perhaps dotted, that a value stands for; or raises `Refusal`. The manual has its docstring."""

Meaning = str | In | Differs | Translation
"""The target of an alias. A string is the standard key, dotted if it is nested."""


@dataclass(frozen=True)
class Preset:
    """A name for a part with some of its parameters; their keys may be dotted.

    Attributes:
        kind: the part.
        fixed: the parameters that the name stands for.
        defaults: further parameters, which a scenario may change.
        title: the name in papers, if results should use it.
    """

    kind: str
    fixed: Mapping[str, Any] = field(default_factory=dict)
    defaults: Mapping[str, Any] = field(default_factory=dict)
    title: str = ""

    @property
    def keys(self) -> set[str]:
        """The part's parameters that the preset sets."""
        return {key.partition(".")[0] for key in (*self.fixed, *self.defaults)}


@dataclass(frozen=True)
class Names:
    """The aliases of a part or a section. One entry of a table may list several, separated by spaces.

    Attributes:
        kinds: the other names of a part itself.
        keys: the target of each alias of a key. A standard key may have a `Translation`, too.
        unlike: for parameters whose default differs from a library's, the library and its default.
    """

    kinds: str = ""
    keys: Mapping[str, Meaning] = field(default_factory=dict)
    unlike: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class FamilyNames:
    """The aliases of a family that belong to no single part.

    Attributes:
        kinds: its presets, and the methods that it lacks.
        keys: aliases of keys. They apply to every part that has the standard key, including users' parts.
        values: other spellings of choices, such as `fp16`, wherever the standard one is a choice.
        bare: reads a value that is neither a kind nor a mapping, such as a time; None if it cannot.
        line: how a scenario names the spec `$value`, for the advice on a kind in the wrong place.
        others: the advice on a kind that is unknown, besides the list of valid ones.
    """

    kinds: Mapping[str, Preset | Differs] = field(default_factory=dict)
    keys: Mapping[str, Meaning] = field(default_factory=dict)
    values: Mapping[str, str] = field(default_factory=dict)
    bare: Callable[[Any], dict[str, Any] | None] = lambda _value: None
    line: str = ""
    others: str = ""


def also_called(
    kinds: str = "", keys: Mapping[str, Meaning] | None = None, unlike: Mapping[str, str] | None = None
) -> Callable[[Named], Named]:
    """Return a decorator that declares other names for a part and its parameters; put it below the one that registers.

    Args:
        kinds: other names of the part, between spaces.
        keys: for other names of parameters, between spaces, the parameter that they stand for.
        unlike: for parameters with another default elsewhere, a text such as `0.01 in PyTorch`. A scenario that uses
            other names, and leaves such a parameter out, gets a note.

    Example:
        >>> @also_called("halving", {"n repeats": "times"})
        ... def halve(times: int = 1): ...
        >>> dict(each_name(names_of(halve).keys))
        {'n': 'times', 'repeats': 'times'}
    """

    def decorate(named: Named) -> Named:
        setattr(named, _ATTRIBUTE, Names(kinds, keys or {}, unlike or {}))
        return named

    return decorate


def names_of(named: object) -> Names:
    """Return the aliases that `also_called` has declared for a factory or a class."""
    return getattr(named, _ATTRIBUTE, Names())


def each_name(table: Mapping[str, Value]) -> Iterator[tuple[str, Value]]:
    """Yield `(alias, entry)` for each of the space-separated aliases in a table's keys."""
    for names, entry in table.items():
        for name in names.split():
            yield name, entry


def plain(name: object) -> str:
    """Return a name in the form in which names are compared.

    Example:
        >>> plain("Top-K") == plain("top_k")
        True
    """
    return re.sub(r"[-_ ]", "", str(name)).lower()


def key_of(meaning: Meaning | None) -> str | None:
    """Return the standard key if an alias only renames a key; otherwise None."""
    if isinstance(meaning, In):
        return meaning.key
    return meaning if isinstance(meaning, str) else None


def as_list(key: str) -> Translation:
    """Return a translation that accepts one integer for a list: `hidden: 32` is `hidden: [32]`."""

    def translate(given: Given) -> dict[str, Any]:
        """Read a single number as a list of one."""
        return {key: [given.value] if type(given.value) is int else given.value}

    return translate


def only(value: object, otherwise: Differs) -> Translation:
    """Return the translation for an option of which psgdsim has only one value, such as `amsgrad: false`."""

    def translate(given: Given) -> dict[str, Any]:
        if plain(given.value) != plain(value):
            raise Refusal(otherwise)
        return {}

    translate.__doc__ = f"Accept only `{str(value).lower()}`, which is what psgdsim does."
    return translate
