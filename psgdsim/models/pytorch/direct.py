"""Gradients and steps of SGD as plain calls, for arguments that jax does not trace.

The calls give the same results as the programs in `bridge`, which take longer: jax cannot keep a program with a
callback on disk, copies each array twice more, and has to make a call for every step.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, Final

from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.lazy import np
from psgdsim.base.types import Params, SgdSettings
from psgdsim.base.xla import host_arrays
from psgdsim.models.base import DirectCalls, split_state
from psgdsim.models.host import HostCall, HostExecutor, collecting_calls, read_only
from psgdsim.models.pytorch.devices import reseed
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch

GRADIENT: Final = "gradient of samples"
STEPS: Final = "steps"

_MOMENTUM_PREFIX: Final = ".momentum "
"""The prefix that turns a parameter name into the key of the momentum buffer."""


# --- where PyTorch computes ---------------------------------------------------------------------------------------


def compute_gradient(network: TorchNetwork, tensors: Tensors) -> Tensors:
    """Return the loss and gradient of the samples `.ids`; a shared state's gradient is minus its change."""
    with torch.enable_grad():
        loss = network.loss_on_samples(to_numpy(tensors[".ids"]))
    changes = {name: tensors[name] - _cpu_float32(network, name) for name in split_state(tensors)[1]}
    return {".loss": loss} | network.gradient(loss) | changes


def _cpu_float32(network: TorchNetwork, name: str) -> Tensor:
    return network.from_module(name).to("cpu", torch.float32)


def run_sgd_steps(network: TorchNetwork, tensors: Tensors) -> Tensors:
    """Make one step for each row of sample ids, in place."""
    rate, *settings = tensors[".descent"].tolist()
    momenta = {
        name: tensors[_MOMENTUM_PREFIX + name].to(network.device, copy=True) for name in network.trained if settings[0]
    }
    state = split_state(tensors)[1]
    losses: list[Tensor] = []
    for ids, seed in zip(to_numpy(tensors[".ids"]), tensors[".seeds"].tolist(), strict=True):
        reseed(seed, network.device)
        # Here a later change by `forward` is kept, as in a plain loop; watching each step would cost a seventh.
        with contextlib.nullcontext() if losses else network.forbid_mutation(), torch.enable_grad():
            losses.append(network.loss_on_samples(ids))
            grads = network.gradient(losses[-1])
        _apply_sgd_update(network.trained, grads, momenta, rate, SgdSettings(*settings))
        state = {
            name: old - (old - _cpu_float32(network, name)) for name, old in state.items()
        }  # as `Task.apply` rounds
        for name in network.state:
            value = network.to_module(name, state[name]) if name in state else network.original_data[name]
            network.tensor(name).data = value.clone()
    results = {_MOMENTUM_PREFIX + name: array for name, array in momenta.items()}
    return results | network.trained | state | {".losses": torch.stack(losses)}


def _apply_sgd_update(parameters: Tensors, grads: Tensors, momenta: Tensors, rate: float, descent: SgdSettings) -> None:
    """Apply optax's SGD step; each multiply-add is rounded once, as in XLA."""
    for name, parameter in parameters.items():
        if grads[name] is None:
            continue
        grad = grads[name].to_dense()
        if descent.weight_decay:
            grad = grad.add(parameter.data, alpha=descent.weight_decay)
        if descent.momentum:
            momenta[name] = grad.add(momenta[name], alpha=descent.momentum)
            grad = grad.add(momenta[name], alpha=descent.momentum) if descent.is_nesterov else momenta[name]
        parameter.data.add_(grad, alpha=-rate)


# --- where the strategy runs --------------------------------------------------------------------------------------


def _allocate_separately(like: Params) -> dict[str, Any]:
    return {name: np.empty_like(array) for name, array in like.items()}


def _allocate_contiguously(like: Params) -> dict[str, Any]:
    """Allocate a gradient contiguously in jax's leaf order, so that a sum needs no copy into a vector."""
    if len({array.dtype for array in like.values()}) > 1:  # some would be misaligned
        return _allocate_separately(like)
    names = sorted(like)
    return dict(zip(names, host_arrays.allocate_adjacent([like[name] for name in names]), strict=True))


def make_direct_calls(host: HostExecutor) -> DirectCalls:
    """Return the plain calls of a host."""

    def run(call: HostCall) -> dict[str, Any]:
        host.run([call])
        return {name: read_only(array) for name, array in call.outputs.items()}

    def batch_gradient(params: Params, ids: Any, seed: Any) -> tuple[Any, Params]:
        postponed = collecting_calls()
        as_input = read_only if postponed is None else postponed.as_input
        arrays = {name: as_input(array) for name, array in params.items()}
        outputs = _allocate_contiguously(arrays) | {".loss": np.empty((), np.float32)}
        call = HostCall(GRADIENT, arrays | {".ids": read_only(ids), ".seed": read_only(seed)}, outputs)
        results = run(call) if postponed is None else postponed.add(host, call)
        return results.pop(".loss"), results

    def descend(
        params: Params, momenta: Sequence[Any], ids: Any, seeds: Any, rate: float, descent: SgdSettings
    ) -> tuple[Any, Params, list[Any]]:
        names = [_MOMENTUM_PREFIX + name for name in sorted(split_state(params)[0]) if momenta]
        inputs = {".ids": ids, ".seeds": seeds, ".seed": 0, ".descent": np.array([rate, *descent], float)}
        arrays = {name: read_only(array) for name, array in (params | dict(zip(names, momenta, strict=True))).items()}
        outputs = _allocate_separately(arrays) | {".losses": np.empty(len(ids), np.float32)}
        results = run(HostCall(STEPS, arrays | {name: read_only(array) for name, array in inputs.items()}, outputs))
        return results[".losses"], {name: results[name] for name in params}, [results[name] for name in names]

    return DirectCalls(batch_gradient, descend)
