"""Wrap flax, equinox and haiku modules as models, including their dropout and state.

A module depends on the shape of the data, so `init` creates it. `init` stores the function that calls the module among
the parameters, where `plain` keeps it as a constant.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from typing import Any, Final, Literal

from psgdsim.base import trees
from psgdsim.base.errors import ScenarioError, nearest
from psgdsim.base.layout import LAST, Layout
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Key, Params
from psgdsim.models import layers
from psgdsim.models.base import STATE, Facts, Model, StateKept
from psgdsim.models.flags import IN_TRAINING, Survey, defaults, flags, own_fields, review, set_fields

Predict = Literal["class", "number", "token"]

_LOSSES: Final[dict[str, Any]] = {
    "class": (layers.cross_entropy, layers.is_argmax),
    "number": (layers.half_squared_error, None),
    "token": (layers.token_loss, layers.share_right),
}

_Started = tuple[Params, Any, Callable[..., tuple[Any, Any]], Survey]
"""Parameters, state, `(params, state, inputs, key) -> (outputs, state)` with no key in evaluation, and the survey."""


def from_flax(make: Callable[[int], Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap a `flax.linen` module as a model.

    If its `__call__` takes a training flag, such as `train`, `is_training` or `deterministic`, that argument is set;
    otherwise a field of that name is. A run names the flags that it sets, and warns if training leaves the dropout off
    or the state unchanged. Collections other than `params` are its state, and its random stream is `dropout`.

    Args:
        make: `(num_outputs) -> module`.
        predict: `class` or `token` for logits, with cross-entropy; `number` for half the squared error.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _Started:
        from flax import linen

        module, called = make(num_outputs), []
        arguments = defaults(module.__call__)

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            rngs = None if key is None else {"dropout": key}
            return _in_mode(module, key).apply(
                {"params": params, **state}, inputs, rngs=rngs, mutable=list(state), **flags(arguments, key)
            )

        def note(method: Callable[..., Any], given: Any, named: Any, context: Any) -> Any:
            called.append(context.module)
            return method(*given, **named)

        with linen.intercept_methods(note):  # layers exist only during a call
            variables = dict(_in_mode(module, None).init(key, inputs, **flags(arguments, None)))
        return variables.pop("params", {}), variables, call, Survey(arguments, own_fields([module]), called)

    return _model(start, predict, state)


def from_nnx(make: Callable[..., Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap a `flax.nnx` module as a model; its `train()` or `eval()` is called, and its streams get new keys.

    Training flags are set as in `from_flax`, and also among the attributes of the modules inside it. A module without
    streams of its own gets `rngs` if its call takes that.

    Args:
        make: `(input_shape, num_outputs, rngs) -> module`.
        predict: as in `from_flax`.
        state: as in `Model`.
    """

    def start(key: Key, inputs: Array, num_outputs: int) -> _Started:
        from flax import nnx

        kinds = nnx.Param, nnx.RngKey, nnx.RngCount, ...
        made = make(inputs.shape[1:], num_outputs, nnx.Rngs(key))
        arguments, inner = defaults(made.__call__), _nnx_modules(made)
        parts: Any = nnx.split(made, *kinds)
        graph, params, keys, counts, others = parts
        keys, counts = jax.eval_shape(lambda: (keys, counts))

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            fresh = iter(jax.random.split(_or_fixed(key), len(jax.tree.leaves(keys))))
            drawn = jax.tree.map(lambda like: jax.random.split(next(fresh), like.shape), keys)
            module = nnx.merge(graph, params, drawn, jax.tree.map(jax.numpy.zeros_like, counts), state)
            (module.eval if key is None else module.train)()
            set_fields(_nnx_modules(module), key)
            streams = {"rngs": nnx.Rngs(_or_fixed(key))} if "rngs" in arguments and not jax.tree.leaves(keys) else {}
            return module(inputs, **flags(arguments, key), **streams), nnx.split(module, *kinds)[-1]

        return params, others, call, Survey(arguments, own_fields(inner), inner)

    return _model(start, predict, state)


def from_equinox(make: Callable[..., Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap an equinox module as a model.

    The module is mapped over the axis `batch`. It receives one sample, then its state if it has one, and `key` if it
    takes one. `inference_mode` is applied, and other training flags are set as in `from_nnx`.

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
        arguments, inner = defaults(type(made).__call__), list(_equinox_modules(made))

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            module = equinox.nn.inference_mode(equinox.combine(params, rest), key is None)
            set_fields(_equinox_modules(module), key)  # `inference_mode` has made a copy

            def of_row(row: Any, key: Key) -> Any:
                named = flags(arguments, key) | ({"key": key} if "key" in arguments else {})
                if not state:
                    return module(row, **named), []
                return module(row, jax.tree.unflatten(structure, state), **named)

            keys = None if key is None else jax.random.split(key, len(inputs))
            outputs, after = jax.vmap(of_row, out_axes=(0, None), axis_name="batch")(inputs, keys)
            return outputs, jax.tree.leaves(after)

        return params, leaves, call, Survey(arguments, own_fields(inner), inner, _equinox_layout(params, inner))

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

        pure, arguments = haiku.transform_with_state(forward), defaults(forward)

        def call(params: Params, state: Any, inputs: Array, key: Key) -> Any:
            return pure.apply(params, state, _or_fixed(key), inputs, num_outputs, **flags(arguments, key))

        params, first = pure.init(key, inputs, num_outputs, **flags(arguments, key))
        return params, first, call, Survey(arguments, {})

    return _model(start, predict, state)


def _or_fixed(key: Key) -> Key:
    """Return the key, or a fixed one in evaluation, where modules often draw keys that they do not use."""
    return jax.random.key(0) if key is None else key


def _in_mode(module: Any, key: Key) -> Any:
    """Return a linen module with its training flags set, where they are fields and not arguments of the call."""
    names = {field.name for field in dataclasses.fields(module) if field.init} - defaults(module.__call__).keys()
    return module.clone(**flags({name: getattr(module, name) for name in names & IN_TRAINING.keys()}, key))


def _nnx_modules(module: Any) -> list[Any]:
    """Return an nnx module and all modules inside it."""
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
    """Return the layout of a module's arrays: equinox's layers have their outputs first, a user's own arrays last."""
    from equinox import nn

    def arrays(*kinds: type) -> set[int]:
        return {id(each) for module in modules if isinstance(module, kinds) for each in vars(module).values()}

    first, looked_up = arrays(nn.Linear, nn.Conv, nn.ConvTranspose, nn.GRUCell, nn.LSTMCell), arrays(nn.Embedding)
    names = {name: id(leaf) for name, leaf in trees.named_leaves({"params": params}) if leaf.ndim > 1}
    outputs = {name: 0 if each in first - looked_up else LAST for name, each in names.items()}
    return Layout(outputs, [name for name, each in names.items() if each in looked_up])


def losses_of(predict: Predict) -> Any:
    """Return a model's `loss` and `is_correct` for `predict`; raise `ValueError` for an unknown value."""
    if predict not in _LOSSES:
        raise ValueError(f"predict: unknown value {predict!r}; {nearest(predict, _LOSSES)}")
    return _LOSSES[predict]


def _model(start: Callable[[Any, Any, int], _Started], predict: Predict, state: StateKept) -> Model:
    loss, is_correct = losses_of(predict)
    is_language = predict == "token"

    def init(key: Key, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        inputs = jnp.zeros((2, *input_shape), "int32" if is_language else "float32")
        params, first, call, survey = start(key, inputs, num_outputs)
        reviewed, outputs = review(call, survey, params, first, inputs, key)
        got = outputs.shape[1:]
        expected = (*input_shape, num_outputs) if is_language else (num_outputs,)
        if got != expected:  # classes beyond the last output would have no loss
            raise ScenarioError(f"model: expected outputs of shape {expected} for a sample of this data; got {got}")
        return {"params": params, STATE: first, "call": reviewed}

    def stateful_apply(params: Params, inputs: Array, key: Key) -> Any:
        return params["call"](params["params"], params[STATE], inputs, key)

    def apply(params: Params, inputs: Array) -> Any:
        return stateful_apply(params, inputs, None)[0]

    return Model(
        init, apply, loss, is_correct, stateful_apply=stateful_apply, state=state, facts=Facts(is_language=is_language)
    )
