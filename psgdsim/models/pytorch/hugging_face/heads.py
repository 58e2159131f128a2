"""The parameters of a classification or regression head, and the scale of a regression output."""

from __future__ import annotations

from typing import Any

from psgdsim.base.io.model_metadata import ColumnScale
from psgdsim.models.pytorch.tensors import torch


def parameter_names(module: Any) -> list[str]:
    """Return the names of the parameters outside the base model."""
    inner = {id(param) for param in module.base_model.parameters()}
    return [name for name, param in module.named_parameters() if id(param) not in inner]


def regression_layer(module: Any) -> Any:
    """Return the linear layer that gives a regression's number; None if there is none with a bias."""
    layers = [layer for layer in module.modules() if isinstance(layer, torch.nn.Linear) and layer.out_features == 1]
    return layers[-1] if layers and layers[-1].bias is not None else None


def to_target_units(layer: Any, scale: ColumnScale) -> None:
    """Let a layer give the target's own values instead of scaled ones."""
    _rescale_layer(layer, scale.spreads[0], scale.means[0])


def from_target_units(layer: Any, scale: ColumnScale) -> None:
    """Undo `to_target_units`."""
    _rescale_layer(layer, 1 / scale.spreads[0], -scale.means[0] / scale.spreads[0])


def _rescale_layer(layer: Any, factor: float, offset: float) -> None:
    layer.weight.data = layer.weight.data * factor
    layer.bias.data = (layer.bias.data.double() * factor + offset).to(layer.bias.dtype)
