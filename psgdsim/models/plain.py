"""Convert parameters that are objects, such as equinox modules, to a dict of named arrays to train, send and save.

Messages contain only dicts, lists, tuples and arrays, because the receiver may not know other classes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.errors import PsgdsimError, error_location
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Key, Params, PyTree
from psgdsim.models.base import STATE_KEY, Model, Stage, split_state
from psgdsim.models.flags import CheckedModuleCall

_CONSTANT_TYPES = (bool, int, str, bytes)


def plain(model: Model, input_shape: tuple[int, ...], num_outputs: int) -> Model:
    """Return an equivalent model whose parameters can be sent in a message.

    Args:
        model: a model whose parameters are any pytree. Leaves that are neither arrays nor floats, such as a function or
            the width of a layer, are treated as constants.
        input_shape: the shape of one sample.
        num_outputs: as in `Model.init`.

    Returns:
        The model itself, or a model whose parameters are a dict keyed by the names from `trees.named_leaves`.

    Raises:
        ValueError: there are no parameters, or a parameter cannot be trained.
    """
    forms: list[_ParamStructure] = []  # of all parameters, then of each stage's

    def start(key: Key) -> dict[str, Any]:
        params = model.init(key, input_shape, num_outputs)
        forms.extend([_ParamStructure(params), *(_ParamStructure(stage.own(params)) for stage in model.stages)])
        arrays = forms[0].to_arrays(params)
        if model.stateful_apply is not None and not (isinstance(params, dict) and STATE_KEY in params):
            raise ValueError(f"it has stateful_apply: expected a dict with the key {STATE_KEY!r} from its init")
        _check_trainable(arrays if model.stateful_apply is None else split_state(arrays)[0])
        return arrays

    shapes = _trace_shapes(start)
    form, *parts = forms
    model = _with_layout(model, form, shapes)
    if model.stateful_apply is not None:
        return _with_state(model, form, shapes, lambda key: form.to_arrays(model.init(key, input_shape, num_outputs)))
    if form.is_plain:
        return model

    def init(key: Key, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        return form.to_arrays(model.init(key, input_shape, num_outputs))

    def apply(params: Params, inputs: Array) -> Any:
        return model.apply(form.from_arrays(params), inputs)

    noisy = model.noisy_apply

    def noisy_apply(params: Params, inputs: Array, key: Key) -> Any:
        return noisy and noisy(form.from_arrays(params), inputs, key)

    stages = tuple(_stage(stage, form, part) for stage, part in zip(model.stages, parts, strict=True))
    return dataclasses.replace(model, init=init, apply=apply, stages=stages, noisy_apply=noisy and noisy_apply)


def _with_layout(model: Model, form: _ParamStructure, shapes: Mapping[str, Any]) -> Model:
    """Return the model with the declared layout, falling back to the wrapped module's layout."""
    layouts = model.facts.layout, *(call.layout for call in form.module_calls)
    if (layout := next((candidate for candidate in layouts if candidate.outputs), None)) is None:
        return model
    return dataclasses.replace(model, facts=dataclasses.replace(model.facts, layout=layout.completed(shapes)))


def _trace_shapes(start: Callable[[Any], Any]) -> Any:
    """Return the shapes that a function of a random key returns."""
    try:
        return jax.eval_shape(lambda: start(jax.random.key(0)))  # an untraced key would start jax's backend
    except (ValueError, PsgdsimError):
        raise
    except Exception as error:  # user code can raise anything
        message = f"{type(error).__name__}: {error}".splitlines()[0]
        raise ValueError(f"init fails: {message}{error_location(error)}") from error


def _with_state(model: Model, form: _ParamStructure, shapes: Mapping[str, Any], start: Callable[[Any], Any]) -> Model:
    """Return a model whose state is named float32 arrays; a missing state defaults to the initial state."""
    dtypes = {name: like.dtype for name, like in split_state(shapes)[1].items()}
    train: Any = model.stateful_apply

    def state_in(arrays: Mapping[str, Any]) -> dict[str, Any]:
        return {name: jnp.asarray(arrays[name], jnp.float32) for name in dtypes}

    def whole(params: Params) -> Params:
        state = state_in(params if dtypes.keys() <= params.keys() else start(jax.random.key(0)))
        return form.from_arrays(
            {**params, **{name: _round_and_cast(state[name], dtype) for name, dtype in dtypes.items()}}
        )

    def init(key: Key, _input_shape: tuple[int, ...], _num_outputs: int) -> Params:
        trained, state = split_state(start(key))
        return trained | state_in(state) if model.has_shared_state else trained

    def stateful_apply(params: Params, inputs: Array, key: Key) -> tuple[Any, Any]:
        before = whole(params)
        outputs, state = train(before, inputs, key)
        return outputs, state_in(form.to_arrays({**before, STATE_KEY: state}))

    return dataclasses.replace(
        model,
        init=init,
        apply=lambda params, inputs: model.apply(whole(params), inputs),
        stateful_apply=stateful_apply if dtypes else None,
        noisy_apply=lambda params, inputs, key: stateful_apply(params, inputs, key)[0],
        setup=dataclasses.replace(
            model.setup,
            notes=tuple(line for call in form.module_calls for line in call.notes),
            warnings=tuple(line for call in form.module_calls for line in call.warnings),
            refusals=tuple(line for call in form.module_calls for line in call.refusals),
        ),
    )


def _round_and_cast(array: Any, dtype: Any) -> Any:
    """Cast floats to a dtype; integers are rounded, as a mean of equal counters can fall slightly short."""
    return (array if jnp.issubdtype(dtype, jnp.floating) else jnp.round(array)).astype(dtype)


class _ParamStructure:
    """The structure and the constants of a parameter pytree, without the arrays.

    Attributes:
        constants: the leaves that are not arrays, by leaf index.
        module_calls: the constants that call a library's module.
        is_plain: whether the parameters already consist only of dicts, lists, tuples and arrays.
    """

    def __init__(self, params: Params) -> None:
        pairs = trees.named_leaves(params)
        self._structure = jax.tree.structure(params)
        self.constants = {i: leaf for i, (_, leaf) in enumerate(pairs) if _is_constant(leaf)}
        self.module_calls = [leaf for leaf in self.constants.values() if isinstance(leaf, CheckedModuleCall)]
        names = [name for name, _ in pairs]
        self._names = names if len(set(names)) == len(names) else [f"{i} {name}" for i, name in enumerate(names)]
        self.is_plain = not self.constants and _is_plain(params)

    def to_arrays(self, params: Params) -> dict[str, Any]:
        """Return the arrays of `params` by name."""
        leaves = enumerate(jax.tree.leaves(params))
        return {self._names[i]: leaf for i, leaf in leaves if i not in self.constants}

    def from_arrays(self, arrays: Mapping[str, Any]) -> Params:
        """Rebuild the parameters from named arrays."""
        leaves = [self.constants[i] if i in self.constants else arrays[name] for i, name in enumerate(self._names)]
        return jax.tree.unflatten(self._structure, leaves)


@dataclasses.dataclass(frozen=True)
class _ObjectStage(Stage):
    """A stage whose parameters are a part of an object."""

    form: _ParamStructure
    part: _ParamStructure

    def own(self, params: Params) -> Params:
        """Return this stage's parameters."""
        return self.part.to_arrays(super().own(self.form.from_arrays(params)))


def _stage(stage: Stage, form: _ParamStructure, part: _ParamStructure) -> Stage:
    def apply(params: Params, inputs: Array) -> Any:
        return stage.apply(part.from_arrays(params), inputs)

    return _ObjectStage(stage.path, apply, form, part)


def _is_constant(leaf: Array) -> bool:
    return isinstance(leaf, _CONSTANT_TYPES) or (callable(leaf) and not dataclasses.is_dataclass(leaf))


def _is_plain(tree: PyTree) -> bool:
    if type(tree) is dict:
        return all(type(key) is str and _is_plain(child) for key, child in tree.items())
    if type(tree) in (list, tuple):
        return all(map(_is_plain, tree))
    return tree is None or hasattr(tree, "dtype") or type(tree) is float


def _check_trainable(arrays: Mapping[str, Any]) -> None:
    """Raise `ValueError` unless all arrays are trainable."""
    for name, leaf in arrays.items():
        if not hasattr(leaf, "dtype") and type(leaf) is not float:
            raise ValueError(
                f"its parameter {name!r} is a {type(leaf).__name__}, which jax does not know; register the class, for "
                "instance with jax.tree_util.register_dataclass"
            )
        if not jnp.issubdtype(jnp.result_type(leaf), jnp.floating):
            raise ValueError(f"its parameter {name!r} has {leaf.dtype}: expected floats, for others cannot be trained")
    if not arrays:
        raise ValueError("it has no parameters")
