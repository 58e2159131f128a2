"""Convert parameters that are objects, such as equinox modules, to a dict of named arrays to train, send and save.

Messages contain only dicts, lists, tuples and arrays, because the receiver may not know other classes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

from psgdsim.base import trees
from psgdsim.base.errors import PsgdsimError, place
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Key, Params, PyTree
from psgdsim.models.base import STATE, Model, Stage, split_state
from psgdsim.models.flags import Reviewed

_CONSTANTS = (bool, int, str, bytes)


def plain(model: Model, input_shape: tuple[int, ...], num_outputs: int) -> Model:
    """Return an equivalent model whose parameters can be sent in a message.

    Args:
        model: a model whose parameters are any pytree. Leaves that are neither arrays nor floats, such as a function or
            the width of a layer, are treated as constants.
        input_shape: the shape of one sample.
        num_outputs: as in `Model.init`.

    Returns:
        The model itself, or one whose parameters are a dict keyed by the names from `trees.named_leaves`.

    Raises:
        ValueError: there are no parameters, or some that cannot be trained.
    """
    forms: list[_Form] = []  # of all parameters, then of each stage's

    def start(key: Key) -> dict[str, Any]:
        params = model.init(key, input_shape, num_outputs)
        forms.extend([_Form(params), *(_Form(stage.own(params)) for stage in model.stages)])
        arrays = forms[0].arrays(params)
        if model.stateful_apply is not None and not (isinstance(params, dict) and STATE in params):
            raise ValueError(f"it has stateful_apply: expected a dict with the key {STATE!r} from its init")
        _check(arrays if model.stateful_apply is None else split_state(arrays)[0])
        return arrays

    shapes = _traced(start)
    form, *parts = forms
    model = _with_layout(model, form, shapes)
    if model.stateful_apply is not None:
        return _with_state(model, form, shapes, lambda key: form.arrays(model.init(key, input_shape, num_outputs)))
    if form.is_plain:
        return model

    def init(key: Key, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        return form.arrays(model.init(key, input_shape, num_outputs))

    def apply(params: Params, inputs: Array) -> Any:
        return model.apply(form.whole(params), inputs)

    noisy = model.noisy_apply

    def noisy_apply(params: Params, inputs: Array, key: Key) -> Any:
        return noisy and noisy(form.whole(params), inputs, key)

    stages = tuple(_stage(stage, form, part) for stage, part in zip(model.stages, parts, strict=True))
    return dataclasses.replace(model, init=init, apply=apply, stages=stages, noisy_apply=noisy and noisy_apply)


def _with_layout(model: Model, form: _Form, shapes: Mapping[str, Any]) -> Model:
    """Return the model with the layout that it declares, or else that of its module."""
    layouts = model.facts.layout, *(each.layout for each in form.reviewed)
    if (layout := next((each for each in layouts if each.outputs), None)) is None:
        return model
    return dataclasses.replace(model, facts=dataclasses.replace(model.facts, layout=layout.completed(shapes)))


def _traced(start: Callable[[Any], Any]) -> Any:
    """Return the shapes that a function of a random key returns."""
    try:
        return jax.eval_shape(lambda: start(jax.random.key(0)))  # an untraced key would start jax's backend
    except (ValueError, PsgdsimError):
        raise
    except Exception as error:  # user code can raise anything
        message = f"{type(error).__name__}: {error}".splitlines()[0]
        raise ValueError(f"init fails: {message}{place(error)}") from error


def _with_state(model: Model, form: _Form, shapes: Mapping[str, Any], start: Callable[[Any], Any]) -> Model:
    """Return a model whose state is named float32 arrays; parameters without them use the initial state."""
    dtypes = {name: like.dtype for name, like in split_state(shapes)[1].items()}
    train: Any = model.stateful_apply

    def state_in(arrays: Mapping[str, Any]) -> dict[str, Any]:
        return {name: jnp.asarray(arrays[name], jnp.float32) for name in dtypes}

    def whole(params: Params) -> Params:
        state = state_in(params if dtypes.keys() <= params.keys() else start(jax.random.key(0)))
        return form.whole({**params, **{name: _as_type(state[name], dtype) for name, dtype in dtypes.items()}})

    def init(key: Key, _input_shape: tuple[int, ...], _num_outputs: int) -> Params:
        trained, state = split_state(start(key))
        return trained | state_in(state) if model.has_shared_state else trained

    def stateful_apply(params: Params, inputs: Array, key: Key) -> tuple[Any, Any]:
        before = whole(params)
        outputs, state = train(before, inputs, key)
        return outputs, state_in(form.arrays({**before, STATE: state}))

    return dataclasses.replace(
        model,
        init=init,
        apply=lambda params, inputs: model.apply(whole(params), inputs),
        stateful_apply=stateful_apply if dtypes else None,
        noisy_apply=lambda params, inputs, key: stateful_apply(params, inputs, key)[0],
        setup=dataclasses.replace(
            model.setup,
            notes=tuple(line for each in form.reviewed for line in each.notes),
            warnings=tuple(line for each in form.reviewed for line in each.warnings),
        ),
    )


def _as_type(array: Any, dtype: Any) -> Any:
    """Cast floats to a dtype; integers are rounded, as a mean of equal counters can fall slightly short."""
    return (array if jnp.issubdtype(dtype, jnp.floating) else jnp.round(array)).astype(dtype)


class _Form:
    """The structure and the constants of a parameter pytree, without its arrays.

    Attributes:
        constants: the leaves that are not arrays, by their index.
        reviewed: the constants that call a library's module.
        is_plain: whether the parameters already consist only of dicts, lists, tuples and arrays.
    """

    def __init__(self, params: Params) -> None:
        pairs = trees.named_leaves(params)
        self._structure = jax.tree.structure(params)
        self.constants = {i: leaf for i, (_, leaf) in enumerate(pairs) if _is_constant(leaf)}
        self.reviewed = [each for each in self.constants.values() if isinstance(each, Reviewed)]
        names = [name for name, _ in pairs]
        self._names = names if len(set(names)) == len(names) else [f"{i} {name}" for i, name in enumerate(names)]
        self.is_plain = not self.constants and _is_plain(params)

    def arrays(self, params: Params) -> dict[str, Any]:
        """Return the arrays of `params` by name."""
        leaves = enumerate(jax.tree.leaves(params))
        return {self._names[i]: leaf for i, leaf in leaves if i not in self.constants}

    def whole(self, arrays: Mapping[str, Any]) -> Params:
        """Rebuild the parameters from named arrays."""
        leaves = [self.constants[i] if i in self.constants else arrays[name] for i, name in enumerate(self._names)]
        return jax.tree.unflatten(self._structure, leaves)


@dataclasses.dataclass(frozen=True)
class _StageOfObject(Stage):
    """A stage whose parameters are a part of an object."""

    form: _Form
    part: _Form

    def own(self, params: Params) -> Params:
        """Return this stage's parameters."""
        return self.part.arrays(super().own(self.form.whole(params)))


def _stage(stage: Stage, form: _Form, part: _Form) -> Stage:
    def apply(params: Params, inputs: Array) -> Any:
        return stage.apply(part.whole(params), inputs)

    return _StageOfObject(stage.path, apply, form, part)


def _is_constant(leaf: Array) -> bool:
    return isinstance(leaf, _CONSTANTS) or (callable(leaf) and not dataclasses.is_dataclass(leaf))


def _is_plain(tree: PyTree) -> bool:
    if type(tree) is dict:
        return all(type(key) is str and _is_plain(child) for key, child in tree.items())
    if type(tree) in (list, tuple):
        return all(map(_is_plain, tree))
    return tree is None or hasattr(tree, "dtype") or type(tree) is float


def _check(arrays: Mapping[str, Any]) -> None:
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
