"""Wrap flax, equinox and haiku modules as models, including dropout and state.

A module depends on the shape of the data, and so is created in `init`. The function that calls the module is stored
among the parameters, and `plain` keeps that function as a constant.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, Literal

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.layout import LAST_AXIS, Layout
from psgdsim.base.errors import OneOutputError, ScenarioError, name_hint
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Key, Params
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.models import layers
from psgdsim.models.base import STATE_KEY, Facts, Model, Setup, StateMode
from psgdsim.models.flags import (
    TRAINING_FLAGS,
    ModuleDescription,
    argument_defaults,
    check_training_mode,
    flag_values,
    set_flag_fields,
    user_fields,
)

Predict = Literal["class", "number", "token"]

_LOSSES: Final[dict[str, Any]] = {
    "class": (layers.cross_entropy, layers.is_argmax),
    "number": (layers.half_squared_error, None),
    "token": (layers.token_loss, layers.share_right),
}

_InitializedModule = tuple[Params, Any, Callable[..., tuple[Any, Any]], ModuleDescription]
"""Parameters, state, `(params, state, inputs, key) -> (outputs, state)` with no key in evaluation, and the survey."""


@remembers_call
def from_flax(make: Callable[[int], Any], predict: Predict | None = None, state: StateMode = "auto") -> Model:
    """Wrap a `flax.linen` module as a model.

    If the module's `__call__` takes a training flag, such as `train`, `is_training` or `deterministic`, that argument
    is set; otherwise a field of that name is. A run reports which flags are set, and warns if training leaves the
    dropout off or the state unchanged. Collections other than `params` are the model state, and the random stream is
    `dropout`.

    Args:
        make: `(num_outputs) -> module`.
        predict: `class` or `token` for an output per class, with cross-entropy: logits, a softmax, or sigmoids, which
            are divided by their sum; `number` for half the squared error, summed over the outputs. None for `number` if
            the targets are numbers, or if the module has one output for more than two whole numbers; otherwise
            `class`. Targets that may be either are refused.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _InitializedModule:
        from flax import linen

        module, called = make(num_outputs), []
        arguments = argument_defaults(module.__call__)

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            rngs = None if key is None else {"dropout": key}
            return _with_mode_flags(module, key).apply(
                {"params": params, **state}, inputs, rngs=rngs, mutable=list(state), **flag_values(arguments, key)
            )

        def note(method: Callable[..., Any], args: Any, kwargs: Any, context: Any) -> Any:
            called.append(context.module)
            return method(*args, **kwargs)

        with linen.intercept_methods(note):  # layers exist only during a call
            variables = dict(_with_mode_flags(module, None).init(key, inputs, **flag_values(arguments, None)))
        return variables.pop("params", {}), variables, call, ModuleDescription(arguments, user_fields([module]), called)

    return _model(start, predict, state)


@remembers_call
def from_nnx(make: Callable[..., Any], predict: Predict | None = None, state: StateMode = "auto") -> Model:
    """Wrap a `flax.nnx` module as a model; psgdsim calls `train()` or `eval()` and reseeds the RNG streams.

    Training flags are set as in `from_flax`, and also among the attributes of submodules. A module without
    RNG streams gets `rngs` if `__call__` takes that argument.

    Args:
        make: `(input_shape, num_outputs, rngs) -> module`.
        predict: as in `from_flax`.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _InitializedModule:
        from flax import nnx

        kinds = nnx.Param, nnx.RngKey, nnx.RngCount, ...
        initial = make(inputs.shape[1:], num_outputs, nnx.Rngs(key))
        arguments, inner = argument_defaults(initial.__call__), _nnx_modules(initial)
        parts: Any = nnx.split(initial, *kinds)
        graph, params, keys, counts, others = parts
        keys, counts = jax.eval_shape(lambda: (keys, counts))

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            fresh = iter(jax.random.split(_key_or_default(key), len(jax.tree.leaves(keys))))
            drawn = jax.tree.map(lambda like: jax.random.split(next(fresh), like.shape), keys)
            module = nnx.merge(graph, params, drawn, jax.tree.map(jax.numpy.zeros_like, counts), state)
            (module.eval if key is None else module.train)()
            set_flag_fields(_nnx_modules(module), key)
            streams = (
                {"rngs": nnx.Rngs(_key_or_default(key))} if "rngs" in arguments and not jax.tree.leaves(keys) else {}
            )
            return module(inputs, **flag_values(arguments, key), **streams), nnx.split(module, *kinds)[-1]

        return params, others, call, ModuleDescription(arguments, user_fields(inner), inner)

    return _model(start, predict, state)


@remembers_call
def from_equinox(make: Callable[..., Any], predict: Predict | None = None, state: StateMode = "auto") -> Model:
    """Wrap an equinox module as a model.

    The module is mapped over the axis `batch`. Each call receives one sample, then the state, if any, and `key` if
    `__call__` takes that argument. `inference_mode` is applied, and other training flags are set as in `from_nnx`.
    `BatchNorm` needs `axis_name="batch"`.

    Args:
        make: `(input_shape, num_outputs, key) -> module`.
        predict: as in `from_flax`.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _InitializedModule:
        import equinox

        initial, initial_state = equinox.nn.make_with_state(make)(inputs.shape[1:], num_outputs, key)
        params, rest = equinox.partition(initial, equinox.is_array)
        leaves, structure = jax.tree.flatten(initial_state)
        arguments, inner = argument_defaults(type(initial).__call__), list(_equinox_modules(initial))

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            module = equinox.nn.inference_mode(equinox.combine(params, rest), key is None)
            set_flag_fields(_equinox_modules(module), key)  # `inference_mode` has made a copy

            def of_row(row: Any, key: Key) -> Any:
                kwargs = flag_values(arguments, key) | ({"key": key} if "key" in arguments else {})
                if not state:
                    return module(row, **kwargs), []
                return module(row, jax.tree.unflatten(structure, state), **kwargs)

            keys = None if key is None else jax.random.split(key, len(inputs))
            outputs, after = jax.vmap(of_row, out_axes=(0, None), axis_name="batch")(inputs, keys)
            return outputs, jax.tree.leaves(after)

        layout = _equinox_layout(params, inner)
        return params, leaves, call, ModuleDescription(arguments, user_fields(inner), inner, layout)

    return _model(start, predict, state)


@remembers_call
def from_haiku(forward: Callable[..., Any], predict: Predict | None = None, state: StateMode = "auto") -> Model:
    """Wrap a function that uses haiku modules as a model.

    Args:
        forward: `(inputs, num_outputs) -> outputs`, not yet transformed; may take a training flag as in `from_flax`.
        predict: as in `from_flax`.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _InitializedModule:
        import haiku

        pure, arguments = haiku.transform_with_state(forward), argument_defaults(forward)

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            return pure.apply(params, state, _key_or_default(key), inputs, num_outputs, **flag_values(arguments, key))

        params, initial_state = pure.init(key, inputs, num_outputs, **flag_values(arguments, key))
        return params, initial_state, call, ModuleDescription(arguments, {})

    return _model(start, predict, state)


def _key_or_default(key: Key) -> Key:
    """Return the key, or a fixed key in evaluation, where modules often draw unused keys."""
    return jax.random.key(0) if key is None else key


def _with_mode_flags(module: Any, key: Key) -> Any:
    """Return a linen module after setting the training flags that are fields rather than call arguments."""
    names = {field.name for field in dataclasses.fields(module) if field.init}
    names -= argument_defaults(module.__call__).keys()
    return module.clone(**flag_values({name: getattr(module, name) for name in names & TRAINING_FLAGS.keys()}, key))


def _nnx_modules(module: Any) -> list[Any]:
    """Return an nnx module and all submodules."""
    from flax import nnx

    return [node for _, node in nnx.iter_graph(module) if isinstance(node, nnx.Module)]


def _equinox_modules(tree: Any) -> Iterator[Any]:
    """Yield all equinox modules in a pytree."""
    import equinox

    for node in jax.tree.leaves(tree, lambda node: isinstance(node, equinox.Module)):
        if isinstance(node, equinox.Module):
            yield node
            yield from _equinox_modules(list(vars(node).values()))


def _equinox_layout(params: Params, modules: list[Any]) -> Layout:
    """Return a module's layout: the output axis is first in equinox's layers and last in user-defined arrays."""
    from equinox import nn

    def arrays(*kinds: type) -> set[int]:
        return {id(value) for module in modules if isinstance(module, kinds) for value in vars(module).values()}

    outputs_first = arrays(nn.Linear, nn.Conv, nn.ConvTranspose, nn.GRUCell, nn.LSTMCell)
    embeddings = arrays(nn.Embedding)
    names = {name: id(leaf) for name, leaf in trees.named_leaves({"params": params}) if leaf.ndim > 1}
    outputs = {name: 0 if leaf_id in outputs_first - embeddings else LAST_AXIS for name, leaf_id in names.items()}
    return Layout(outputs, [name for name, leaf_id in names.items() if leaf_id in embeddings])


def loss_and_accuracy(predict: Predict) -> Any:
    """Return a model's `loss` and `is_correct` for `predict`; raise `ValueError` for an unknown value."""
    if predict not in _LOSSES:
        raise ValueError(f"predict: unknown value {predict!r}; {name_hint(predict, _LOSSES)}")
    return _LOSSES[predict]


def _model(start: Callable[[Any, Any, int], _InitializedModule], predict: Predict | None, state: StateMode) -> Model:
    loss, is_correct = loss_and_accuracy("class" if predict is None else predict)
    is_language = predict == "token"

    def init(key: Key, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        inputs = jnp.zeros((2, *input_shape), "int32" if is_language else "float32")
        params, initial_state, call, survey = start(key, inputs, num_outputs)
        reviewed, outputs = check_training_mode(call, survey, params, initial_state, inputs, key)
        got = outputs.shape[1:]
        expected = (*input_shape, num_outputs) if is_language else (num_outputs,)
        if got == (1,) != expected and predict is None and not reviewed.gives_probabilities[False]:
            raise OneOutputError(num_outputs)
        if got != expected:  # classes beyond the last output would have no loss
            advice = "" if predict == "number" else ": give the module one output for each class"
            raise ScenarioError(
                f"model: expected outputs of shape {expected} for a sample of this data; got {got}{advice}"
            )
        return {"params": params, STATE_KEY: initial_state, "call": reviewed}

    def stateful_apply(params: Params, inputs: Array, key: Key) -> Any:
        call = params["call"]
        outputs, after = call(params["params"], params[STATE_KEY], inputs, key)
        if predict != "number" and call.gives_probabilities[key is not None]:  # the loss and the metrics need logits
            outputs = jnp.log(jnp.maximum(outputs, jnp.finfo(outputs.dtype).tiny))  # type: ignore[no-untyped-call]
        return outputs, after

    def apply(params: Params, inputs: Array) -> Any:
        return stateful_apply(params, inputs, None)[0]

    facts = Facts(is_language=is_language, takes_arrays=True)
    setup = Setup(as_regressor=partial(_model, start, "number", state) if predict is None else None)
    return Model(init, apply, loss, is_correct, stateful_apply=stateful_apply, state=state, facts=facts, setup=setup)
