"""Load the initial weights of a jax model, freeze parameters, and add LoRA adapters.

Strategies, codecs and optimizers see only the trained arrays. Frozen arrays are held once per process, and reach
compiled functions as arguments (see `jit.HeldArrays`).
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.arrays import trees
from psgdsim.base.arrays.layout import Layout, from_matrix, matrix_shape
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Key, Params
from psgdsim.base.xla.jit import HeldArrays, lazy_jit
from psgdsim.models import weights
from psgdsim.models.base import STATE_KEY, Model, ModelContext, PreparedModelInfo, split_state
from psgdsim.models.tuning import Lora, match_patterns

LORA_FACTORS: Final = ("lora_a", "lora_b")


def tuned(model: Model, problem: ModelContext) -> Model:
    """Apply the `tuning` settings to a model returned by `plain`.

    Raises:
        ValueError: the weights or a pattern do not fit the model.
    """
    parts = _ParameterSplit(model, problem)
    start, notes = parts.load_weights()
    held = parts.hold_frozen({name: start.pop(name) for name in parts.frozen if name in start})
    draw = parts.make_initializer([name for name in parts.trained if name not in start])

    def whole(params: Params) -> Params:
        return parts.merge_params(params, parts.zeros(parts.frozen) if held is None else held.get())

    def init(key: Key, _input_shape: tuple[int, ...], _num_outputs: int) -> Params:
        arrays = draw(key) | start
        return arrays if model.setup.tuning.freezes else parts.to_tree(arrays)

    def save(params: Params, path: Path) -> None:
        weights.save(path, dict(trees.named_leaves(whole(params) if model.setup.tuning.freezes else params)))

    def frozen() -> dict[str, Any]:
        return {} if held is None else dict(jax.device_get(held.get()))

    def of_whole(function: Callable[..., Any] | None) -> Any:
        return function and (lambda params, *others: function(whole(params), *others))

    sizes = [
        sum(parts.shapes[name].size for name in names if name not in parts.state)
        for names in (parts.trained, parts.frozen)
    ]
    prepared = PreparedModelInfo(sizes[0], sizes[1], tuple(notes), {"safetensors": save}, held, frozen=frozen)
    if not model.setup.tuning.freezes:
        return replace(model, init=init, setup=replace(model.setup, prepared=prepared))
    return replace(
        model,
        init=init,
        apply=of_whole(model.apply),
        noisy_apply=of_whole(model.noisy_apply),
        stateful_apply=of_whole(model.stateful_apply),
        stages=(),
        facts=replace(
            model.facts, expected_loss=of_whole(model.facts.expected_loss), min_loss=None, layout=parts.layout()
        ),
        setup=replace(model.setup, prepared=prepared),
    )


class _ParameterSplit:
    """The arrays of a model by name, divided into trained and frozen ones; shared state counts as trained."""

    def __init__(self, model: Model, problem: ModelContext) -> None:
        self._model = model
        self._problem = problem
        tuning = model.setup.tuning
        like = jax.eval_shape(lambda: self._init_params(jax.random.key(0)))
        self._structure, self._base_shapes = jax.tree.structure(like), dict(trees.named_leaves(like))
        params, self.state = (self._base_shapes, {}) if model.stateful_apply is None else split_state(self._base_shapes)
        self._listed_trainable = match_patterns("trainable", tuning.trainable or (), params)
        self.frozen = [name for name in params if tuning.freezes and name not in self._listed_trainable]
        self._targets = [] if tuning.lora is None else self._choose_targets(tuning.lora, params)
        self._adapters = {name: leaf for target in self._targets for name, leaf in self._factor_shapes(target).items()}
        self._random_factors = [self._random_factor(target) for target in self._targets]
        self.frozen += [name for name, _ in self._random_factors if tuning.lora and tuning.lora.freeze_a]
        self.shapes = self._base_shapes | self._adapters
        self.trained = [name for name in self.shapes if name not in self.frozen]

    def _choose_targets(self, lora: Lora, params: Mapping[str, Any]) -> list[str]:
        lora.refuse_dropout()
        matrices = [name for name, leaf in params.items() if leaf.ndim >= 2]
        is_embedding = self._model.layout.is_embedding
        return lora.select_targets(
            matrices, [name for name in matrices if params[name].ndim == 2 and not is_embedding(name)]
        )

    def _init_params(self, key: Key) -> Params:
        return self._model.init(key, self._problem.inputs.shape[1:], self._problem.num_outputs)

    def _factor_shapes(self, target: str) -> dict[str, Any]:
        """Return a matrix's adapter shapes; the output axis is in A for an outputs-first matrix, else in B."""
        lora: Any = self._model.setup.tuning.lora
        axis = self._model.layout.axis(target)
        inputs, outputs = matrix_shape(self._base_shapes[target].shape, axis)
        rows, columns = (outputs, inputs) if axis == 0 else (inputs, outputs)
        shapes = (rows, lora.rank), (lora.rank, columns)
        return {
            f"{target}/{name}": trees.shape_struct(shape, self._base_shapes[target].dtype)
            for name, shape in zip(LORA_FACTORS, shapes, strict=True)
        }

    def _random_factor(self, target: str) -> tuple[str, int]:
        """Return the name and fan-in of the randomly initialized factor; a frozen factor is on the input side."""
        lora: Any = self._model.setup.tuning.lora
        side = int(lora.freeze_a and self._model.layout.axis(target) == 0)
        name = f"{target}/{LORA_FACTORS[side]}"
        return name, self._adapters[name].shape[side]

    def layout(self) -> Layout:
        """Return the model's layout, including the adapters."""
        base = self._model.facts.layout
        outputs_first = [
            f"{target}/{name}" for target in self._targets if base.axis(target) == 0 for name in LORA_FACTORS
        ]
        return Layout({**base.outputs, **dict.fromkeys(outputs_first, 0)}, base.embeddings)

    def load_weights(self) -> tuple[dict[str, Any], list[str]]:
        """Return the numpy arrays that `weights` gives, and notes for the user."""
        tuning = self._model.setup.tuning
        if tuning.weights is None:
            return {}, []
        if tuning.weights == weights.ZEROS:
            base_shapes = self._base_shapes.items()
            return {name: np.zeros(leaf.shape, leaf.dtype) for name, leaf in base_shapes if name not in self.state}, []
        shapes = {name: leaf.shape for name, leaf in self.shapes.items()}
        optional = [*self._listed_trainable, *self._adapters, *self.state]
        arrays, notes = weights.load(tuning.weights, shapes, optional, self._translate_weights, tuning.inherited)
        return {name: array.astype(self.shapes[name].dtype, copy=False) for name, array in arrays.items()}, notes

    def _translate_weights(self, arrays: dict[str, Any], shapes: weights.Shapes, folder: Path) -> dict[str, Any]:
        if self._model.stateful_apply is not None and not self.state:  # it is recomputed
            arrays = {name: array for name, array in arrays.items() if not name.startswith(f"{STATE_KEY}.")}
        return arrays if self._model.facts.translate is None else self._model.facts.translate(arrays, shapes, folder)

    def make_initializer(self, names: Collection[str]) -> Callable[[Key], dict[str, Any]]:
        """Return a function that initializes the arrays `names`; base arrays start as without tuning."""

        def draw(key: Key) -> dict[str, Any]:
            arrays = dict(trees.named_leaves(self._init_params(key))) | self.zeros(self._adapters)
            for i, (name, fan_in) in enumerate(self._random_factors):
                like, subkey = self._adapters[name], jax.random.fold_in(key, 2**31 + i)
                arrays[name] = jax.random.uniform(subkey, like.shape, like.dtype, -1, 1) / math.sqrt(fan_in)
            return {name: arrays[name] for name in names}

        return lazy_jit(draw) if names else lambda _: {}

    def zeros(self, names: Collection[str]) -> dict[str, Any]:
        """Return the arrays `names`, filled with zeros."""
        return {name: jnp.zeros(self.shapes[name].shape, self.shapes[name].dtype) for name in names}

    def hold_frozen(self, loaded: dict[str, Any]) -> HeldArrays | None:
        """Return the frozen arrays, both loaded and randomly initialized; None if there are none to hold."""
        if not self.frozen or not self._model.facts.has_values:
            return None
        draw, seed = self.make_initializer([name for name in self.frozen if name not in loaded]), self._problem.seed
        shapes = {name: self.shapes[name] for name in self.frozen}
        return HeldArrays(shapes, functools.partial(_add_random_arrays, loaded, draw, seed))

    def to_tree(self, arrays: Mapping[str, Any]) -> Params:
        """Return named arrays in the structure of the model's own parameters."""
        return jax.tree.unflatten(self._structure, [arrays[name] for name in self._base_shapes])

    def merge_params(self, params: Mapping[str, Any], frozen: Mapping[str, Any]) -> Params:
        """Return the base model's parameters, with the adapters merged into the target matrices."""
        arrays = {**frozen, **params}
        lora: Any = self._model.setup.tuning.lora
        for target in self._targets:
            a, b = (arrays.pop(f"{target}/{name}") for name in LORA_FACTORS)
            change = lora.scale * a @ b
            shape = arrays[target].shape
            axis = self._model.layout.axis(target)
            arrays[target] = arrays[target] + (change.reshape(shape) if axis == 0 else from_matrix(change, shape, axis))
        return self.to_tree(arrays) if self._model.stateful_apply is None else arrays


def _add_random_arrays(loaded: dict[str, Any], draw: Callable[[Key], dict[str, Any]], seed: int) -> dict[str, Any]:
    return loaded | draw(rng.key(seed, "init", 0))
