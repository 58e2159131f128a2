"""Scalars in YAML 1.2's core schema: `1e-3` is a number, `no` is a string."""

from __future__ import annotations

import re
from typing import Any, Final

MAX_NUMBER_DIGITS: Final = 64

_INTEGER = re.compile(r"[-+]?[0-9]+|0o[0-7]+|0x[0-9a-fA-F]+")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)")
_MAX_EXACT: Final = 2**53
_CONSTANTS: dict[str, bool | None] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}


def parse_scalar(text: str) -> Any:
    """Return the value of a plain scalar by YAML 1.2's core schema.

    Raises:
        ValueError: the number is longer than `MAX_NUMBER_DIGITS` characters.

    Example:
        >>> [parse_scalar(text) for text in ("1e-3", "1e3", "no", "0x10", "null", "10 ms")]
        [0.001, 1000, 'no', 16, None, '10 ms']
    """
    if text in _CONSTANTS:
        return _CONSTANTS[text]
    is_integer = _INTEGER.fullmatch(text) is not None
    if not is_integer and not _FLOAT.fullmatch(text):
        return text
    if len(text) > MAX_NUMBER_DIGITS:
        raise ValueError(f"expected a number of at most {MAX_NUMBER_DIGITS} characters")
    if not is_integer:
        value = float(text.lower().replace(".inf", "inf").replace(".nan", "nan"))
        is_whole = "." not in text and abs(value) < _MAX_EXACT and value.is_integer()
        return int(value) if is_whole else value
    base = {"0o": 8, "0x": 16}.get(text[:2], 10)
    return int(text, base)
