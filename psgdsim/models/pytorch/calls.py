"""The functions that jax and the evaluation call on a network, as `HostCall`s on plain buffers.

A call's parameter and state arrays are keyed by parameter name. All other keys begin with a dot, which no parameter
name does.
"""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Sequence
from typing import Any, Final

from psgdsim.base.errors import DatasetError, PsgdsimError, format_error
from psgdsim.base.lazy import np
from psgdsim.models.host import HostCall
from psgdsim.models.pytorch import direct, stacked
from psgdsim.models.pytorch.devices import reseed, torch_scope
from psgdsim.models.pytorch.masks import token_scores
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.rounds import ROUND, decode_round_context, run_round
from psgdsim.models.pytorch.tensors import Tensors, tensor_view, to_input_tensor, torch

EVAL_ROWS_PER_CALL: Final = 64
"""The approximate number of samples per evaluation call, which bounds the activation memory."""

EVAL_ACTIVATIONS: Final = 2**23
"""A small module gets more samples, up to about this many activations, since each call has a millisecond's overhead."""

SPLIT_SCORES: Final = "split scores"
"""The function that calls the user's `evaluate`."""


def evaluation_rows(network: TorchNetwork) -> int:
    """Return the most samples whose outputs one call computes."""
    if network.problem.reader is not None:  # only the user's code knows the size of such a sample
        return EVAL_ROWS_PER_CALL
    positions = max(1, math.prod(network.problem.inputs.shape[1:]), math.prod(network.output_shape))
    num_parameters = sum(parameter.numel() for parameter in network.parameters.values())  # frozen ones too
    width = max(1, math.isqrt(num_parameters))  # roughly the widest layer
    return max(EVAL_ROWS_PER_CALL, EVAL_ACTIVATIONS // (positions * width))


def execute_calls(network: TorchNetwork, *calls: HostCall) -> None:
    """Make calls in this process; neighbours with the same parameters share one set of guards."""
    for _, group in itertools.groupby(calls, functools.partial(_guard_key, network)):
        together = list(group)
        try:
            with torch_scope(int(together[0].inputs[".seed"]), network.device):
                is_valid = _execute_together(network, together)
        except Exception as error:  # jax passes on only its text
            raise PsgdsimError(format_user_error(error) + _round_suffix(together[0])) from None
        for call in () if is_valid else together:
            execute_calls(network, call)


def _may_train(network: TorchNetwork, call: HostCall) -> bool:
    return call.function in (SPLIT_SCORES, direct.STEPS) or network.round_fn is not None


def _guard_key(network: TorchNetwork, call: HostCall) -> object:
    """Return what is equal for calls that leave the module as they have found it, and have the same parameters."""
    if network.state or _may_train(network, call):
        return id(call)
    return call.function, [id(call.inputs.get(name)) for name in network.trained]


def _execute_together(network: TorchNetwork, calls: Sequence[HostCall]) -> bool:
    """Make calls with one `_guard_key`; return whether each has had the parameters that it would have alone."""
    first, may_train = calls[0], _may_train(network, calls[0])
    shared = {
        name: to_input_tensor(first.inputs[name]) for name in (*network.trained, *network.state) if name in first.inputs
    }
    with network.use_tensors(shared, is_changed=may_train), network.forbid_mutation(may_train=may_train):
        for call in calls:
            if call is not first:
                reseed(int(call.inputs[".seed"]), network.device)
            own = {
                name: to_input_tensor(array)
                for name, array in call.inputs.items()
                if name not in shared and name != ".seed"
            }
            _write_outputs(_FUNCTIONS[call.function](network, shared | own), call.outputs)
        # The guard compares only some entries of a large parameter.
        return len(calls) == 1 or all(_is_unchanged(network, name, first.inputs[name]) for name in shared)


def _is_unchanged(network: TorchNetwork, name: str, array: Any) -> bool:
    return bool(torch.equal(network.tensor(name).data, network.to_module(name, tensor_view(array))))


def _round_suffix(call: HostCall) -> str:
    if call.function != ROUND:
        return ""
    turn = decode_round_context(np.asarray(call.inputs[".turn"]))
    return f"; in round {turn.round} of rank {turn.rank}"


def format_user_error(error: Exception) -> str:
    """Return an error of the user's code as one line."""
    text = " ".join(format_error(error).split())
    return text if isinstance(error, DatasetError) else f"model: {text}"


def _write_outputs(results: Tensors, outputs: dict[str, Any]) -> None:
    for name, array in outputs.items():
        if array is None:
            outputs[name] = results[name]
        else:
            _fill_output(tensor_view(array), results[name])


def _fill_output(result: Any, value: Any) -> None:
    if value is None:
        result.zero_()
    else:
        result.copy_(value.detach().to_dense())


def _compute_loss(network: TorchNetwork, tensors: Tensors) -> Tensors:
    with torch.enable_grad():
        loss = network.loss(tensors.get(".inputs"), tensors.get(".targets"), tensors.get(".ids"))
    return {".loss": loss} | network.current_state()


def _compute_gradient(network: TorchNetwork, tensors: Tensors) -> Tensors:
    results = _compute_loss(network, tensors)
    return results | network.gradient(results[".loss"])


def _compute_outputs(network: TorchNetwork, tensors: Tensors, *, is_training: bool) -> Tensors:
    with torch.no_grad():
        return {".outputs": network.outputs(tensors[".inputs"], is_training=is_training)} | network.current_state()


def _pull_back(network: TorchNetwork, tensors: Tensors, *, is_training: bool) -> Tensors:
    """Backpropagate the gradient of the outputs to the trained parameters; repeats the forward pass."""
    total: Tensors = dict.fromkeys(network.trained, torch.zeros(()))
    rows = len(tensors[".inputs"]) if is_training else EVAL_ROWS_PER_CALL
    with torch.enable_grad():
        for inputs, cotangents in zip(tensors[".inputs"].split(rows), tensors[".slopes"].split(rows), strict=True):
            outputs = network.outputs(inputs, is_training=is_training)
            gradient = network.gradient((outputs * cotangents.to(outputs.device)).sum())
            total |= {name: grad.to_dense() + total[name] for name, grad in gradient.items() if grad is not None}
    return total


_FUNCTIONS: Final[dict[str, Callable[[Any, Tensors], Tensors]]] = {
    "loss": _compute_loss,
    "gradient": _compute_gradient,
    "outputs": functools.partial(_compute_outputs, is_training=False),
    "training outputs": functools.partial(_compute_outputs, is_training=True),
    "pull back": functools.partial(_pull_back, is_training=False),
    "training pull back": functools.partial(_pull_back, is_training=True),
    "token scores": token_scores,
    "scores": lambda network, tensors: network.scores(tensors[".inputs"], tensors[".targets"], int(tensors[".first"])),
    SPLIT_SCORES: lambda network, tensors: network.split_scores(tensors),
    ROUND: run_round,
    direct.GRADIENT: direct.compute_gradient,
    direct.STEPS: direct.run_sgd_steps,
    stacked.STACKED_GRADIENTS: stacked.compute_stacked,
}
