"""The one command that a run's summary suggests."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system import shell
from psgdsim.core.run_checkpoints import saved_steps
from psgdsim.runs.results.timeline import TRACE_FILE, is_deferred
from psgdsim.scenario.stored import resume_obstacle, scenario_data

_EVENT: Final = re.compile(rb'"cat": ?"(?:compute|send)"')
_HEAD_NBYTES: Final = 2**23


def suggest_next_command(summary: Mapping[str, Any], folder: Path) -> str | None:
    """Return a line that suggests the next command; None if the run has only an error to show."""
    status = summary.get("status")
    if status == "running":
        return "next, watch it: " + _format_command("dashboard", folder, function="load_run")
    if status != "completed" and saved_steps(folder):
        return "next, continue it: " + _format_command("resume", folder)
    if status == "killed" and not resume_obstacle(folder):
        return "next, start it again: " + _format_command("resume", folder)
    if status in ("failed", "killed") or not summary.get("steps"):
        return None
    return _suggest_analysis(folder, is_script="script" in summary)


def _suggest_analysis(folder: Path, *, is_script: bool) -> str:
    if is_script or _has_timeline(folder):
        return "next, see where the time went: " + _format_command("explain", folder)
    call = _format_command("report", folder, arguments=', out="report.html"', function="save_report")
    return f"next, see plots of it: {call}"


def _format_command(command: str, folder: Path, arguments: str = "", function: str = "") -> str:
    return cli_or_python(
        f"psgdsim {command} {shell.quote(folder)}",
        f"psgdsim.{function or command}({str(folder)!r}{arguments})",
    )


def _has_timeline(folder: Path) -> bool:
    """Whether `explain` has events to read. The file may be hundreds of MB, so only the start is checked."""
    if is_deferred(folder):
        return scenario_data(folder).get("trace") is None
    try:
        with (folder / TRACE_FILE).open("rb") as file:
            return _EVENT.search(file.read(_HEAD_NBYTES)) is not None
    except OSError:
        return False
