"""Read the layout of a PyTorch module's parameters from the types of its layers."""

from __future__ import annotations

from typing import Any

from psgdsim.base.layout import LAST, Layout
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch


def layout_of(module: Any, parameters: Tensors) -> Layout:
    """Return the layout of a module's `parameters`; a weight that is tied to an embedding is an embedding."""
    layers = list(module.modules())
    axes = {id(each): axis for layer in layers if (axis := _axis(layer)) is not None for each in _own(layer)}
    tables = (layer for layer in layers if isinstance(layer, torch.nn.Embedding | torch.nn.EmbeddingBag))
    looked_up = {id(each) for layer in tables for each in _own(layer)}
    axes |= dict.fromkeys(looked_up, LAST)
    arrays = {name: each for name, each in parameters.items() if each.ndim > 1}
    return Layout(
        {name: axes.get(id(each), _first_axis(each)) for name, each in arrays.items()},
        [name for name, each in arrays.items() if id(each) in looked_up],
    )


def _axis(layer: Any) -> int | None:
    """Return the axis of the outputs in a layer's weight; None for an unknown type of layer."""
    if isinstance(layer, torch.nn.modules.conv._ConvNd):  # noqa: SLF001 (the only base of all convolutions)
        return 1 if layer.transposed else 0
    if isinstance(layer, torch.nn.Linear | torch.nn.Bilinear):
        return 0
    # GPT-2's dense layer; importing transformers to compare the class would take seconds.
    bases = {(each.__module__.partition(".")[0], each.__name__) for each in type(layer).__mro__}
    return LAST if ("transformers", "Conv1D") in bases else None


def _own(layer: Any) -> list[Tensor]:
    """Return a layer's own parameters, also those that a parametrization, such as weight normalisation, has moved."""
    holders = [layer, *getattr(layer, "parametrizations", {}).values()]
    return [each for holder in holders for each in holder.parameters(recurse=False)]


def _first_axis(parameter: Tensor) -> int:
    """Return PyTorch's usual axis of outputs, skipping axes for broadcasting, as in `(1, positions, width)`."""
    return next((axis for axis, side in enumerate(parameter.shape) if side > 1), 0)
