"""Summary rows and tables for runs of a user's script."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from psgdsim.base.display import Table
from psgdsim.report.units import bytes_text

MAX_TEXT: Final = 40
"""The most characters of a line of code that are shown."""

MAX_ROWS: Final = 5

NOTABLE: Final = 0.005
"""Lines that are waited for less than this share of the time are left out, unless they are first."""


class Wait(NamedTuple):
    """A line of a script whose call the ranks have waited for.

    Attributes:
        part: the mean share of the run's time.
        op: the call, such as `all_reduce`.
        place: such as `train.py:42`.
        text: the line's code.
    """

    part: float
    op: str
    place: str
    text: str

    def __str__(self) -> str:
        return f"{self.op} at {self.place}"


def waits_of(summary: Mapping[str, Any]) -> tuple[Wait, ...]:
    """Return the script lines at which a run waited, longest wait first; empty without a script."""
    whole = summary.get("time_s") or 1.0
    listed = summary.get("script", {}).get("waits", ())
    found = [Wait(each["seconds"] / whole, *(each[key] for key in Wait._fields[1:])) for each in listed]
    return (*found[:1], *(each for each in found[1:] if each.part >= NOTABLE))


def waits_table(waits: tuple[Wait, ...]) -> Table:
    """Return a table of the first `MAX_ROWS` waits."""
    rows = [(f"{100 * each.part:.0f} %", each.op, each.place, _shortened(each.text)) for each in waits[:MAX_ROWS]]
    return Table(("waited", "for", "at", "code"), rows, right=(0,))


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_TEXT else f"{text[: MAX_TEXT - 3]}..."


def script_rows(summary: Mapping[str, Any]) -> dict[str, str]:
    """Return the rows of a run's key numbers that only a script has."""
    script = summary.get("script")
    if script is None:
        return {}
    rows = {"script": script["name"] + ("" if script["has_values"] else ", without values")}
    if script["peak_nbytes"] is not None:
        capacity = f" of {bytes_text(script['capacity'])}" if script["capacity"] else ""
        rows["peak memory"] = f"{bytes_text(script['peak_nbytes'])}{capacity} per device, with activations"
    for wait in waits_of(summary)[:1]:
        rows["waited most for"] = f"{wait}, {100 * wait.part:.0f} % of the time"
    return rows
