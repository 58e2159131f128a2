"""Replay the records of releases that made other calls, because a record identifies each call by its number.

Release `bba5c55` did not fuse the calls of a step. Up to 0.5, elastic workers followed other rules.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field, fields, make_dataclass, replace
from typing import Any


def task_for_record(task: Any, header: Sequence[Any]) -> Any:
    """Return a `Task` whose programs make the same calls as a record; `header` is the record's first answer."""
    # After the format and the first step, each change of the calls has appended one flag.
    flags = header[2:]
    task = replace(task, has_former_views=not any(flags[1:2]))
    if any(flags):
        return task
    # No fused step supports an unknown field, so programs make one call for each part of a step.
    marker = ("is_unfused", bool, field(kw_only=True))
    unfused_task = make_dataclass("UnfusedTask", [marker], bases=(type(task),), frozen=True)
    return unfused_task(**{entry.name: getattr(task, entry.name) for entry in fields(task)}, is_unfused=True)
