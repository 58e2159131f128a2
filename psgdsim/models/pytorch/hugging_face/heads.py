"""The head of a classifier or regressor: its parameters, and the scale of a regression output."""

from __future__ import annotations

from typing import Any

from psgdsim.base.meaning import Scale
from psgdsim.models.pytorch.tensors import torch


def parameters_of(module: Any) -> list[str]:
    """Return the names of the parameters outside the base model."""
    inner = {id(each) for each in module.base_model.parameters()}
    return [name for name, each in module.named_parameters() if id(each) not in inner]


def last_layer(module: Any) -> Any:
    """Return the linear layer that gives a regression's number; None if there is none with a bias."""
    layers = [each for each in module.modules() if isinstance(each, torch.nn.Linear) and each.out_features == 1]
    return layers[-1] if layers and layers[-1].bias is not None else None


def to_units(layer: Any, scale: Scale) -> None:
    """Let a layer give the target's own values instead of scaled ones."""
    _change(layer, scale.spreads[0], scale.means[0])


def from_units(layer: Any, scale: Scale) -> None:
    """Undo `to_units`."""
    _change(layer, 1 / scale.spreads[0], -scale.means[0] / scale.spreads[0])


def _change(layer: Any, factor: float, offset: float) -> None:
    layer.weight.data = layer.weight.data * factor
    layer.bias.data = (layer.bias.data.double() * factor + offset).to(layer.bias.dtype)
