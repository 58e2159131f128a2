"""Plain data to YAML text."""

from __future__ import annotations

import json
import math
import os
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.yaml.scalars import parse_scalar

MAX_RANGE_LENGTH: Final = 100_000
"""The most numbers in a `range` that stands for a list."""

_WIDTH: Final = 2**20
"""Wider than any line, so that none is folded."""

_FLOW_CHARACTERS: Final = {*",[]{}"}
"""Characters that delimit flow collections unless quoted."""

_NAME_OR_QUANTITY: Final = re.compile(r"([0-9][0-9.]* )?[A-Za-z][\w./]*", re.ASCII)
"""Texts that need no quotes unless they are constants, such as `all_reduce` and `1 Gbit/s`."""

_STRING_TAG: Final = "tag:yaml.org,2002:str"


def to_builtin_types(data: Any, depth: int = 32) -> Any:
    """Return data with Python's numbers and lists in place of numpy's and of ranges, and paths as text."""
    if not depth:
        return data
    if isinstance(data, os.PathLike):
        return os.fspath(data)
    if isinstance(data, range) and data[MAX_RANGE_LENGTH:]:
        raise ScenarioError(f"expected a range of at most {MAX_RANGE_LENGTH:,} numbers; got {data}")
    if hasattr(data, "tolist") or isinstance(data, range):
        return list(data) if isinstance(data, range) else data.tolist()
    if type(data) is dict:
        return {key: to_builtin_types(value, depth - 1) for key, value in data.items()}
    return type(data)(to_builtin_types(item, depth - 1) for item in data) if type(data) in (list, tuple) else data


def as_yaml(value: Any) -> str:
    """Return plain data as YAML on one line; a string stays unquoted if `parse_scalar` reads it unchanged."""
    if isinstance(value, str) and parse_scalar(value) == value:
        return value
    return write_flow(value)


def write(data: Any) -> str:
    """Write plain data as YAML that `parse` reads back exactly."""
    texts = _scalar_texts({repr(value): value for value in _iter_scalars(data)})

    def lines(value: Any) -> list[str]:
        if isinstance(value, dict) and value:
            return [line for key, item in value.items() for line in entry(texts[repr(key)], item)]
        if isinstance(value, list) and value:
            return [("  " if i else "- ") + line for item in value for i, line in enumerate(lines(item))]
        return [str(value) if isinstance(value, dict | list) else texts[repr(value)]]

    def entry(key: str, value: Any) -> list[str]:
        if not (value and isinstance(value, dict | list)):
            return [f"{key}: {lines(value)[0]}"]
        indent = "  " if isinstance(value, dict) else ""
        return [f"{key}:", *(indent + line for line in lines(value))]

    return "\n".join([*lines(data), ""])


def write_flow(data: Any) -> str:
    """Write plain data as YAML on one line, such as `{kind: top_k, ratio: 0.1}`."""
    data = json.loads(json.dumps(to_builtin_types(data), default=_path_text))  # tuples are lists, and paths are text
    texts = {
        key: _single_quote(text) if text[0] not in "'\"" and (text[0] == ":" or _FLOW_CHARACTERS & {*text}) else text
        for key, text in _scalar_texts({repr(value): value for value in _iter_scalars(data)}).items()
    }

    def text(value: Any) -> str:
        if isinstance(value, dict):
            return f"{{{', '.join(f'{texts[repr(key)]}: {text(item)}' for key, item in value.items())}}}"
        return f"[{', '.join(map(text, value))}]" if isinstance(value, list) else texts[repr(value)]

    return text(data)


def _path_text(value: object) -> str:
    if not isinstance(value, os.PathLike):
        raise ScenarioError(
            f"expected numbers, text, lists and mappings as settings; got a {type(value).__name__}. Name a registered "
            'part as {"kind": NAME, ...}; only model= and data= take objects, and a PyTorch optimizer goes to '
            "from_torch (docs/training_step.md)"
        )
    return str(os.fspath(value))


def _single_quote(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _iter_scalars(data: Any) -> Iterator[Any]:
    if isinstance(data, dict):
        yield from data
        data = list(data.values())
    if isinstance(data, list):
        for value in data:
            yield from _iter_scalars(value)
    else:
        yield data


def _scalar_texts(scalars: Mapping[str, Any]) -> dict[str, str]:
    """Format scalars as YAML. Most need no `ruamel.yaml`, which is slower than a small run."""
    # Spaces and line breaks beyond ASCII would not come back as they are unless they are escaped.
    allows_unicode = all(value.isprintable() for value in scalars.values() if isinstance(value, str))
    texts = {key: text for key, value in scalars.items() if (text := _simple_text(value)) is not None}
    others = {key: value for key, value in scalars.items() if key not in texts}
    return texts | _dump_scalars(others, allows_unicode=allows_unicode) if others else texts


def _simple_text(value: Any) -> str | None:
    """Return the YAML of a constant, a finite number, a name or a quantity; None for any other scalar."""
    if type(value) is str:
        return value if _NAME_OR_QUANTITY.fullmatch(value) and _is_plain(value) else None
    is_number = type(value) is int or (type(value) is float and math.isfinite(value))
    return json.dumps(value) if is_number or value is None or type(value) is bool else None


def _dump_scalars(scalars: Mapping[str, Any], *, allows_unicode: bool) -> dict[str, str]:
    """Format scalars in a single dump, because `ruamel.yaml` is slow per call."""
    from io import StringIO

    from ruamel.yaml import YAML
    from ruamel.yaml.representer import SafeRepresenter

    class Representer(SafeRepresenter):
        """Quote each text that `parse_scalar` would take for something else."""

    Representer.add_representer(
        str,
        lambda representer, text: representer.represent_scalar(
            _STRING_TAG, text, style=None if _is_plain(text) else "'"
        ),
    )
    writer: Any = YAML(typ="safe", pure=True)
    writer.Representer = Representer
    writer.default_flow_style = False
    writer.width = _WIDTH
    writer.allow_unicode = allows_unicode
    stream = StringIO()
    writer.dump(list(scalars.values()), stream)
    return dict(zip(scalars, (line.removeprefix("- ") for line in stream.getvalue().split("\n")), strict=False))


def _is_plain(text: str) -> bool:
    """Whether a string reads back unchanged without quotes."""
    try:
        return bool(parse_scalar(text) == text)
    except ValueError:
        return False
