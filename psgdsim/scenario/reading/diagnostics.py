"""Scenario errors: the location, the expected and actual values, and the nearest valid name."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from pydantic_core import ErrorDetails

from psgdsim.base.errors import ScenarioError, misspelt, shown
from psgdsim.base.wording import for_caller
from psgdsim.scenario.reading import advice
from psgdsim.scenario.reading.keys import ABSENT, child, slot_at, suggested_names_at
from psgdsim.scenario.yaml.document import Document, Path, path_text, quote

MAX_SHOWN: Final = 50

_MISSPELT: Final = "unknown key; did you mean {!r}"

_ABOUT_KIND: Final = {"no_such_kind": advice.about_unknown_kind, "required": advice.about_missing_kind}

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
class Problem:
    """One validation problem.

    Args:
        path: the keys and indices that lead to the invalid entry.
        message: the expected and the actual value.
        is_key: whether the key itself is wrong, not its value.
    """

    path: Path
    message: str
    is_key: bool = False

    def render(self, document: Document) -> str:
        """Return `file:line:column: path: message` and the quoted line, omitting unknown parts."""
        source, mark = document.place(self.path, is_key=self.is_key)
        place = source if mark is None else f"{source}:{mark.line}:{mark.column}"
        path = path_text(self.path)
        labels = [place] if place else []
        if path and place != override_label(path):
            labels.append(path)
        line = ": ".join([*labels, self.message])
        return line if mark is None else f"{line}{quote(mark.text or document.text, mark)}"


def override_label(key: str) -> str:
    """Return the location that messages show for a value set by an override."""
    return f"{for_caller('--set', 'override')} {key}"


def scenario_error(problems: Iterable[Problem], document: Document) -> ScenarioError:
    """Return the error that reports all problems, in document order."""

    def position(problem: Problem) -> tuple[bool, int, int]:
        _, mark = document.place(problem.path, is_key=problem.is_key)
        return (mark is None, mark.line, mark.column) if mark is not None else (True, 0, 0)

    ordered = sorted(dict.fromkeys(problems), key=position)
    lines = [problem.render(document) for problem in ordered[:MAX_SHOWN]]
    if len(ordered) > MAX_SHOWN:
        lines.append(f"... and {len(ordered) - MAX_SHOWN} more problems")
    return ScenarioError("\n".join(lines))


def problems_of(details: Iterable[ErrorDetails], data: Any) -> list[Problem]:
    """Convert pydantic's errors about a raw document to problems with psgdsim's wording."""
    alternatives: dict[Path, list[tuple[ErrorDetails, Any]]] = {}
    for detail in details:
        path, value = _locate(detail, data)
        alternatives.setdefault(path, []).append((detail, value))
    problems = [_problem(path, group, data) for path, group in alternatives.items()]
    meant = {(each.path[:-1], each.message.partition("?")[0]) for each in problems if each.is_key}
    return [  # a key that is only misspelt is not missing as well
        each for each in problems if not each.path or (each.path[:-1], _MISSPELT.format(each.path[-1])) not in meant
    ]


def _locate(detail: ErrorDetails, data: Any) -> tuple[Path, Any]:
    """Return a problem's path in the document, without pydantic's own labels, and the value there."""
    path: list[str | int] = []
    value = data
    is_missing = detail["type"] in {"missing", "required"}
    for part in detail["loc"]:
        below = child(value, part)
        if below is ABSENT and not ((is_missing or not path) and part == detail["loc"][-1]):
            continue
        value = below
        path.append(part)
    return tuple(path), value


def _problem(path: Path, group: list[tuple[ErrorDetails, Any]], data: Any) -> Problem:
    """Return the problem at one path; the alternatives of a union are joined by "or"."""
    detail, _ = group[0]
    kind = detail["type"]
    if kind in {"extra_forbidden", "invalid_key"}:
        return Problem(path, f"unknown key; {advice.about_unknown_key(path, data)}", is_key=True)
    if kind == "missing":
        return Problem(path, f"required{advice.about_missing_key(path, data)}")
    if kind in _ABOUT_KIND:
        return Problem(path, _ABOUT_KIND[kind](path[:-1], data) or detail["msg"])
    return Problem(path, _about_value(path, group, data))


def _about_value(path: Path, group: list[tuple[ErrorDetails, Any]], data: Any) -> str:
    detail, value = group[0]
    kind, context = detail["type"], detail.get("ctx", {})
    if kind == "value_error":
        return str(context["error"])
    if kind == "literal_error":
        valid = re.findall(r"[^', ]+(?=')|\b\d+\b", str(context["expected"]))
        got = f" {shown(value)};" if value is not ABSENT else ""
        return f"expected one of {', '.join(valid)}; got{got} {_hint(value, valid)}".rstrip("; ")
    if kind not in _EXPECTED and kind != "expected":
        return detail["msg"]
    expected = " or ".join(dict.fromkeys(_expectation(each) for each, _ in group))
    if expected == _EXPECTED["model_type"] and (names := suggested_names_at(path, data)):
        expected += f" of {', '.join(names)}"
    is_grid = kind in {"int_type", "float_type"} and isinstance(value, list) and slot_at(path, data) is not None
    grid = (
        f"; all workers share one value, and a sweep tries several: `sweep: {{grid: {{{path_text(path)}: [...]}}}}`"
        if is_grid
        else ""
    )
    return f"expected {expected}{_got(value)}{grid}"


def _hint(value: Any, valid: list[str]) -> str:
    meant = misspelt(value, valid)
    return "" if meant is None else f"did you mean {meant!r}?"


def _expectation(detail: ErrorDetails) -> str:
    template = _EXPECTED.get(detail["type"])
    if template is None:
        return detail["msg"].removeprefix("expected ")
    context = detail.get("ctx", {})
    return template.format(
        **{key: f"{bound:g}" if isinstance(bound, float) else bound for key, bound in context.items()}
    )


def _got(value: Any) -> str:
    return "" if value is ABSENT else f"; got {shown(value)}"
