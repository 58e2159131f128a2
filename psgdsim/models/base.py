"""What a model is: pure functions of its parameters and rows of data."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal, get_args

from psgdsim.errors import nearest
from psgdsim.registry import Family

if TYPE_CHECKING:
    import jax

Params = Any
StateKept = Literal["auto", "recomputed", "shared"]

STATE: Final = "state"
"""The key of a model's state among its parameters."""


@dataclass(frozen=True)
class Stage:
    """A part of a model, a function of parameters of its own and of what comes out of the stage before.

    A stage should end with what its parameters do (a product, a convolution), and the next begin with the activation:
    whoever goes back through it computes its activations again, and no product.

    Args:
        path: the keys, places or attributes that lead from the model's parameters to its own; none if all are its own.
        apply: `(its parameters, inputs) -> outputs`; the first axis of both is that of the rows.
    """

    path: tuple[str | int, ...]
    apply: Callable[[Params, jax.Array], jax.Array]

    def own(self, params: Params) -> Params:
        """Return its parameters.

        Args:
            params: the model's, or a pytree of the same structure.
        """
        for key in self.path:
            params = getattr(params, key) if isinstance(key, str) and not isinstance(params, Mapping) else params[key]
        return params


def compose(stages: Sequence[Stage]) -> Callable[[Params, jax.Array], jax.Array]:
    """Return the function of a model that is one stage after the other.

    Args:
        stages: from inputs to outputs.

    Returns:
        `(params, inputs) -> outputs`.
    """

    def apply(params: Params, inputs: jax.Array) -> jax.Array:
        for stage in stages:
            inputs = stage.apply(stage.own(params), inputs)
        return inputs

    return apply


@dataclass(frozen=True)
class Model:
    """A model; every function is pure and can be jitted.

    Args:
        init: `(key, input_shape, num_outputs) -> params`, any pytree of floats; `input_shape` is that of one row,
            `num_outputs` the number of classes, or the width of a regression target.
        apply: `(params, inputs) -> outputs`; `inputs` has shape `(rows, *input_shape)`.
        loss: `(outputs, targets) -> losses` of shape `(rows,)`; a block's loss is their mean.
        is_correct: `(outputs, targets) -> bools` of shape `(rows,)`, or which share of a row is right; None where
            accuracy has no meaning.
        stages: the parts that `apply` is composed of (see `compose`), each with parameters that no other has; together
            they have all. None are given for a model that is one stage.
        expected_loss: `(params) -> loss`, what the mean loss of more and more rows tends to, where that is known: an
            evaluation takes it when there are too many rows to go through.
        least_values: how many numbers its parameters are at least, whatever the shape of the data.
        noisy_apply: `(params, inputs, key) -> outputs`, what training takes instead of `apply` where it needs random
            numbers, as for dropout; such a model has no stages.
        is_language: whether its loss is the mean over tokens [nat], so that e to the power of it is the perplexity.
        has_values: whether it can be trained; if not, it has shapes alone, and only its time can be simulated.
        stateful_apply: `(params, inputs, key) -> (outputs, state)`, what training takes of a model with a state, such
            as the running means of batch normalisation. Its parameters are a dict with the state under `"state"`, and
            it has no stages.
        state: `recomputed`, the state is neither kept nor sent, and each evaluation finds it anew from training rows;
            `shared`, it travels with the parameters, and is averaged whenever the strategy averages; `auto`, as the
            strategy says (`Strategy.averages_state`).
        state_batches: from how many batches a state is recomputed; enough for running means to forget their start.
    """

    init: Callable[[jax.Array, tuple[int, ...], int], Params]
    apply: Callable[[Params, jax.Array], jax.Array]
    loss: Callable[[jax.Array, jax.Array], jax.Array]
    is_correct: Callable[[jax.Array, jax.Array], jax.Array] | None = None
    stages: tuple[Stage, ...] = ()
    expected_loss: Callable[[Params], jax.Array] | None = None
    least_values: int = 0
    has_values: bool = True
    is_language: bool = False
    noisy_apply: Callable[[Params, jax.Array, jax.Array], jax.Array] | None = None
    stateful_apply: Callable[[Params, jax.Array, jax.Array], tuple[jax.Array, Any]] | None = None
    state: StateKept = "auto"
    state_batches: int = 1000

    def __post_init__(self) -> None:
        if self.state not in get_args(StateKept):
            raise ValueError(f"state: unknown value {self.state!r}; {nearest(self.state, get_args(StateKept))}")

    @property
    def has_shared_state(self) -> bool:
        """Whether some of the parameters that strategies see are a state."""
        return self.stateful_apply is not None and self.state == "shared"

    def train_loss(self, params: Params, inputs: jax.Array, targets: jax.Array, ids: jax.Array) -> jax.Array:
        """Return the mean loss of some rows in training.

        Its gradient in a shared state is that state less the next one. So whatever averages gradients averages the
        changes of the state too.

        Args:
            params: the parameters, as `plain` has them.
            inputs: `(rows, *input_shape)`.
            targets: of the rows.
            ids: the sample ids of the rows, `(rows,)`.
        """
        from jax.lax import stop_gradient

        if self.stateful_apply is None:
            return self.loss(self.train_outputs(params, inputs, ids), targets).mean()
        before = stop_gradient(split_state(params)[1])
        outputs, after = self.stateful_apply({**params, **before}, inputs, key_of(ids))
        zeros = [((params[name] - old) * stop_gradient(old - after[name])).sum() for name, old in before.items()]
        loss: jax.Array = self.loss(outputs, targets).mean() + sum(zeros)
        return loss

    def train_outputs(self, params: Params, inputs: jax.Array, ids: jax.Array) -> jax.Array:
        """Return what training sees of some rows.

        Random numbers follow from which rows they are and in which order, so whoever computes a block gets the same
        bits; the order is another one in each epoch.

        Args:
            params: the model's parameters.
            inputs: `(rows, *input_shape)`.
            ids: the sample ids of the rows, `(rows,)`.
        """
        return self.apply(params, inputs) if self.noisy_apply is None else self.noisy_apply(params, inputs, key_of(ids))


def split_state(arrays: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return, of arrays by name, those that are trained and those of the state."""
    state = {name: array for name, array in arrays.items() if name.partition("/")[0] == STATE}
    return {name: array for name, array in arrays.items() if name not in state}, state


def key_of(ids: jax.Array) -> jax.Array:
    """Return a random key for some rows in this order."""
    import jax
    import jax.numpy as jnp

    places = jnp.arange(1, 2 * len(ids), 2, dtype=jnp.uint32)
    return jax.random.key(jnp.sum((ids.astype(jnp.uint32) + 1) * places * jnp.uint32(0x9E3779B1), dtype=jnp.uint32))


models = Family("model", product=Model)
register_model = models.register
