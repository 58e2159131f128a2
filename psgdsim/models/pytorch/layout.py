"""Infer the layout of a PyTorch module's parameters from the layer types."""

from __future__ import annotations

from typing import Any

from psgdsim.base.arrays.layout import LAST_AXIS, Layout
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch


def infer_layout(module: Any, parameters: Tensors) -> Layout:
    """Return the layout of a module's `parameters`; a weight that is tied to an embedding is an embedding."""
    layers = list(module.modules())
    axes = {
        id(param): axis
        for layer in layers
        if (axis := _output_axis(layer)) is not None
        for param in _direct_parameters(layer)
    }
    tables = (layer for layer in layers if isinstance(layer, torch.nn.Embedding | torch.nn.EmbeddingBag))
    embeddings = {id(param) for layer in tables for param in _direct_parameters(layer)}
    axes |= dict.fromkeys(embeddings, LAST_AXIS)
    arrays = {name: param for name, param in parameters.items() if param.ndim > 1}
    return Layout(
        {name: axes.get(id(param), _first_axis(param)) for name, param in arrays.items()},
        [name for name, param in arrays.items() if id(param) in embeddings],
    )


def _output_axis(layer: Any) -> int | None:
    """Return the axis of the outputs in a layer's weight; None for an unknown type of layer."""
    if isinstance(layer, torch.nn.modules.conv._ConvNd):  # noqa: SLF001 (the only base of all convolutions)
        return 1 if layer.transposed else 0
    if isinstance(layer, torch.nn.Linear | torch.nn.Bilinear):
        return 0
    # GPT-2's dense layer; importing transformers to compare the class would take seconds.
    bases = {(base.__module__.partition(".")[0], base.__name__) for base in type(layer).__mro__}
    return LAST_AXIS if ("transformers", "Conv1D") in bases else None


def _direct_parameters(layer: Any) -> list[Tensor]:
    """Return a layer's direct parameters, even if moved by a parametrization such as weight normalisation."""
    holders = [layer, *getattr(layer, "parametrizations", {}).values()]
    return [param for holder in holders for param in holder.parameters(recurse=False)]


def _first_axis(parameter: Tensor) -> int:
    """Return PyTorch's usual axis of outputs, skipping axes for broadcasting, as in `(1, positions, width)`."""
    return next((axis for axis, side in enumerate(parameter.shape) if side > 1), 0)
