"""The layout of a model's arrays, and the one way to make a matrix of an array."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.errors import name_hint
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, PyTree

LAST_AXIS: Final = -1


def matrix_shape(shape: Sequence[int], axis: int = LAST_AXIS) -> tuple[int, int]:
    """Return the numbers of inputs and outputs of an array with its outputs on `axis`; all other axes are inputs.

    Example:
        >>> matrix_shape((64, 32, 3, 3), 0), matrix_shape((3, 3, 32, 64)), matrix_shape((10,))
        ((288, 64), (288, 64), (1, 10))
    """
    inputs = list(shape)
    outputs = inputs.pop(axis) if inputs else 1
    return math.prod(inputs), outputs


def to_matrix(array: Array, axis: int = LAST_AXIS) -> Any:
    """Return an array as a matrix `(inputs, outputs)`."""
    return (array if axis == LAST_AXIS else jnp.moveaxis(array, axis, LAST_AXIS)).reshape(
        matrix_shape(array.shape, axis)
    )


def from_matrix(matrix: Array, shape: Sequence[int], axis: int = LAST_AXIS) -> Any:
    """Return the array of this shape; the inverse of `to_matrix`."""
    if axis == LAST_AXIS:
        return matrix.reshape(shape)
    inputs = list(shape)
    outputs = inputs.pop(axis)
    return jnp.moveaxis(matrix.reshape(*inputs, outputs), LAST_AXIS, axis)


def _dotted_name(name: str) -> str:
    return name.replace("/", ".")


@dataclass(frozen=True)
class Layout:
    """The meaning of the axes of a model's arrays, for methods that work on matrices, such as PowerSGD and Muon.

    Args:
        outputs: the output axis by array name, such as `layers.0.weight`; the last axis for unlisted arrays.
        embeddings: the names of the arrays whose rows are looked up.

    Example:
        >>> Layout({"conv.weight": 0}, ["words"]).axis("conv/weight")
        0
    """

    outputs: Mapping[str, int] = field(default_factory=dict, hash=False)
    embeddings: Collection[str] = frozenset()

    def __post_init__(self) -> None:
        outputs = {_dotted_name(name): axis for name, axis in self.outputs.items()}
        embeddings = frozenset(map(_dotted_name, self.embeddings))
        object.__setattr__(self, "outputs", dict.fromkeys(embeddings, LAST_AXIS) | outputs)
        object.__setattr__(self, "embeddings", embeddings)

    @property
    def is_usual(self) -> bool:
        """Whether the output axis of every array is the last axis."""
        return all(axis == LAST_AXIS for axis in self.outputs.values())

    def axis(self, name: str) -> int:
        """Return the axis of an array's outputs."""
        return self.outputs.get(self._model_name(name), LAST_AXIS)

    def is_embedding(self, name: str) -> bool:
        """Return whether an array is an embedding."""
        return self._model_name(name) in self.embeddings

    def _model_name(self, name: str) -> str:
        """Return the model's name of a leaf; a strategy may put the parameters inside a larger pytree."""
        parts = name.split("/")
        endings = (".".join(parts[start:]) for start in range(len(parts)))
        return next((ending for ending in endings if ending in self.outputs), name)

    def completed(self, like: PyTree) -> Layout:
        """Return the same layout with an entry for each array of a model.

        Raises:
            ValueError: the model lacks an array or an axis that is named.
        """
        shapes = {_dotted_name(name): jnp.shape(leaf) for name, leaf in trees.named_leaves(like)}
        for name, axis in self.outputs.items():
            if name not in shapes:
                raise ValueError(f"layout: the model has no array {name!r}; {name_hint(name, shapes)}")
            if axis not in range(-len(shapes[name]), len(shapes[name])):
                raise ValueError(f"layout: {name}: expected an axis of the shape {list(shapes[name])}; got {axis!r}")
        return Layout(dict.fromkeys(shapes, LAST_AXIS) | dict(self.outputs), self.embeddings)

    def of_list(self, like: PyTree, places: Sequence[int]) -> Layout:
        """Return the layout of a list of a model's arrays, selected by leaf index."""
        all_names = [name for name, _ in trees.named_leaves(like)]
        names = {str(i): all_names[index] for i, index in enumerate(places)}
        outputs = {i: self.axis(name) for i, name in names.items() if self.axis(name) != LAST_AXIS}
        return Layout(outputs, [i for i, name in names.items() if self.is_embedding(name)])

    def oriented(self, tree: PyTree) -> Any:
        """Return a pytree with all output axes last; arrays with another output axis become matrices."""

        def orient(name: str, leaf: Array) -> Any:
            return to_matrix(leaf, self.axis(name)) if self._needs_transpose(name, leaf) else leaf

        return trees.map_named(orient, tree)

    def restored(self, tree: PyTree, like: PyTree) -> Any:
        """Return a pytree in the shapes of `like`; the inverse of `oriented`."""

        def restore(name: str, old: Array, leaf: Array) -> Any:
            return from_matrix(leaf, old.shape, self.axis(name)) if self._needs_transpose(name, old) else leaf

        return trees.map_named(restore, like, tree)

    def _needs_transpose(self, name: str, leaf: Array) -> bool:
        return self.axis(name) != LAST_AXIS and len(leaf.shape) > 1

    def shapes(self, like: PyTree) -> Any:
        """Return the shapes and dtypes that `oriented` gives."""

        def shape(name: str, leaf: Array) -> Any:
            sides = matrix_shape(leaf.shape, self.axis(name)) if self._needs_transpose(name, leaf) else leaf.shape
            return jax.ShapeDtypeStruct(sides, leaf.dtype)  # type: ignore[no-untyped-call]

        return trees.map_named(shape, like)
