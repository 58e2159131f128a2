"""The head of a classifier: which output is which class, and in which unit a number is."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from psgdsim.base.meaning import Scale
from psgdsim.models.pytorch.tensors import torch


def order_of(classes: Sequence[str], outputs: Sequence[str]) -> list[int]:
    """Return for each class of the data its place among a head's outputs: that of its name, or else the next free one.

    Example:
        >>> order_of(["bad", "good", "mixed"], ["GOOD", "BAD", "NEUTRAL"])
        [1, 0, 2]
    """
    if len(classes) != len(outputs):
        return list(range(len(classes)))
    places: dict[int, int] = {}
    for spelling in (str, _loosely):
        free = {spelling(name): place for place, name in enumerate(outputs) if place not in places.values()}
        for number, name in enumerate(classes):
            if number not in places and spelling(name) in free:
                places[number] = free.pop(spelling(name))
    rest = iter(sorted({*range(len(outputs))} - {*places.values()}))
    return [places[number] if number in places else next(rest) for number in range(len(classes))]


def _loosely(name: str) -> str:
    return " ".join(name.casefold().replace("_", " ").replace("-", " ").split())


def renamed(old: Sequence[str], new: Sequence[str]) -> list[str]:
    """Return `old → new` for each output whose own name gives way to another; a number is no name."""
    pairs = zip(old, new, strict=True) if len(old) == len(new) else ()
    return [f"{a} → {b}" for a, b in pairs if _loosely(a) != _loosely(b) and not a.removeprefix("LABEL_").isdigit()]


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
