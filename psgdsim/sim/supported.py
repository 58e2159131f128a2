"""The scenario keys that the faster engines support; with any other key set, a run takes the event-driven engine."""

from __future__ import annotations

from collections.abc import Set
from typing import Any, Final

from pydantic import BaseModel, TypeAdapter
from pydantic.fields import FieldInfo

from psgdsim.scenario.experiment import Experiment

COMMON: Final = frozenset({
    "name", "seed", "world_size", "model", "data", "batch_size", "global_batch_size", "optimizer", "strategy", "codec",
    "topology", "hosts", "compute", "timed_as", "on_nonfinite", "epochs", "max_steps", "target_accuracy", "target",
    "evaluate", "checkpoint.every", "checkpoint.keep", "checkpoint.restart", "checkpoint.read_rate", "trace", "plugins",
    "sweep", "real",
})  # fmt: skip
"""The keys that every engine supports; `timed_as` only if it describes the scenario's own model."""


def is_supported(experiment: Experiment, keys: Set[str]) -> bool:
    """Return whether an experiment may be batched and sets only these keys; `a` includes all keys `a.b`."""
    is_evaluated_by_time = experiment.task.schedule.evaluate_seconds is not None
    if is_evaluated_by_time and "max_time" not in keys:  # both need the time at which the first rank ends a step
        return False
    return (
        experiment.large is None
        and not experiment.strategy.models.is_bitwise
        and _sets_only(experiment.scenario, keys, "")
    )


def _sets_only(section: BaseModel, keys: Set[str], prefix: str) -> bool:
    for name, field in type(section).model_fields.items():
        key, value = prefix + name, getattr(section, name)
        if key in keys or value == _default(field):
            continue
        if not (any(each.startswith(f"{key}.") for each in keys) and _sets_only(value, keys, f"{key}.")):
            return False
    return True


def _default(field: FieldInfo) -> Any:
    default = field.get_default(call_default_factory=True)  # that of a quantity is written with its unit
    return TypeAdapter(field.rebuild_annotation()).validate_python(default) if isinstance(default, str) else default
