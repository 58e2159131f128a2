"""Gradients and steps of SGD as plain calls, for arguments that jax does not trace.

They have the results of the programs in `bridge`, which take longer: jax cannot keep a program with a callback on
disk, copies each array twice more, and has to make a call for every step.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.tensors import to_numpy
from psgdsim.base.types import Descent, Params
from psgdsim.base.xla import host_arrays
from psgdsim.models.base import Direct, split_state
from psgdsim.models.host import Call, Host, read_only
from psgdsim.models.pytorch.devices import reseed
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import Tensor, Tensors, like, torch

GRADIENT: Final = "gradient of samples"
STEPS: Final = "steps"

_MOMENTUM: Final = ".momentum "
"""The prefix of a parameter's name for its momentum."""


# --- where PyTorch computes ---------------------------------------------------------------------------------------


def gradient(network: Network, given: Tensors) -> Tensors:
    """Return the loss and gradient of the samples `.ids`; a shared state's gradient is minus its change."""
    with torch.enable_grad():
        loss = network.loss_at(to_numpy(given[".ids"]))
    changes = {name: given[name] - _as_given(network, name) for name in split_state(given)[1]}
    return {".loss": loss} | network.gradient(loss) | changes


def _as_given(network: Network, name: str) -> Tensor:
    return network.tensor(name).detach().to("cpu", torch.float32)


def steps(network: Network, given: Tensors) -> Tensors:
    """Make one step for each row of sample ids, in place."""
    rate, *settings = given[".descent"].tolist()
    momenta = {name: given[_MOMENTUM + name].to(network.device, copy=True) for name in network.trained if settings[0]}
    state = split_state(given)[1]
    losses: list[Tensor] = []
    for ids, seed in zip(to_numpy(given[".ids"]), given[".seeds"].tolist(), strict=True):
        reseed(seed, network.device)
        # Here a later change by `forward` is kept, as in a plain loop; watching each step would cost a seventh.
        with contextlib.nullcontext() if losses else network.unchanged(), torch.enable_grad():
            losses.append(network.loss_at(ids))
            slopes = network.gradient(losses[-1])
        _descend(network.trained, slopes, momenta, rate, Descent(*settings))
        state = {name: old - (old - _as_given(network, name)) for name, old in state.items()}  # as `Task.apply` rounds
        for name in network.state:
            own = network.held_back[name]
            network.tensor(name).data = like(state.get(name, own), own).clone()
    found = {_MOMENTUM + name: each for name, each in momenta.items()}
    return found | network.trained | state | {".losses": torch.stack(losses)}


def _descend(parameters: Tensors, slopes: Tensors, momenta: Tensors, rate: float, descent: Descent) -> None:
    """Make optax's step; each product is rounded together with its sum, as XLA does it."""
    for name, parameter in parameters.items():
        slope = torch.zeros_like(parameter) if slopes[name] is None else slopes[name].to_dense()
        if descent.weight_decay:
            slope = slope.add(parameter.data, alpha=descent.weight_decay)
        if descent.momentum:
            momenta[name] = slope.add(momenta[name], alpha=descent.momentum)
            slope = slope.add(momenta[name], alpha=descent.momentum) if descent.is_nesterov else momenta[name]
        parameter.data.add_(slope, alpha=-rate)


# --- where the strategy runs --------------------------------------------------------------------------------------


def _apart(like: Params) -> dict[str, Any]:
    return {name: np.empty_like(each) for name, each in like.items()}


def _as_one_vector(like: Params) -> dict[str, Any]:
    """Return room for a gradient in the order of jax's leaves, so that a sum need not copy it into a vector."""
    if len({each.dtype for each in like.values()}) > 1:  # some would be misaligned
        return _apart(like)
    names = sorted(like)
    return dict(zip(names, host_arrays.side_by_side([like[name] for name in names]), strict=True))


def direct_of(host: Host) -> Direct:
    """Return the plain calls of a host."""

    def call(function: str, inputs: dict[str, Any], arrays: Params, more: dict[str, Any]) -> dict[str, Any]:
        given = {name: read_only(each) for name, each in (arrays | inputs).items()}
        outputs = (_as_one_vector if function == GRADIENT else _apart)({name: given[name] for name in arrays}) | more
        host.run([Call(function, given, outputs)])
        return {name: read_only(each) for name, each in outputs.items()}

    def of_samples(params: Params, ids: Any, seed: Any) -> tuple[Any, Params]:
        found = call(GRADIENT, {".ids": ids, ".seed": seed}, params, {".loss": np.empty((), np.float32)})
        return found.pop(".loss"), found

    def descend(
        params: Params, momenta: Sequence[Any], ids: Any, seeds: Any, rate: float, descent: Descent
    ) -> tuple[Any, Params, list[Any]]:
        names = [_MOMENTUM + name for name in sorted(split_state(params)[0]) if momenta]
        inputs = {".ids": ids, ".seeds": seeds, ".seed": 0, ".descent": np.array([rate, *descent], float)}
        arrays = params | dict(zip(names, momenta, strict=True))
        found = call(STEPS, inputs, arrays, {".losses": np.empty(len(ids), np.float32)})
        return found[".losses"], {name: found[name] for name in params}, [found[name] for name in names]

    return Direct(of_samples, descend)
