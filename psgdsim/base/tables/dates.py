"""Dates in cells, in the forms that can be read in only one way."""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_MONTH_NAME: Final = (
    r"(?P<month>jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:t|tember)?|"
    r"oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)\.?"
)
_YEAR: Final = r"(?P<year>[12]\d{3})"
_ANY_YEAR: Final = r"(?P<year>[12]\d{3}|\d\d)"
_DAY: Final = r"(?P<day>\d{1,2})"
_MONTH: Final = r"(?P<month>0?[1-9]|1[0-2])"
_TIME: Final = (
    r"(?:,?[ T:](?P<hour>\d{1,2}):(?P<minute>\d\d)(?::(?P<second>\d\d)(?P<fraction>\.\d+)?)? ?(?P<half>[ap]m)?)?"
)
_UNAMBIGUOUS_FORMS: Final = tuple(
    re.compile(form, re.IGNORECASE)
    for form in (
        rf"{_YEAR}[-/.]{_MONTH}[-/.]{_DAY}{_TIME}",
        rf"{_DAY}\.{_MONTH}\.{_YEAR}{_TIME}",
        rf"(?=\d\d\.\d\d){_DAY}\.{_MONTH}\.{_ANY_YEAR}{_TIME}",  # 1.2.10 is a version
        rf"{_DAY}[- /]?{_MONTH_NAME}[- /]?{_ANY_YEAR}{_TIME}",
        rf"{_MONTH_NAME}[- /]{_DAY},?[- /]{_YEAR}{_TIME}",
        rf"{_YEAR}[-/M]{_MONTH}",
        rf"{_MONTH}[-/]{_YEAR}",
        rf"{_MONTH_NAME}[- /]{_YEAR}",
        rf"{_YEAR}[- /]{_MONTH_NAME}",
        rf"{_YEAR}[- ]?Q(?P<quarter>[1-4])",
        rf"Q(?P<quarter>[1-4])[- /]{_YEAR}",
    )
)
_FORM_BY_ORDER: Final = {
    "day first": re.compile(rf"{_DAY}[-/]{_MONTH}[-/]{_ANY_YEAR}{_TIME}", re.IGNORECASE),
    "month first": re.compile(rf"{_MONTH}[-/]{_DAY}[-/]{_ANY_YEAR}{_TIME}", re.IGNORECASE),
}
_DATE_LIKE: Final = re.compile(
    rf"(?:\d\d?|\d{{4}})([./ -])(\d{{1,2}}|[A-Za-z]{{3}})\1\d{{1,4}}(\b|T)|\d{{4}}-W\d\d|(?i:{_MONTH_NAME})-\d\d$"
)
"""Dates, even if the order of day, month and year is ambiguous."""

_SHORT_DATE: Final = re.compile(r"([0-3]\d)[-/.](?:0[1-9]|1[0-2]|[A-Za-z]{3})[-/.]([0-2]\d|3[01])\b")
"""A date that may begin with the day or with the year."""

_FIRST_SHORT_YEAR: Final = 1950
"""A year of two digits is one of the hundred from this one."""

_SERIAL: Final = re.compile(r"\d{5}([.,]\d+)?")
_SERIAL_OF_EPOCH: Final = 25569
_SERIALS: Final = range(10959, 73051)
"""The days from 1930 to 2099, as spreadsheets count them."""


def is_date(text: str) -> bool:
    """Whether a cell looks like a date; `parse_timestamp` may still find it ambiguous."""
    return bool(_DATE_LIKE.match(text)) or any(form.fullmatch(text) for form in _UNAMBIGUOUS_FORMS)


def detect_order(texts: Sequence[str]) -> str | None:
    """Return `day first` or `month first` if a day after the 12th shows how dates such as 01/02/2024 are meant."""
    fitting = ([order for order, form in _FORM_BY_ORDER.items() if form.fullmatch(text)] for text in texts)
    return next((orders[0] for orders in fitting if len(orders) == 1), None)


def may_begin_with_year(texts: Sequence[str]) -> bool:
    """Whether dates such as 20/01/31 may have the year first: all fit that, and the first number varies less."""
    matches = list(itertools.takewhile(bool, map(_SHORT_DATE.match, texts)))
    firsts, lasts = ({match[group] for match in matches if match} for group in (1, 2))
    return len(matches) == len(texts) and len(firsts) < len(lasts) and firsts != {"01"}  # yearly, on the first day


def parse_serial(text: str) -> float | None:
    """Return the time since 1970 [s] of a date that a spreadsheet has saved as a number of days; else None."""
    if not _SERIAL.fullmatch(text) or int(text[:5]) not in _SERIALS:
        return None
    return float(round((float(text.replace(",", ".")) - _SERIAL_OF_EPOCH) * 86400))


def parse_timestamp(text: str, order: str | None = None) -> float | None:
    """Return the time since 1970 [s] of a date, or of the start of a month or quarter; None if unclear.

    Args:
        text: a cell.
        order: the order of day and month in the cell's column; see `detect_order`.

    Example:
        >>> parse_timestamp("1970-02"), parse_timestamp("2 Jan 1970"), parse_timestamp("01/02/1970")
        (2678400.0, 86400.0, None)
    """
    with contextlib.suppress(ValueError):
        moment = datetime.fromisoformat(text)
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    forms = [*_UNAMBIGUOUS_FORMS] if order is None else [_FORM_BY_ORDER[order], *_UNAMBIGUOUS_FORMS]
    match = next(filter(None, (form.fullmatch(text) for form in forms)), None) or _match_in_either_order(text)
    with contextlib.suppress(ValueError):
        if match:
            parts = {key: value.lower() for key, value in match.groupdict().items() if value}
            return _to_datetime(parts).timestamp() + float(parts.get("fraction", 0))
    return None


def _match_in_either_order(text: str) -> re.Match[str] | None:
    """Match a date whose day and month are the same number."""
    match = _FORM_BY_ORDER["day first"].fullmatch(text)
    return match if match and int(match["day"]) == int(match["month"]) else None


def _to_datetime(parts: dict[str, str]) -> datetime:
    year = int(parts["year"])
    if year < 100:
        year = _FIRST_SHORT_YEAR + (year - _FIRST_SHORT_YEAR) % 100
    name = parts.get("month") or str(3 * int(parts["quarter"]) - 2)
    month = int(name) if name.isdigit() else 1 + _MONTHS.index(name[:3])
    hour, minute, second = (int(parts.get(key, 0)) for key in ("hour", "minute", "second"))
    if "half" in parts:
        hour %= 12
        if parts["half"] == "pm":
            hour += 12
    return datetime(year, month, int(parts.get("day", 1)), hour, minute, second, tzinfo=UTC)
