"""Advice on an attribute that a result does not have: the expression that gives what was probably meant."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from typing import Any, Final

from psgdsim.base.errors import closest_name, correct_typo, name_hint
from psgdsim.base.parts.aliases import aliased_key
from psgdsim.scenario.reading.keys import keys_of_section
from psgdsim.scenario.schema import Scenario

_FUNCTIONS: Final = ("compare", "explain", "plot", "resume", "save_model", "save_report", "what_if")
"""The public functions whose first argument is a result."""

_MAX_SUGGESTIONS: Final = 3


def missing_attribute(result: object, name: str, expressions: Mapping[str, str]) -> AttributeError:
    """Return the error for an attribute of a result.

    Args:
        result: a run, a sweep or a comparison.
        name: the attribute.
        expressions: for each value in the result's tables and summary, what follows the result to read it.
    """
    problem = f"{type(result).__name__!r} object has no attribute {name!r}"
    if name.startswith("_"):  # libraries probe for their protocols
        return AttributeError(problem)
    return AttributeError(f"{problem}; {_advice(result, name, expressions)}")


def _advice(result: Any, name: str, expressions: Mapping[str, str]) -> str:
    attributes = {*dir(type(result)), *(field.name for field in fields(result) if is_dataclass(result))}
    public = [attribute for attribute in attributes if not attribute.startswith("_")]
    if function := next(
        (function for function in _FUNCTIONS if name in (function, function.removeprefix("save_"))), None
    ):
        return f"write psgdsim.{function}(result)"
    key = name if name in Scenario.model_fields else aliased_key(keys_of_section(Scenario).meaning_of(name)) or ""
    if exact := expressions.get(name) or expressions.get(key):
        return f"write {exact}"
    if not correct_typo(name, public):
        if similar := [text for value, text in expressions.items() if closest_name(name, [value])]:
            return f"write {' or '.join(similar[:_MAX_SUGGESTIONS])}"
        if key and "scenario" in public:
            return f"write .scenario.{key.partition('.')[0]}"
    return name_hint(name, public)
