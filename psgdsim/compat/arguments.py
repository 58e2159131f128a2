"""The flat arguments that `Strategy` and `Model` had up to 0.2, before the fields moved into groups.

`Task` had `last_ended` up to 0.9.
"""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, TypeVar

T = TypeVar("T")

STRATEGY_ARGUMENTS: Final = {
    "worker": "worker", "check": "check", "num_blocks": "steps.num_blocks", "summarize": "summarize",
    "is_replicated": "models.is_replicated", "server": "server", "num_servers": "num_servers",
    "is_lock_step": "is_lock_step", "survives_loss": "recovery.survives_loss", "awaits_lost": "recovery.awaits_lost",
    "needs_all": "recovery.needs_all", "is_sharded": "models.is_sharded", "is_bitwise": "models.is_bitwise",
    "is_spmd": "engines.vectorized", "has_epochs": "steps.has_epochs", "as_they_come": "engines.arrivals_first",
    "evaluates_average": "models.evaluates_average", "needs_sgd": "needs.sgd",
    "averages_state": "models.averages_state", "choose": "choose", "check_task": "check_task",
    "needs_values": "needs.values", "needs_stages": "needs.stages", "needs_plain_ring": "needs.plain_ring",
    "needs_matrices": "needs.matrices", "is_falsifiable": "updates.is_encoded", "is_summed": "updates.is_summed",
    "is_weighted": "updates.is_weighted", "has_feedback": "updates.has_feedback",
    "has_downlink_feedback": "updates.has_downlink_feedback", "sends_models": "updates.sends_models",
    "takes_signed_steps": "updates.takes_signed_steps", "seed_offsets": "models.seed_offsets",
    "is_attackable": "updates.is_attackable", "depends_on_time": "steps.depends_on_time",
    "elasticity": "recovery.elasticity",
}  # fmt: skip
"""The arguments of `Strategy` in order, with the current location of each. New fields do not belong here."""

MODEL_ARGUMENTS: Final = {
    "init": "init", "apply": "apply", "loss": "loss", "is_correct": "is_correct", "stages": "stages",
    "expected_loss": "facts.expected_loss", "least_values": "facts.least_values", "has_values": "facts.has_values",
    "is_language": "facts.is_language", "noisy_apply": "noisy_apply", "stateful_apply": "stateful_apply",
    "state": "state", "state_batches": "facts.state_batches", "targets": "facts.targets", "min_loss": "facts.min_loss",
    "translate": "facts.translate", "augment": "setup.augment", "tuning": "setup.tuning", "sources": "setup.sources",
    "prepare": "setup.prepare", "prepared": "setup.prepared", "notes": "setup.notes", "warnings": "setup.warnings",
}  # fmt: skip
"""The same for `Model`."""


def with_last_ended(cls: type[T]) -> type[T]:
    """Give `Task` the keyword and the attribute `last_ended`, which belong to the task's schedule."""
    task_type: Any = cls
    plain_init = task_type.__init__

    @functools.wraps(plain_init)
    def init(self: Any, *positional: Any, last_ended: Callable[[], int] | None = None, **keywords: Any) -> None:
        plain_init(self, *positional, **keywords)
        if last_ended is not None:
            object.__setattr__(self, "schedule", replace(self.schedule, last_ended=last_ended))

    task_type.__init__ = init
    task_type.last_ended = property(operator.attrgetter("schedule.last_ended"))
    return cls


def with_flat_names(paths: Mapping[str, str]) -> Callable[[type[T]], type[T]]:
    """Return a decorator that makes each name an argument and a read-only attribute, also for `dataclasses.replace`.

    Args:
        paths: for each name, in the order of positional arguments, `field` or `group.field`. Groups have defaults.
    """

    def decorate(cls: Any) -> Any:
        grouped_init, moved = cls.__init__, {name: path.split(".") for name, path in paths.items() if "." in path}
        groups = {group: type(getattr(cls, group)) for group, _ in moved.values()}

        @functools.wraps(grouped_init)
        def init(self: Any, *positional: Any, **keywords: Any) -> None:
            named = dict(zip(paths, positional, strict=False))
            if len(named) < len(positional) or named.keys() & keywords.keys():
                raise TypeError(f"{cls.__name__}() got too many positional arguments, or one of them by name too")
            keywords |= named
            for name in groups.keys() & keywords.keys():
                if not isinstance(keywords[name], groups[name]):
                    raise ValueError(f"{name}: expected {groups[name].__name__}(...); got {keywords[name]!r}")
            for name in moved.keys() & keywords.keys():
                group, field = moved[name]
                keywords[group] = replace(keywords.get(group, getattr(cls, group)), **{field: keywords.pop(name)})
            grouped_init(self, **keywords)

        cls.__init__ = init
        for name in moved:
            setattr(cls, name, property(operator.attrgetter(paths[name])))
        return cls

    return decorate
