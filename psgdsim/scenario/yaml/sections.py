"""Read many documents that differ in few top-level keys, such as a sweep's scenarios; the parser is slow."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.yaml.reader import MAX_NBYTES, parse

MAX_CACHED_SECTIONS: Final = 20_000

_SECTION: Final = re.compile(r"([a-z_]+):.*\n(?:(?:  |- ).*\n)*")
"""A top-level key with its value, as `write` lays it out."""

_values: Final[dict[str, Any]] = {}
"""The value of each section that has been read, by its text."""


def parse_sections(text: str, source: str) -> dict[str, Any]:
    """Return the data of `parse`, whose values are shared between calls and must not be changed."""
    sections = {match[1]: match[0] for match in _SECTION.finditer(text)}
    are_independent = "&" not in text and "".join(sections.values()) == text  # an anchor may serve other sections
    if are_independent and 0 < len(text) <= MAX_NBYTES:
        with suppress(ScenarioError, KeyError):  # the whole text gives the line of an error
            return _section_values(sections, source)
    return dict(parse(text, source).data)


def _section_values(sections: dict[str, str], source: str) -> dict[str, Any]:
    """Return each key's value; raise `KeyError` if one of the keys is only a line within another's value."""
    if len(_values) > MAX_CACHED_SECTIONS:
        _values.clear()
    if new := {key: text for key, text in sections.items() if text not in _values}:
        data = parse("".join(new.values()), source).data
        _values.update({text: data[key] for key, text in new.items()})
    return {key: _values[text] for key, text in sections.items()}
