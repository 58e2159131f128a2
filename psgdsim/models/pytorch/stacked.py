"""The gradients of many ranks in one pass of `torch.func.vmap`, for a small module that means the same there.

The results round differently from single calls. So whether a call is stacked follows from the module, the data and the
shapes alone, and never from a measured time or the number of cores.
"""

from __future__ import annotations

import math
import warnings
from typing import Final

from psgdsim.base.lazy import np
from psgdsim.base.user_code.reach import ReachableState
from psgdsim.models.host import HostCall
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.multiplications import count_multiplications
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch

STACKED_GRADIENTS: Final = "stacked gradients"

MIN_RANKS: Final = 16
"""For fewer ranks, `vmap` takes longer to set up than a loop to compute."""

MAX_MULTIPLICATIONS: Final = 2**21
MAX_VALUES: Final = 2**16
"""With more multiplications for a batch, or more parameters or inputs, the arithmetic outweighs the calls."""

TOLERANCE: Final = 1e-4
"""The most by which rounding may change a trial's result, as a share of its norm."""

_LOOP_WARNING: Final = "There is a performance drop"
"""How PyTorch begins to say that `vmap` has to loop over an operation."""

_STACK_PREFIX: Final = ".stack "
"""Turns a parameter's name into the key of all ranks' values, which the module itself could not hold."""


def stacked_call(call: HostCall) -> HostCall:
    """Return the call for gradients whose arrays have a first axis of ranks, of length 1 if the ranks share them."""
    inputs = {name if name.startswith(".") else _STACK_PREFIX + name: array for name, array in call.inputs.items()}
    return HostCall(STACKED_GRADIENTS, inputs | {".seed": np.zeros((), np.int32)}, call.outputs)


def compute_stacked(network: TorchNetwork, tensors: Tensors) -> Tensors:
    """Return the results of a `stacked_call`."""
    params = {name: tensors[_STACK_PREFIX + name] for name in network.trained}
    batches = network.stacked_batches(tensors.get(".inputs"), tensors.get(".targets"), tensors[".ids"])
    return _vmapped_gradients(network, params, batches)


def _vmapped_gradients(network: TorchNetwork, params: Tensors, batches: list[Tensor]) -> Tensors:
    """Return the losses and gradients; raise if the pass changes a parameter, which single calls then explain."""
    holder = torch.nn.ModuleList([network.module])
    holder.forward = network.batch_loss
    paths = {id(parameter): path for path, parameter in holder.named_parameters()}

    def loss(params: Tensors, batch: list[Tensor]) -> Tensor:
        by_path = {paths[id(network.trained[name])]: value for name, value in params.items()}
        return torch.func.functional_call(holder, by_path, (batch,))

    num = max(map(len, (*params.values(), *batches)))
    copies = {name: stack.clone() for name, stack in params.items()}
    axes = {name: None if len(stack) == 1 else 0 for name, stack in params.items()}
    grads, losses = torch.func.vmap(torch.func.grad_and_value(loss), (axes, 0))(
        {name: stack[0] if axes[name] is None else stack for name, stack in copies.items()},
        [column.expand(num, *column.shape[1:]) for column in batches],
    )
    if not all(torch.equal(copies[name], params[name]) for name in params):
        raise ValueError("the forward pass changes a parameter")
    return {".loss": losses, **grads}


# --- whether a module allows it -----------------------------------------------------------------------------------


def can_stack(network: TorchNetwork) -> bool:
    """Return whether `vmap` is faster than single calls, and a trial shows that it computes the same."""
    if not _has_plain_steps(network):
        return False
    with torch_scope(0), network.use_tensors({}), warnings.catch_warnings(action="ignore"):
        warnings.filterwarnings("error", _LOOP_WARNING)
        network.set_mode(is_training=True)
        before = _reachable_state(network)
        try:
            return _is_small(network) and _passes_trial(network)
        except Exception:  # `vmap` refuses random numbers, and branches on values; the user's code can raise anything
            return False
        finally:
            before.undo()


def _passes_trial(network: TorchNetwork) -> bool:
    """Whether the results agree, and a pass has no effects: one in place of many would count and draw too seldom."""
    torch.func.vmap(torch.func.grad(torch.sum))(torch.zeros(1))  # what its first use imports is no part of the trial
    state = _reachable_state(network)
    generators = state.generator_digests()
    is_same = _agrees_with_single_calls(network)
    has_changes = any(state.changed_variables()) or state.changed_array() is not None
    return is_same and not has_changes and state.generator_digests() == generators


def _has_plain_steps(network: TorchNetwork) -> bool:
    """Whether a step reads rows from memory, keeps no state, and reaches no hook that `functional_call` would skip."""
    problem = network.problem
    has_plain_rows = (problem.reader is None or problem.reader.is_plain) and not problem.first_trial_id
    has_hooks = any(
        parameter._backward_hooks or parameter._post_accumulate_grad_hooks  # noqa: SLF001 (PyTorch has no getter)
        for parameter in network.trained.values()
    )
    is_stateless = not network.state and network.round_fn is None
    return network.device.type == "cpu" and has_plain_rows and is_stateless and not (problem.has_masks or has_hooks)


def _reachable_state(network: TorchNetwork) -> ReachableState:
    layers = list(network.module.modules())
    attributes = map(vars, layers)  # it does not look into PyTorch's own classes by itself
    return ReachableState((*network.user_functions(), *layers, *attributes))


def _is_small(network: TorchNetwork) -> bool:
    if sum(parameter.numel() for parameter in network.parameters.values()) > MAX_VALUES:
        return False
    work = count_multiplications(network.module, network.parameters, lambda: network.probe(is_training=True))
    return sum(work.values()) <= MAX_MULTIPLICATIONS and math.prod(network.problem.inputs.shape) <= MAX_VALUES


def _agrees_with_single_calls(network: TorchNetwork) -> bool:
    ids = np.stack([network.trial_ids(number) for number in (1, 2)])
    rows = zip(*map(network.read_rows, ids), strict=True)
    inputs, targets = (None if pair[0] is None else torch.stack(pair) for pair in rows)
    params = {name: parameter.detach()[None] for name, parameter in network.trained.items()}
    stacked = _vmapped_gradients(network, params, network.stacked_batches(inputs, targets, torch.from_numpy(ids)))
    for rank, own_ids in enumerate(ids):
        with torch.enable_grad():
            loss = network.loss_on_samples(own_ids)
        single = {".loss": loss} | network.gradient(loss)
        if not all(_is_close(stacked[name][rank], value) for name, value in single.items()):
            return False
    return True


def _is_close(stacked: Tensor, single: Tensor | None) -> bool:
    if single is None:  # the parameter is unused
        return not stacked.any()
    return bool((stacked - single).norm() <= TOLERANCE * single.norm())
