"""Scenario errors: the location, the expected and actual values, and the nearest valid name."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from pydantic_core import ErrorDetails

from psgdsim.base.errors import ScenarioError, correct_typo, format_value
from psgdsim.base.output.wording import cli_or_python
from psgdsim.scenario.reading import advice
from psgdsim.scenario.reading.keys import ABSENT, child_at, key_names_at, key_schema_at
from psgdsim.scenario.yaml.document import KeyPath, YamlDocument, path_text, quote_line

MAX_SHOWN: Final = 50

_MISSPELT: Final = "unknown key; did you mean {!r}"

_KIND_ADVICE: Final = {"no_such_kind": advice.unknown_kind_advice, "required": advice.missing_kind_advice}

_EXPECTED: Final[dict[str, str]] = {
    "int_type": "an integer",
    "int_from_float": "an integer",
    "int_parsing_size": "a smaller integer",
    "float_type": "a number",
    "finite_number": "a finite number",
    "bool_type": "true or false",
    "string_type": "text",
    "literal_error": "{expected}",
    "none_required": "null",
    "list_type": "a list",
    "tuple_type": "a list",
    "dict_type": "a mapping",
    "model_type": "a mapping",
    "mapping_type": "a mapping",
    "greater_than": "more than {gt}",
    "greater_than_equal": "at least {ge}",
    "less_than": "less than {lt}",
    "less_than_equal": "at most {le}",
    "multiple_of": "a multiple of {multiple_of}",
    "too_short": "at least {min_length} of them",
    "too_long": "at most {max_length} of them",
    "string_too_short": "at least {min_length} characters",
    "string_too_long": "at most {max_length} characters",
    "string_pattern_mismatch": "text that matches {pattern}",
}


@dataclass(frozen=True)
class ScenarioProblem:
    """One validation problem.

    Args:
        path: the keys and indices that lead to the invalid entry.
        message: the expected and the actual value.
        is_key: whether the key itself is wrong, not the value.
    """

    path: KeyPath
    message: str
    is_key: bool = False

    def render(self, document: YamlDocument) -> str:
        """Return `file:line:column: path: message` and the quoted line, omitting unknown parts."""
        source, mark = document.locate(self.path, is_key=self.is_key)
        place = source if mark is None else f"{source}:{mark.line}:{mark.column}"
        path = path_text(self.path)
        labels = [place] if place else []
        if path and place != override_label(path):
            labels.append(path)
        line = ": ".join([*labels, self.message])
        return line if mark is None else f"{line}{quote_line(mark.text or document.text, mark)}"


def override_label(key: str) -> str:
    """Return the location that messages show for a value set by an override."""
    return f"{cli_or_python('--set', 'override')} {key}"


def scenario_error(problems: Iterable[ScenarioProblem], document: YamlDocument) -> ScenarioError:
    """Return the error that reports all problems, in document order."""

    def position(problem: ScenarioProblem) -> tuple[bool, int, int]:
        _, mark = document.locate(problem.path, is_key=problem.is_key)
        return (mark is None, mark.line, mark.column) if mark is not None else (True, 0, 0)

    ordered = sorted(dict.fromkeys(problems), key=position)
    lines = [problem.render(document) for problem in ordered[:MAX_SHOWN]]
    if len(ordered) > MAX_SHOWN:
        lines.append(f"... and {len(ordered) - MAX_SHOWN} more problems")
    return ScenarioError("\n".join(lines))


def convert_errors(details: Iterable[ErrorDetails], data: Any) -> list[ScenarioProblem]:
    """Convert pydantic's errors about a raw document to problems with psgdsim's wording."""
    alternatives: dict[KeyPath, list[tuple[ErrorDetails, Any]]] = {}
    for detail in details:
        path, value = _locate_error(detail, data)
        alternatives.setdefault(path, []).append((detail, value))
    problems = [_errors_to_problem(path, group, data) for path, group in alternatives.items()]
    meant = {(problem.path[:-1], problem.message.partition("?")[0]) for problem in problems if problem.is_key}
    return [  # a key that is only misspelt is not missing as well
        problem
        for problem in problems
        if not problem.path or (problem.path[:-1], _MISSPELT.format(problem.path[-1])) not in meant
    ]


def _locate_error(detail: ErrorDetails, data: Any) -> tuple[KeyPath, Any]:
    """Return a problem's path in the document, without pydantic's own labels, and the value there."""
    path: list[str | int] = []
    value = data
    is_missing = detail["type"] in {"missing", "required"}
    for part in detail["loc"]:
        below = child_at(value, part)
        if below is ABSENT and not ((is_missing or not path) and part == detail["loc"][-1]):
            continue
        value = below
        path.append(part)
    return tuple(path), value


def _errors_to_problem(path: KeyPath, group: list[tuple[ErrorDetails, Any]], data: Any) -> ScenarioProblem:
    """Return the problem at one path; the alternatives of a union are joined by "or"."""
    detail, _ = group[0]
    kind = detail["type"]
    if kind in {"extra_forbidden", "invalid_key"}:
        return ScenarioProblem(path, f"unknown key; {advice.unknown_key_advice(path, data)}", is_key=True)
    if kind == "missing":
        return ScenarioProblem(path, f"required{advice.missing_key_advice(path, data)}")
    if kind in _KIND_ADVICE:
        return ScenarioProblem(path, _KIND_ADVICE[kind](path[:-1], data) or detail["msg"])
    return ScenarioProblem(path, _value_message(path, group, data))


def _value_message(path: KeyPath, group: list[tuple[ErrorDetails, Any]], data: Any) -> str:
    detail, value = group[0]
    kind, context = detail["type"], detail.get("ctx", {})
    if kind == "value_error":
        return str(context["error"])
    if kind == "literal_error":
        valid = re.findall(r"[^', ]+(?=')|\b\d+\b", str(context["expected"]))
        got = f" {format_value(value)};" if value is not ABSENT else ""
        return f"expected one of {', '.join(valid)}; got{got} {_typo_hint(value, valid)}".rstrip("; ")
    if kind not in _EXPECTED and kind != "expected":
        return detail["msg"]
    expected = " or ".join(dict.fromkeys(_expected_text(error) for error, _ in group))
    if expected == _EXPECTED["model_type"] and (names := key_names_at(path, data)):
        expected += f" of {', '.join(names)}"
    is_grid = kind in {"int_type", "float_type"} and isinstance(value, list) and key_schema_at(path, data) is not None
    grid = (
        f"; all workers share one value, and a sweep tries several: `sweep: {{grid: {{{path_text(path)}: [...]}}}}`"
        if is_grid
        else ""
    )
    return f"expected {expected}{_got_clause(value)}{grid}"


def _typo_hint(value: Any, valid: list[str]) -> str:
    meant = correct_typo(value, valid)
    return "" if meant is None else f"did you mean {meant!r}?"


def _expected_text(detail: ErrorDetails) -> str:
    template = _EXPECTED.get(detail["type"])
    if template is None:
        return detail["msg"].removeprefix("expected ")
    context = detail.get("ctx", {})
    return template.format(
        **{key: f"{bound:g}" if isinstance(bound, float) else bound for key, bound in context.items()}
    )


def _got_clause(value: Any) -> str:
    return "" if value is ABSENT else f"; got {format_value(value)}"
