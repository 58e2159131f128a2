"""Facts about a PyTorch module that only forward passes show; they are found when they are needed."""

from __future__ import annotations

import contextlib
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.models.pytorch.devices import reseed, torch_scope
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensor, to_tensor, torch

NUM_PASSES: Final = 4
"""The training passes, with other seeds and samples, that are compared to find branches."""


def optional_parameters(network: TorchNetwork) -> list[str]:
    """Return the trained parameters that may get no gradient: the unused ones, or all if the passes take branches."""
    unused: set[tuple[str, ...]] = set()
    with torch_scope(0, network.device), network.use_tensors({}), torch.enable_grad():
        for number in range(NUM_PASSES):
            with contextlib.suppress(Exception):  # the step that has these samples reports the error
                unused.add(tuple(_unused_parameters(network, network.trial_pass(number))))
    return [*network.trained] if len(unused) > 1 else [*next(iter(unused), ())]


def _unused_parameters(network: TorchNetwork, result: Tensor) -> list[str]:
    """Return the trained parameters that a result does not depend on, without the memory for a gradient."""
    pending, seen, used = [result.grad_fn], set(), set()
    while pending:
        if (operation := pending.pop()) is None or operation in seen:
            continue
        if "Checkpoint" in operation.name():  # reentrant checkpointing hides its parameters until the backward pass
            return [name for name, gradient in network.gradient(result.sum()).items() if gradient is None]
        seen.add(operation)
        used.add(id(getattr(operation, "variable", None)))
        pending += [source for source, _ in operation.next_functions]
    return [name for name, parameter in network.trained.items() if id(parameter) not in used]


def reads_own_buffers(network: TorchNetwork) -> bool:
    """Return whether a training pass gives another result once an earlier pass has changed the buffers."""

    def result() -> np.ndarray:
        reseed(0, network.device)
        return np.asarray(network.probe(is_training=True).detach().float().cpu())

    with torch_scope(0, network.device), network.use_tensors({}), torch.no_grad():
        return not np.allclose(result(), result(), equal_nan=True)


def takes_integers(network: TorchNetwork) -> bool:
    """Return whether the module runs on integers, which it then converts itself."""
    network.set_mode(is_training=False)
    for dtype in (torch.uint8, torch.int64):  # `interpolate` takes only the first, an embedding only the second
        with torch_scope(0, network.device), network.use_tensors({}), torch.no_grad(), contextlib.suppress(Exception):
            network.forward(to_tensor(network.problem.inputs).to(network.device, dtype))
            return True
    return False


def embeds_scaled_columns(network: TorchNetwork) -> bool:
    """Return whether a table's scaled numbers are truncated to the indices of an embedding, which merges most codes."""
    scale = network.problem.input_scale
    kinds = torch.nn.Embedding, torch.nn.EmbeddingBag
    if scale is None or not any(isinstance(part, kinds) for part in network.module.modules()):
        return False
    is_scaled = torch.tensor([moments != (0, 1) for moments in zip(scale.means, scale.spreads, strict=True)])

    def indices_at(value: float) -> list[Any]:
        return _embedded_indices(network, torch.where(is_scaled, value, to_tensor(network.problem.inputs)))

    with torch_scope(0, network.device), network.use_tensors({}), torch.no_grad():
        return indices_at(0.0) == indices_at(0.49) != indices_at(1.0) == indices_at(1.49)


def _embedded_indices(network: TorchNetwork, inputs: Tensor) -> list[Any]:
    """Return the indices that the module's embeddings get in a pass."""
    lookups = torch.nn.functional.embedding, torch.nn.functional.embedding_bag
    indices = []

    class Recorder(torch.overrides.TorchFunctionMode):  # type: ignore[misc]
        def __torch_function__(self, function: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
            if function in lookups:
                indices.append(args[0].tolist())
            return function(*args, **kwargs or {})

    reseed(0, network.device)
    with Recorder(), contextlib.suppress(Exception):  # a step reports what fails on real samples
        network.probe_inputs(inputs)
    return indices
