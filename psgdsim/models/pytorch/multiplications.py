"""Count the multiplications that each parameter of a PyTorch module takes part in."""

from __future__ import annotations

import contextlib
import math
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from psgdsim.models.pytorch.tensors import torch


def count_multiplications(module: Any, trained: Mapping[str, Any], forward: Callable[[], object]) -> dict[str, int]:
    """Return the multiplications of each trained parameter in one batch, in the order of registration.

    A weight counts once per output position, in every call of its layer. If that layer is never called, as the output
    projection of `MultiheadAttention`, the nearest enclosing layer is used.

    Args:
        module: the module.
        trained: the trained parameters by name.
        forward: runs the module on one batch without changing the state.
    """
    calls, work = _trace_layer_shapes(module, forward), Counter[int]()

    def visit(layer: Any, parent_calls: list[tuple[Any, Any]]) -> None:
        layer_calls = calls.get(id(layer), parent_calls)
        for parameter in layer.parameters(recurse=False):
            work[id(parameter)] += sum(_count_in_call(layer, parameter, *shapes) for shapes in layer_calls)
        for child in layer.children():
            if id(child) not in seen:
                seen.add(id(child))
                visit(child, layer_calls)

    seen = set[int]()
    visit(module, [])
    names = {id(parameter): name for name, parameter in trained.items()}
    registered = [names[id(param)] for param in module.parameters() if id(param) in names]
    return {name: work[id(trained[name])] or trained[name].numel() for name in (*registered, *trained)}


def _trace_layer_shapes(module: Any, forward: Callable[[], object]) -> dict[int, list[tuple[Any, Any]]]:
    """Return the shapes of the first input and output in each call of a layer, by the layer's id."""
    calls: dict[int, list[tuple[Any, Any]]] = {}

    def record_shapes(layer: Any, inputs: Any, outputs: Any) -> None:
        calls.setdefault(id(layer), []).append((_first_shape(inputs), _first_shape(outputs)))

    with contextlib.ExitStack() as hooks, torch.no_grad():
        for layer in module.modules():
            if not isinstance(layer, torch.jit.ScriptModule):  # which takes no hooks
                hooks.enter_context(layer.register_forward_hook(record_shapes))
        forward()
    return calls


def _first_shape(value: Any) -> tuple[int, ...]:
    if isinstance(value, torch.Tensor):
        return tuple(value.shape)
    if not isinstance(value, Mapping | list | tuple):
        return ()
    inner = value.values() if isinstance(value, Mapping) else value
    return next(filter(None, map(_first_shape, inner)), ())


def _count_in_call(layer: Any, parameter: Any, inputs: tuple[int, ...], outputs: tuple[int, ...]) -> int:
    """Return the multiplications of a parameter in one call; a bias, a scale or a look-up has one per output."""
    if parameter.ndim < 2 or isinstance(layer, torch.nn.Embedding | torch.nn.EmbeddingBag):
        return math.prod(outputs)
    if hasattr(layer, "kernel_size"):  # a convolution, whose channels are the second axis
        shape = inputs if getattr(layer, "transposed", False) else outputs
        return math.prod((*shape[:1], *shape[2:], parameter.numel()))
    return math.prod((*outputs[:-1], parameter.numel()))
