"""Aliases: the names that libraries and papers use for parts and keys, and their meaning in psgdsim.

A name that can mean only one thing is accepted. A name that means something slightly different is refused, with the
line to write instead. Names are compared without regard to letter case, dashes and underscores.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

from psgdsim.base.errors import normalize_name

Named = TypeVar("Named")
Value = TypeVar("Value")

WHOLE_MAPPING: Final = ""
"""In the result of a `Translation`, the key whose value replaces the whole mapping."""

DTYPE_ALIASES: Final = {"fp32 float": "float32", "fp16 half": "float16", "bf16": "bfloat16", "amp": "mixed"}
"""Other spellings of the choices of a `dtype`."""

_ALIASES_ATTRIBUTE: Final = "_other_names"


class RejectedAlias(NamedTuple):
    """A name that is refused. `$value` in a line stands for the value that was given.

    Attributes:
        reason: how the meaning differs, or that psgdsim lacks the feature. After a trailing comma, the advice continues
            the sentence.
        write: the replacement: keys of the same mapping, or for a kind, a spec.
        top_level: the replacement at the top level of the scenario; a key may be dotted.
        is_exact: whether the numbers in the replacements follow from the scenario, rather than being examples.
    """

    reason: str
    write: str = ""
    top_level: str = ""
    is_exact: bool = False


class AliasError(ValueError):
    """A `Translation` cannot read a value; the exception's argument is a `RejectedAlias`."""


class UnitAlias(NamedTuple):
    """A key whose name holds the unit: `bucket_cap_mb: 25` is `UnitAlias("bucket_size", "MiB")`."""

    key: str
    unit: str


class AliasInput(NamedTuple):
    """A value as the user wrote it.

    Attributes:
        value: the value.
        siblings: the other keys of the same mapping.
        scenario: the whole raw scenario.
        is_override: whether an override has set the value.
    """

    value: Any
    siblings: Mapping[str, Any]
    scenario: Mapping[str, Any]
    is_override: bool = False

    @property
    def number(self) -> Any:
        """The value, which must be a finite number above 0."""
        if type(self.value) not in (int, float) or not 0 < self.value < 1e30:
            raise AliasError(RejectedAlias("expected a number above 0; got $value"))
        return self.value


Translation = Callable[[AliasInput], Mapping[str, Any]]
"""Maps a value to keys, perhaps dotted, or raises `AliasError`. The manual shows the function's docstring."""

AliasTarget = str | UnitAlias | RejectedAlias | Translation
"""The target of an alias. A string is the standard key, dotted if nested."""


@dataclass(frozen=True)
class PartPreset:
    """A name for a part with preset parameters, whose keys may be dotted.

    Attributes:
        kind: the part.
        fixed: the parameters that the name stands for.
        defaults: further parameters, which a scenario may change.
        title: the name in papers, if results should use that name.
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
class PartAliases:
    """The aliases of a part or a section. One entry of a table may list several, separated by spaces.

    Attributes:
        kinds: the other names of a part itself.
        keys: the target of each alias of a key. A standard key may have a `Translation`, too.
        library_defaults: for parameters whose default differs from a library's, the library and its default.
    """

    kinds: str = ""
    keys: Mapping[str, AliasTarget] = field(default_factory=dict)
    library_defaults: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class FamilyAliases:
    """The aliases of a family that belong to no single part.

    Attributes:
        kinds: the family's presets and unsupported methods.
        keys: aliases of keys, which apply to every part that has the standard key, including users' parts.
        values: other spellings of choices, such as `fp16`, wherever the standard spelling is a choice.
        parse_shorthand: reads a value that is neither a kind nor a mapping, such as a time; returns None on failure.
        usage_line: how a scenario names the spec `$value`, for the advice on a kind in the wrong place.
        unknown_advice: the advice on a kind that is unknown, besides the list of valid kinds.
    """

    kinds: Mapping[str, PartPreset | RejectedAlias] = field(default_factory=dict)
    keys: Mapping[str, AliasTarget] = field(default_factory=dict)
    values: Mapping[str, str] = field(default_factory=dict)
    parse_shorthand: Callable[[Any], dict[str, Any] | None] = lambda _value: None
    usage_line: str = ""
    unknown_advice: str = ""


def also_called(
    kinds: str = "", keys: Mapping[str, AliasTarget] | None = None, unlike: Mapping[str, str] | None = None
) -> Callable[[Named], Named]:
    """Return a decorator that declares aliases of a part and its parameters; use below the registration.

    Args:
        kinds: other names of the part, between spaces.
        keys: maps space-separated aliases to the name of a parameter.
        unlike: for parameters with another default elsewhere, a text such as `0.01 in PyTorch`. A scenario that uses
            other names, and leaves such a parameter out, gets a note.

    Example:
        >>> @also_called("halving", {"n repeats": "times"})
        ... def halve(times: int = 1): ...
        >>> dict(iter_aliases(aliases_of(halve).keys))
        {'n': 'times', 'repeats': 'times'}
    """

    def decorate(named: Named) -> Named:
        setattr(named, _ALIASES_ATTRIBUTE, PartAliases(kinds, keys or {}, unlike or {}))
        return named

    return decorate


def aliases_of(named: object) -> PartAliases:
    """Return the aliases that `also_called` has declared for a factory or a class."""
    return getattr(named, _ALIASES_ATTRIBUTE, PartAliases())


def iter_aliases(table: Mapping[str, Value]) -> Iterator[tuple[str, Value]]:
    """Yield `(alias, entry)` for each of the space-separated aliases in a table's keys."""
    for names, entry in table.items():
        for name in names.split():
            yield name, entry


def aliased_key(target: AliasTarget | None) -> str | None:
    """Return the standard key if an alias only renames a key; otherwise None."""
    if isinstance(target, UnitAlias):
        return target.key
    return target if isinstance(target, str) else None


def int_to_list_alias(key: str) -> Translation:
    """Return a translation that accepts one integer for a list: `hidden: 32` is `hidden: [32]`."""

    def translate(entry: AliasInput) -> dict[str, Any]:
        """Read a single number as a list of one."""
        return {key: [entry.value] if type(entry.value) is int else entry.value}

    return translate


def accept_only(value: object, otherwise: RejectedAlias) -> Translation:
    """Return the translation for an option of which psgdsim has only one value, such as `amsgrad: false`."""

    def translate(entry: AliasInput) -> dict[str, Any]:
        if normalize_name(entry.value) != normalize_name(value):
            raise AliasError(otherwise)
        return {}

    translate.__doc__ = f"Accept only `{str(value).lower()}`, which is what psgdsim does."
    return translate
