"""Settings of an optimizer that differ between the arrays of a model."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, Final, Literal

from pydantic import BeforeValidator, Field, Strict

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.layout import Layout
from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jnp, optax
from psgdsim.base.parts.settings import NonNegative, Settings
from psgdsim.base.types import Array, Params, PyTree, SgdSettings
from psgdsim.models.tuning import Patterns, is_match, match_patterns

VECTORS: Final = "vectors"
"""Stands for all arrays with fewer than two axes."""

Setting = Literal["learning_rate", "weight_decay"]


def _as_list(patterns: Any) -> Any:
    return [patterns] if isinstance(patterns, str) else patterns


class Group(Settings):
    """Arrays with their own learning rate or weight decay."""

    params: Annotated[Patterns, Strict(strict=False), BeforeValidator(_as_list)] = Field(
        description="patterns of names, as in `trainable`; `vectors` stands for all arrays with fewer than two axes."
    )
    learning_rate: NonNegative | None = Field(
        None, description="their learning rate, before the schedule; it is absolute, not a factor."
    )
    weight_decay: NonNegative | None = Field(None, description="their weight decay.")

    def has(self, name: str, leaf: Array) -> bool:
        """Return whether an array belongs to the group."""
        return any(leaf.ndim < 2 if pattern == VECTORS else is_match(pattern, name) for pattern in self.params)


@dataclass(frozen=True)
class Arrays:
    """The layout and the parameter groups of the arrays that an optimizer trains.

    Args:
        layout: the model's layout.
        groups: the optimizer's key `groups`.
        may_be_unused: whether steps may skip arrays, each of which then counts its own steps, as in PyTorch.
    """

    layout: Layout = field(default_factory=Layout)
    groups: Sequence[Group] = ()
    may_be_unused: bool = field(default=False, kw_only=True)

    def scale_by_adam(self, b1: float, b2: float, eps: float) -> optax.GradientTransformation:
        """Return optax's `scale_by_adam`; with `may_be_unused`, the state of named arrays has a count for each."""
        adam = optax.scale_by_adam(b1, b2, eps)

        def init(params: Params) -> Any:
            state = adam.init(params)
            return state._replace(count={name: jnp.int32(0) for name in params}) if isinstance(params, dict) else state

        def update(gradient: Params, state: Any, _params: Params = None) -> tuple[Any, Any]:
            if not isinstance(gradient, dict):
                return adam.update(gradient, state)  # type: ignore[no-any-return]
            directions, after = {}, state._make({} for _ in state)
            for name, leaf in gradient.items():
                directions[name], own = adam.update(leaf, state._make(part[name] for part in state))
                after.count[name], after.mu[name], after.nu[name] = own
            return directions, after

        return optax.GradientTransformation(init, update) if self.may_be_unused else adam

    def decay(self, weight_decay: float, mask: Callable[[Params], Any] | None = None) -> optax.GradientTransformation:
        """Return the transformation that adds `weight decay * array` to each array's update.

        Args:
            weight_decay: the default, for arrays whose groups set no weight decay.
            mask: `(params) -> booleans`, false for arrays without that weight decay.
        """
        if not self.sets("weight_decay"):
            return optax.add_decayed_weights(weight_decay, mask)

        def decayed(name: str, update: Array, leaf: Array, has_default: bool = True) -> Any:  # noqa: FBT001
            factor = self.value("weight_decay", name, leaf, weight_decay if has_default else 0.0)
            return update + factor * leaf if factor else update

        masks = [] if mask is None else [mask]
        return optax.stateless(
            lambda updates, params: trees.map_named(decayed, updates, params, *(mask_fn(params) for mask_fn in masks))
        )

    def sets(self, setting: Setting) -> bool:
        """Return whether any group has a setting."""
        return any(getattr(group, setting) is not None for group in self.groups)

    def value(self, setting: Setting, name: str, leaf: Array, default: float) -> float:
        """Return an array's setting from the first matching group that has a value, or else the default."""
        values = (getattr(group, setting) for group in self.groups if group.has(name, leaf))
        return next((value for value in values if value is not None), default)

    def at_rates(self, directions: PyTree, learning_rate: float) -> Any:
        """Scale the directions so that a step at the optimizer's learning rate has the rate of each group."""

        def scaled(name: str, leaf: Array) -> Any:
            rate = self.value("learning_rate", name, leaf, learning_rate)
            return leaf if rate == learning_rate else rate / learning_rate * leaf

        return trees.map_named(scaled, directions)

    def check(self, params: Params) -> None:
        """Raise `ScenarioError` if a pattern matches no array."""
        names = [name for name, _ in trees.named_leaves(params)]
        for i, group in enumerate(self.groups):
            try:
                match_patterns(f"groups.{i}.params", [pattern for pattern in group.params if pattern != VECTORS], names)
            except ValueError as error:
                raise ScenarioError(f"optimizer: {error}") from None


@dataclass(frozen=True)
class PerArray:
    """An optimizer's `transform` that depends on the model's layout, or on the weight decay of each array.

    Args:
        make: `(Arrays) -> transformation`, at learning rate 1.
        descent: the settings of that transformation, for pure SGD only.
    """

    make: Callable[[Arrays], optax.GradientTransformation]
    descent: SgdSettings | None = None

    def __call__(self) -> optax.GradientTransformation:
        """Return the transformation for arrays with the output axis last, and without groups."""
        return self.make(Arrays())
