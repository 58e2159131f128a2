"""Facts about a PyTorch module that only a forward pass shows; warnings ask for them when they need them."""

from __future__ import annotations

from psgdsim.base.lazy import np
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import torch


def unused_parameters(network: TorchNetwork) -> list[str]:
    """Return the trained parameters that a training pass does not use, without the memory for a gradient."""
    with torch_scope(0, network.device), network.use_tensors({}), torch.enable_grad():
        pending = [network.probe(is_training=True).grad_fn]
    seen, used = set(), set()
    while pending:
        if (operation := pending.pop()) is None or operation in seen:
            continue
        if "Checkpoint" in operation.name():  # reentrant checkpointing hides its parameters until the backward pass
            return []
        seen.add(operation)
        used.add(id(getattr(operation, "variable", None)))
        pending += [source for source, _ in operation.next_functions]
    return [name for name, parameter in network.trained.items() if id(parameter) not in used]


def has_random_passes(network: TorchNetwork) -> bool:
    """Whether the result of a training pass depends on the seed, as with dropout."""

    def result(seed: int) -> np.ndarray:
        with torch_scope(seed, network.device), network.use_tensors({}), torch.no_grad():
            return np.asarray(network.probe(is_training=True).detach().float().cpu())

    return not np.array_equal(result(0), result(1), equal_nan=True)
