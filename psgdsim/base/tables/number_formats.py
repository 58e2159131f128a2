"""Numbers as written by spreadsheets: with decimal points or commas, and with thousands separators."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

_NUMBER: Final = re.compile(r"([+-]?[.,]?\d[\d.,' ]*)([eE][+-]?\d+)?")
_MAYBE_THOUSANDS: Final = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")
_THOUSANDS: Final = re.compile(r"[+-]?\d{1,3}([.,' ]\d{3})+")


def normalize_number(text: str, unit: str, mark: str) -> str:
    """Return a number or quantity with a decimal point, without separators of thousands, and with its unit.

    Args:
        text: the content of a cell; a text that is no number is returned unchanged.
        unit: the unit for a number that has none.
        mark: the decimal mark; empty if unknown.

    Raises:
        ValueError: the number is ambiguous, or has another decimal mark.
    """
    text = " ".join(text.split())
    match = _NUMBER.match(text)
    if match is None:
        return text
    number, exponent, rest = match[1].rstrip(), match[2] or "", text[match.end() :].rstrip()
    gap = " " if match[1] != number or not rest else ""
    if not mark and _MAYBE_THOUSANDS.fullmatch(number):
        whole, point = number.replace(",", "").replace(".", ""), number.replace(",", ".")
        raise ValueError(f"expected a number that can be read in one way; got {number!r}: write {whole} or {point}0")
    whole, _, fraction = number.partition(mark or ".")
    if _THOUSANDS.fullmatch(whole):
        whole = re.sub(r"[.,' ]", "", whole)
    if not (whole + fraction).lstrip("+-").isdecimal():
        raise ValueError(f"expected a number with the decimal mark {mark!r}, as others here have it; got {number!r}")
    return f"{whole}{'.' if fraction else ''}{fraction}{exponent}{gap}{rest or unit}".rstrip()


def detect_decimal_mark(texts: Iterable[str], separator: str) -> str:
    """Return the decimal mark, inferred from any unambiguous number; empty if there is none.

    Args:
        texts: the cells that hold numbers.
        separator: the cell separator; with a semicolon, decimal commas are likely.
    """
    has_comma = False
    for text in texts:
        if ("," in text or "." in text) and (match := _NUMBER.match(" ".join(text.split()))) is not None:
            number = match[1].rstrip()
            has_comma |= "," in number
            if not _MAYBE_THOUSANDS.fullmatch(number):
                last, other = (",", ".") if number.rfind(",") > number.rfind(".") else (".", ",")
                return other if number.count(last) > 1 and _THOUSANDS.fullmatch(number) else last
    return "" if has_comma or separator == ";" else "."
