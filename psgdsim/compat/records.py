"""Replay the records of releases that made other calls, because a record identifies each call by its number.

Release `bba5c55` did not fuse the calls of a step. Up to 0.5, elastic workers followed other rules.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields, replace

from psgdsim.core.task import Task
from psgdsim.real.record_format import Entry


@dataclass(frozen=True)
class UnfusedTask(Task):
    """A task with a field that no fused step supports, so that programs make one call for each part of a step."""

    is_unfused: bool = field(kw_only=True)


def as_recorded(task: Task, begin: Entry) -> Task:
    """Return the task with which programs make the calls of a record, given its first entry."""
    # After the format and the first step, each change of the calls has appended one flag.
    flags = begin.answer[2:]
    task = replace(task, has_former_views=not any(flags[1:2]))
    if any(flags):
        return task
    return UnfusedTask(**{each.name: getattr(task, each.name) for each in fields(task)}, is_unfused=True)
