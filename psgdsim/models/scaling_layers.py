"""Fold the scales of inputs and of a target into a model's first and last layer, and take them out again.

A file of arrays has no place for a step before the model. But where the inputs go only into one linear layer, that
layer can do the scaling: W (x - mean) / spread + b = (W / spread) x + (b - W mean / spread).
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from psgdsim.base.lazy import np

Arrays = Mapping[str, Any]

Moments = tuple[tuple[float, ...], tuple[float, ...]]
"""The mean and the spread of each column or channel."""

_MAX_TRIALS: Final = 64

_TOLERANCE: Final = 1e-3
"""The difference between two models' outputs that rounding explains, relative to the largest output."""


class ScalingLayer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A linear layer that has taken over a scaling.

    Attributes:
        weight: the name of the layer's weight.
        bias: the name of its bias; None if the means are 0, as then only the weight changes.
        axes: the weight's axes of inputs and of outputs; None for a last layer, which undoes the scale of the target.
        means: the mean of each column or channel, or of the target.
        spreads: likewise.
        is_repeated: whether each mean holds for consecutive inputs, as for channels that come first.
    """

    weight: str
    bias: str | None
    axes: tuple[int, int] | None
    means: tuple[float, ...]
    spreads: tuple[float, ...]
    is_repeated: bool = False

    def apply(self, arrays: Arrays) -> dict[str, Any]:
        """Return the arrays of a model that needs no scaling."""
        return self._changed(arrays, np.array(self.means), np.array(self.spreads))

    def undo(self, arrays: Arrays) -> dict[str, Any]:
        """Return the arrays as they were trained, up to rounding."""
        means, spreads = np.array(self.means), np.array(self.spreads)
        return self._changed(arrays, -means / spreads, 1 / spreads)

    def _changed(self, arrays: Arrays, means: np.ndarray, spreads: np.ndarray) -> dict[str, Any]:
        weight = np.asarray(arrays[self.weight], np.float64)
        bias = np.zeros(()) if self.bias is None else np.asarray(arrays[self.bias], np.float64)
        if self.axes is None:
            weight, bias = weight * spreads, bias * spreads + means
        else:
            by_output = np.moveaxis(weight, self.axes, (-1, 0))
            spread_out = np.repeat if self.is_repeated else np.tile
            num_copies = by_output.shape[-1] // len(means)
            by_output = by_output / spread_out(spreads, num_copies)
            shifts = (by_output * spread_out(means, num_copies)).reshape(len(by_output), -1).sum(axis=1)
            weight, bias = np.moveaxis(by_output, (-1, 0), self.axes), bias.ravel() - shifts
        changed = {self.weight: weight}
        if self.bias is not None:
            changed[self.bias] = bias.reshape(arrays[self.bias].shape)
        return {**arrays, **{name: array.astype(arrays[name].dtype) for name, array in changed.items()}}


def input_layers(arrays: Arrays, means: tuple[float, ...], spreads: tuple[float, ...]) -> Iterator[ScalingLayer]:
    """Yield the ways in which a layer's shape would let it scale the inputs."""
    if not any(means) and len(spreads) == 1:  # as for bytes; a convolution before a batch norm has no bias
        yield from (ScalingLayer(name, None, (0, 1), means, spreads) for name in arrays if arrays[name].ndim > 1)
        return
    for weight, bias in _weights_and_biases(arrays):
        shape = arrays[weight].shape
        for axes in itertools.permutations(range(len(shape)), 2):
            if shape[axes[0]] % len(means) or shape[axes[1]] != arrays[bias].size:
                continue
            yield ScalingLayer(weight, bias, (axes[0], axes[1]), means, spreads)
            if shape[axes[0]] > len(means) > 1:
                yield ScalingLayer(weight, bias, (axes[0], axes[1]), means, spreads, is_repeated=True)


def target_layers(arrays: Arrays, means: tuple[float, ...], spreads: tuple[float, ...]) -> Iterator[ScalingLayer]:
    """Yield the layers that have one output, and so could undo the scale of a target."""
    return (
        ScalingLayer(weight, bias, None, means, spreads)
        for weight, bias in _weights_and_biases(arrays)
        if arrays[bias].size == 1
    )


def _weights_and_biases(arrays: Arrays) -> Iterator[tuple[str, str]]:
    """Yield the names of each weight and of the biases beside it."""

    def layer_of(name: str) -> str:
        return name.replace("/", ".").rpartition(".")[0]

    by_layer: dict[str, list[str]] = {}
    for name in arrays:
        by_layer.setdefault(layer_of(name), []).append(name)
    for names in by_layer.values():
        for weight, bias in itertools.permutations(names, 2):
            is_vector = arrays[bias].size == max(arrays[bias].shape, default=1)
            if arrays[weight].ndim > 1 and is_vector and arrays[bias].size <= arrays[weight].size:
                yield weight, bias


def find_layer(
    candidates: Iterator[ScalingLayer], arrays: Arrays, outputs: Callable[[Arrays], Any], expected: np.ndarray
) -> ScalingLayer | None:
    """Return the first candidate with which the model has the expected outputs."""
    tolerance = _TOLERANCE * np.abs(expected - expected.mean()).max() + 1e-6 * np.abs(expected).max()
    trials = itertools.islice(candidates, _MAX_TRIALS)
    return next((layer for layer in trials if np.abs(outputs(layer.apply(arrays)) - expected).max() <= tolerance), None)
