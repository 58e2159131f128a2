"""Summary rows and tables for runs of a user's script."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from psgdsim.base.output.display import TextTable
from psgdsim.report.units import bytes_text

MAX_CODE_LENGTH: Final = 40
"""The most characters of a line of code that are shown."""

MAX_ROWS: Final = 5

MIN_HOST_SHARE: Final = 0.1
"""The memory of the host is shown if it exceeds this share of the device's."""

MIN_WAIT_SHARE: Final = 0.005
"""Lines that are waited for less than this share of the time are omitted, except the first line."""


class ScriptWait(NamedTuple):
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


def script_waits(summary: Mapping[str, Any]) -> tuple[ScriptWait, ...]:
    """Return the script lines at which a run waited, longest wait first; empty without a script."""
    total_time = summary.get("time_s") or 1.0
    entries = summary.get("script", {}).get("waits", ())
    waits = [
        ScriptWait(entry["seconds"] / total_time, *(entry[key] for key in ScriptWait._fields[1:])) for entry in entries
    ]
    return (*waits[:1], *(wait for wait in waits[1:] if wait.part >= MIN_WAIT_SHARE))


def waits_table(waits: tuple[ScriptWait, ...]) -> TextTable:
    """Return a table of the first `MAX_ROWS` waits."""
    rows = [(f"{100 * wait.part:.0f} %", wait.op, wait.place, _truncate_code(wait.text)) for wait in waits[:MAX_ROWS]]
    return TextTable(("waited", "for", "at", "code"), rows, right=(0,))


def _truncate_code(text: str) -> str:
    return text if len(text) <= MAX_CODE_LENGTH else f"{text[: MAX_CODE_LENGTH - 3]}..."


def script_rows(summary: Mapping[str, Any]) -> dict[str, str]:
    """Return the rows of a run's key numbers that only a script has."""
    script = summary.get("script")
    if script is None:
        return {}
    rows = {"script": script["name"] + ("" if script["has_values"] else ", without values")}
    rows["script's clock"] = _format_clock(script, is_real=summary.get("mode") == "real")
    if "seen" in script:
        rows["seen"] = script["seen"]
    if script["peak_nbytes"] is not None:
        rows["peak memory"] = _format_memory(script)
    is_completed = summary.get("status") == "completed"  # or the row would seem to blame its line
    for wait in script_waits(summary)[:1]:
        if is_completed and wait.part >= MIN_WAIT_SHARE:
            rows["waited most for"] = f"{wait}, {100 * wait.part:.0f} % of the time"
    return rows


def _format_clock(script: Mapping[str, Any], *, is_real: bool) -> str:
    if is_real:
        return "measured while it is watched; bytes follow from the back end's algorithms"
    text = "its own timers show this machine's time"
    return f"{text}; the CPU computes in place of the {script['gpu']}" if script.get("uses_gpu") else text


def _format_memory(script: Mapping[str, Any]) -> str:
    bound = "at most " if script.get("is_peak_a_bound") else ""
    capacity = f" of {bytes_text(script['capacity'])}" if script["capacity"] else ""
    text = f"{bound}{bytes_text(script['peak_nbytes'])}{capacity} per device, with activations"
    on_host = script.get("host_peak_nbytes", 0)
    return f"{text}; {bytes_text(on_host)} on the host" if on_host > MIN_HOST_SHARE * script["peak_nbytes"] else text
