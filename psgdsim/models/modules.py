"""Wrap flax, equinox and haiku modules as models, including their dropout and state.

A module depends on the shape of the data, so `init` creates it. `init` stores the function that calls the module among
the parameters, where `plain` keeps it as a constant.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable
from typing import Any, Final, Literal

from psgdsim.base.errors import ScenarioError, nearest
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Key, Params
from psgdsim.models import layers
from psgdsim.models.base import STATE, Model, StateKept

Predict = Literal["class", "number", "token"]

_LOSSES: Final[dict[str, Any]] = {
    "class": (layers.cross_entropy, layers.is_argmax),
    "number": (layers.half_squared_error, None),
    "token": (layers.token_loss, layers.share_right),
}

_IN_TRAINING: Final = {
    "train": True,
    "training": True,
    "is_training": True,
    "deterministic": False,
    "use_running_average": False,
}
"""The names that modules use for their training flag, and each flag's value in training."""

_Started = tuple[Params, Any, Callable[..., tuple[Any, Any]]]
"""Parameters, state, and `(params, state, inputs, key) -> (outputs, state)`; the key is None in an evaluation."""


def from_flax(make: Callable[[int], Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap a `flax.linen` module as a model.

    If its `__call__` takes `train`, `training`, `is_training`, `deterministic` or `use_running_average`, that argument
    is set; otherwise a field of that name is. Collections other than `params` are its state, and its random stream is
    `dropout`.

    Args:
        make: `(num_outputs) -> module`.
        predict: `class` or `token` for logits, with cross-entropy; `number` for half the squared error.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _Started:
        module = make(num_outputs)

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            rngs, flags = None if key is None else {"dropout": key}, _flags(module.__call__, key)
            return _in_mode(module, key).apply(
                {"params": params, **state}, inputs, rngs=rngs, mutable=list(state), **flags
            )

        variables = dict(_in_mode(module, None).init(key, inputs, **_flags(module.__call__, None)))
        return variables.pop("params", {}), variables, call

    return _model(start, predict, state)


def from_nnx(make: Callable[..., Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap a `flax.nnx` module as a model; its `train()` or `eval()` is called, and its streams get new keys.

    Args:
        make: `(input_shape, num_outputs, rngs) -> module`.
        predict: as in `from_flax`.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _Started:
        from flax import nnx

        kinds = nnx.Param, nnx.RngKey, nnx.RngCount, ...
        parts: Any = nnx.split(make(inputs.shape[1:], num_outputs, nnx.Rngs(key)), *kinds)
        graph, params, keys, counts, others = parts
        keys, counts = jax.eval_shape(lambda: (keys, counts))

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            fresh = iter(jax.random.split(jax.random.key(0) if key is None else key, len(jax.tree.leaves(keys))))
            drawn = jax.tree.map(lambda like: jax.random.split(next(fresh), like.shape), keys)
            module = nnx.merge(graph, params, drawn, jax.tree.map(jax.numpy.zeros_like, counts), state)
            (module.eval if key is None else module.train)()
            return module(inputs, **_flags(module.__call__, key)), nnx.split(module, *kinds)[-1]

        return params, others, call

    return _model(start, predict, state)


def from_equinox(make: Callable[..., Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap an equinox module as a model.

    The module is mapped over the axis `batch`. It receives one sample, then its state if it has one, and `key` if it
    takes one.

    Args:
        make: `(input_shape, num_outputs, key) -> module`.
        predict: as in `from_flax`.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _Started:
        import equinox

        made, first = equinox.nn.make_with_state(make)(inputs.shape[1:], num_outputs, key)
        params, rest = equinox.partition(made, equinox.is_array)
        leaves, structure = jax.tree.flatten(first)

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            module = equinox.nn.inference_mode(equinox.combine(params, rest), key is None)

            def of_row(row: Any, key: Key) -> Any:
                named = {"key": key} if "key" in inspect.signature(type(module).__call__).parameters else {}
                if not state:
                    return module(row, **named), []
                return module(row, jax.tree.unflatten(structure, state), **named)

            keys = None if key is None else jax.random.split(key, len(inputs))
            outputs, after = jax.vmap(of_row, out_axes=(0, None), axis_name="batch")(inputs, keys)
            return outputs, jax.tree.leaves(after)

        return params, leaves, call

    return _model(start, predict, state)


def from_haiku(forward: Callable[..., Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap a function that uses haiku modules as a model.

    Args:
        forward: `(inputs, num_outputs) -> outputs`, not yet transformed; it may have a flag as in `from_flax`.
        predict: as in `from_flax`.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _Started:
        import haiku

        pure = haiku.transform_with_state(forward)

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            return pure.apply(params, state, key, inputs, num_outputs, **_flags(forward, key))

        params, first = pure.init(key, inputs, num_outputs, **_flags(forward, key))
        return params, first, call

    return _model(start, predict, state)


def _in_mode(module: Any, key: Key) -> Any:
    """Return a linen module with its training flags set, where they are fields and not arguments of the call."""
    names = {field.name for field in dataclasses.fields(module)} - _flags(module.__call__, key).keys()
    return module.clone(**{name: value == (key is not None) for name, value in _IN_TRAINING.items() if name in names})


def _flags(function: Callable[..., Any], key: Key) -> dict[str, bool]:
    taken = inspect.signature(function).parameters
    return {name: value == (key is not None) for name, value in _IN_TRAINING.items() if name in taken}


def losses_of(predict: Predict) -> Any:
    """Return the `loss` and the `is_correct` of a model that predicts this; raise `ValueError` for an unknown kind."""
    if predict not in _LOSSES:
        raise ValueError(f"predict: unknown value {predict!r}; {nearest(predict, _LOSSES)}")
    return _LOSSES[predict]


def _model(start: Callable[[Any, Any, int], _Started], predict: Predict, state: StateKept) -> Model:
    loss, is_correct = losses_of(predict)
    is_language = predict == "token"

    def init(key: Key, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        inputs = jnp.zeros((2, *input_shape), "int32" if is_language else "float32")
        params, first, call = start(key, inputs, num_outputs)
        got = jax.eval_shape(call, params, first, inputs, key)[0].shape[1:]
        expected = (*input_shape, num_outputs) if is_language else (num_outputs,)
        if got != expected:  # classes beyond the last output would have no loss
            raise ScenarioError(f"model: expected outputs of shape {expected} for a sample of this data; got {got}")
        return {"params": params, STATE: first, "call": call}

    def stateful_apply(params: Params, inputs: Array, key: Key) -> Any:
        return params["call"](params["params"], params[STATE], inputs, key)

    def apply(params: Params, inputs: Array) -> Any:
        return stateful_apply(params, inputs, None)[0]

    return Model(init, apply, loss, is_correct, is_language=is_language, stateful_apply=stateful_apply, state=state)
