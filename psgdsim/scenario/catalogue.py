"""The catalogue of registered parts and their parameters, as rows for display and for programs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, correct_typo, format_list
from psgdsim.base.parts.aliases import RejectedAlias
from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.scenario.examples import examples, read_question
from psgdsim.scenario.json_schema import keys_schema, parameters_schema
from psgdsim.scenario.parts.families import FAMILIES, import_installed_plugins
from psgdsim.scenario.reading.advice import format_key_refusal, misspelt_kind
from psgdsim.scenario.reading.keys import find_part, keys_of_section
from psgdsim.scenario.reading.spelling import standard_key
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import FAMILY_KEY

SCENARIOS: Final = "scenarios"
KEYS: Final = "keys"

FAMILY_OF_KEY: Final = {"data": "datasets"} | {
    family.name.replace(" ", "_"): plural for plural, family in FAMILIES.items()
}
"""The family for each scenario key, such as `strategy`."""

_MAX_SHOWN_BOUND = 10_000
"""An upper bound this large is only a sanity check, and is not shown."""

_TYPE_NAMES = {
    "integer": "int",
    "number": "float",
    "boolean": "bool",
    "string": "text",
    "array": "list",
    "object": "mapping",
}
_ITEM_KEYWORDS = {"array": "items", "object": "additionalProperties"}


@dataclass(frozen=True)
class ParameterRow:
    """One parameter of a part.

    Attributes:
        name: the parameter's key.
        type: the accepted values, in words.
        is_required: whether the parameter has no default.
        default: the default as written in a scenario; also None if the parameter is required.
        help: a one-line description.
    """

    name: str
    type: str
    is_required: bool
    default: Any
    help: str


@dataclass(frozen=True)
class PartRow:
    """One part of a family.

    Attributes:
        family: the family's name in `FAMILIES`.
        kind: the part's name.
        summary: a one-line description.
        description: how the part works, the wire size and the source, as far as given in the docstring.
        module: the module that defines the part; for a scenario, the file.
        parameters: the part's parameters in order.
    """

    family: str
    kind: str
    summary: str
    description: str
    module: str
    parameters: tuple[ParameterRow, ...]


def catalogue_rows(names: Iterable[str] = (), *, may_be_empty: bool = False) -> list[PartRow]:
    """Return the rows of the named families and parts, or of all parts.

    Args:
        names: names of families (see `FAMILIES`), or any names of parts; empty for all parts. `scenarios` selects the
            bundled scenarios.
        may_be_empty: whether a name may be unknown.

    Raises:
        ScenarioError: there is no such family or part.
    """
    import_installed_plugins()
    rows = []
    for name in [FAMILY_OF_KEY.get(word, word) for word in names] or FAMILIES:
        if name == SCENARIOS:
            rows += [
                PartRow(name, example, read_question(file), "", str(file), ()) for example, file in examples().items()
            ]
            continue
        parts = [(name, part) for part in FAMILIES[name]] if name in FAMILIES else _find_parts(name)
        if not parts and not may_be_empty:
            raise ScenarioError(_unknown_name_message(name))
        rows += [_part_row(family, part) for family, part in parts]
    return rows


def _find_parts(name: str) -> list[tuple[str, RegisteredPart]]:
    """Return `(family, part)` for the parts with this standard name, or else with this alias."""
    matches = [(plural, part) for plural, family in FAMILIES.items() if (part := find_part(family, name))]
    return [(plural, part) for plural, part in matches if part.name == name] or matches


def _unknown_name_message(name: str) -> str:
    for family in FAMILIES.values():
        if isinstance(meaning := family.resolve_kind(name), RejectedAlias):
            return f"{name}: {format_key_refusal(meaning, name)}"
    if isinstance(of_key := keys_of_section(Scenario).meaning_of(name), RejectedAlias):
        return f"{name}: {format_key_refusal(of_key, ...)}"
    lists = [SCENARIOS, KEYS, *FAMILIES, *FAMILY_OF_KEY, *Scenario.model_fields]
    kinds = (misspelt_kind(family, name) for family in FAMILIES.values())
    # A word halfway between `codes` and `codecs` more likely means the latter.
    meant = correct_typo(name, lists) or correct_typo(name, ["codecs"]) or next(filter(None, kinds), None)
    hint = "" if meant is None else f"did you mean {meant!r}? "
    return f"nothing is called {name!r}; {hint}`psgdsim list` shows what there is"


def rows_of_key(name: str) -> list[ParameterRow]:
    """Return the rows of a scenario key (or alias) and its nested keys, or the row of a part parameter."""
    key = standard_key(name)
    if rows := [row for row in key_rows() if f"{row.name}.".startswith(f"{key}.")]:
        return rows
    section, _, inner = key.partition(".")
    parts = catalogue_rows([section]) if inner and section in FAMILY_OF_KEY else []
    row_by_kind = {part.kind: row for part in parts for row in part.parameters if row.name == inner}
    if not row_by_kind:
        return []
    usual = Counter((row.type, row.help) for row in row_by_kind.values()).most_common(1)[0][0]
    return [
        ParameterRow(
            key,
            usual[0],
            is_required=False,
            default="that of the kind",
            help=f"{usual[1]} In {format_list([*row_by_kind])}.",
        )
    ]


def _part_row(family: str, part: RegisteredPart) -> PartRow:
    rows = tuple(_schema_rows(parameters_schema(part)))
    return PartRow(family, part.name, part.summary, part.description, part.module, rows)


def key_rows() -> list[ParameterRow]:
    """Return the keys of a scenario with dotted names; nested keys follow the parent key."""
    return list(_schema_rows(keys_schema()))


def _schema_rows(schema: dict[str, Any], prefix: str = "") -> Iterator[ParameterRow]:
    """Yield the keys of a mapping's schema, and of nested mappings."""
    required = schema.get("required", [])
    for name, field in schema.get("properties", {}).items():
        help_text = field.get("description", "")
        yield ParameterRow(f"{prefix}{name}", type_text(field), name in required, field.get("default"), help_text)
        for inner in (field, *field.get("anyOf", ()), field.get("items", {})):
            yield from _schema_rows(inner, f"{prefix}{name}.")


def type_text(schema: dict[str, Any]) -> str:
    """Describe a value's JSON schema in words.

    Example:
        >>> type_text({"anyOf": [{"type": "number", "exclusiveMinimum": 0}, {"type": "null"}]})
        'float > 0 or null'
    """
    if FAMILY_KEY in schema:
        return str(schema[FAMILY_KEY])
    types = [{**schema, "type": name} for name in schema["type"]] if isinstance(schema.get("type"), list) else None
    if choices := schema.get("anyOf") or schema.get("oneOf") or types:
        return " or ".join(type_text(choice) for choice in choices)
    if "enum" in schema:
        return " | ".join(str(value) for value in schema["enum"])
    if "const" in schema:
        return str(schema["const"])
    kind = schema.get("type", "anything")
    items = schema.get(_ITEM_KEYWORDS.get(kind, ""))
    if isinstance(items, dict):
        return f"{_TYPE_NAMES[kind]} of ({type_text(items)})"
    return " ".join(filter(None, [schema.get("format") or _TYPE_NAMES.get(kind, kind), _describe_bounds(schema)]))


def _describe_bounds(schema: dict[str, Any]) -> str:
    """Describe the bounds of a number, omitting bounds that are only sanity checks."""
    low, high = schema.get("minimum"), schema.get("maximum")
    above, below = schema.get("exclusiveMinimum"), schema.get("exclusiveMaximum")
    high = None if high is not None and high >= _MAX_SHOWN_BOUND else high
    if {low, above} == {None} or {high, below} == {None}:
        bounds = {">=": low, ">": above, "<=": high, "<": below}
        return " ".join(f"{sign} {bound:g}" for sign, bound in bounds.items() if bound is not None)
    left = f"[{low:g}" if above is None else f"({above:g}"
    return f"in {left}, {high:g}]" if below is None else f"in {left}, {below:g})"
