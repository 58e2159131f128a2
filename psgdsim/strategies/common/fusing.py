"""The conditions under which a program may fuse the calls of a step into one kernel."""

from __future__ import annotations

from dataclasses import MISSING, Field
from typing import Any, Final

from psgdsim.core.node import Node
from psgdsim.core.task import Task

FUSABLE_FIELDS: Final = frozenset({
    "model", "dataset", "partition", "optimizer", "codec", "seed", "global_rows", "schedule", "first_step",
    "evaluated_rows", "measures", "postprocessors", "origin", "accumulation",
})  # fmt: skip
"""The fields of `Task` that every fused step supports. `on_nonfinite` checks each gradient in a separate kernel."""


def can_fuse(node: Node, task: Task, supported: frozenset[str] = FUSABLE_FIELDS) -> bool:
    """Return whether the engine allows fusing and all unsupported task fields have default values."""
    task_fields = task.__dataclass_fields__  # `fields` is too slow for every local step
    unsupported = task_fields.keys() - supported
    return node.fuses_steps and all(getattr(task, name) == _field_default(task_fields[name]) for name in unsupported)


def _field_default(field: Field[Any]) -> Any:
    return field.default if field.default_factory is MISSING else field.default_factory()
