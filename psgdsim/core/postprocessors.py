"""Postprocessors: functions that change a worker's update before encoding."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple
from weakref import WeakSet

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError, format_error, format_value
from psgdsim.base.lazy import jax
from psgdsim.base.types import Key, PyTree
from psgdsim.base.user_code.purity import COMPILED_ONCE, PurityRule, traced_behaviour


class UpdateContext(NamedTuple):
    """The context that a postprocessor receives with an update.

    Attributes:
        key: `(purpose, *numbers) -> key`, a jax random key from the stream with that name. The key differs for each
            worker, step and piece, and is the same in both modes.
        step: a number that grows with each update of this worker, in lock step the run's step; may be traced.
        is_model: whether the worker sends its parameters, as in gossip, instead of a gradient or a change.
    """

    key: Callable[..., Key]
    step: Any
    is_model: bool


@dataclass(frozen=True, eq=False)
class Postprocessor:
    """A change to each update of a worker, such as clipping, noise or an attack; see `postprocessed`.

    Args:
        name: the name in the trace and in errors.
        apply: `(update, context) -> update`, with the same shapes and dtypes; `context` is an `UpdateContext`. The
            function must be pure and traceable by jax.
        is_elementwise: whether `apply` treats each value alike and independently, and so can be given pieces of an
            update.
    """

    name: str
    apply: Callable[[PyTree, UpdateContext], PyTree]
    is_elementwise: bool = False

    def __post_init__(self) -> None:
        if not (isinstance(self.name, str) and callable(self.apply)):
            got = f"{format_value(self.name)} and {format_value(self.apply)}"
            raise ValueError(f"Postprocessor: expected a name and a function of (update, context); got {got}")

    def __call__(self, update: PyTree, context: UpdateContext) -> PyTree:
        """Return the changed update; raise `CodecError` if the form changes, or `apply` takes other arguments."""
        self._check_purity(update, context)
        try:
            changed = self.apply(update, context)
            got = jax.tree.structure(changed), trees.shapes(changed)
        except (TypeError, AttributeError) as error:
            requirement = f"the postprocessor {self.name!r} must be a function (update, context) -> update"
            raise CodecError(f"{requirement}; it led to {format_error(error)}") from error
        if got != (expected := (jax.tree.structure(update), trees.shapes(update))):
            raise CodecError(f"the postprocessor {self.name!r} returns {got}; expected the update's form, {expected}")
        return changed

    def _check_purity(self, update: PyTree, context: UpdateContext) -> None:
        if self in _checked:
            return
        subject, draw_advice = f"the postprocessor {self.name!r}", "draw from context.key('noise') with jax.random"
        rule = PurityRule(subject, COMPILED_ONCE, "keep state in a codec, or count with context.step", draw_advice)
        rule.check(self.apply, lambda: traced_behaviour(lambda: self.apply(update, context)), is_compiled=True)
        _checked.add(self)


_checked: Final[WeakSet[Postprocessor]] = WeakSet()
