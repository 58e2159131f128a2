"""The jax side of a PyTorch model: functions that jax can trace and differentiate, and that call back into PyTorch."""

from __future__ import annotations

import contextlib
import math
import weakref
from collections.abc import Iterator
from typing import Any, Final

from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Key, Params
from psgdsim.base.xla import plugins
from psgdsim.models.base import split_state, torch_seed
from psgdsim.models.host import HostCall, HostExecutor, read_only
from psgdsim.models.pytorch import stacked
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import torch

Arrays = dict[str, Any]

_DLPACK_CUDA: Final = 2
"""DLPack's number for a CUDA device."""


class JaxTorchBridge:
    """A PyTorch network's functions, in a form that jax can trace and differentiate.

    Attributes:
        trained: the initial values of the trained parameters.
        state: the initial values of the state, in float32.
    """

    def __init__(self, network: TorchNetwork, host: HostExecutor) -> None:
        self.trained = {name: to_numpy(parameter) for name, parameter in network.trained.items()}
        self.state = {name: to_numpy(network.from_module(name).float()) for name in network.state}
        trained, state = jax.tree.map(
            lambda array: abstract_array(array.shape, array.dtype), (self.trained, self.state)
        )
        weak = weakref.proxy(host)  # jax keeps compiled functions, and their callbacks, after a run
        self._forward_fns = [
            _make_forward_fn(weak, mode, trained, state, network.output_shape) for mode in ("", "training ")
        ]
        self._loss, self._host = _make_loss_fn(weak, trained, state), weak

    def forward(self, params: Params, inputs: Array, key: Key) -> tuple[Any, Any]:
        """Return the outputs and the next state; the key is None in an evaluation."""
        trained, state = split_state(params)
        return self._forward_fns[key is not None](trained, state | {".inputs": inputs, ".seed": _seed_or_zero(key)})  # type: ignore[no-any-return]

    def token_scores(self, params: Params, inputs: Array, targets: Array) -> tuple[Any, Any]:
        """Return the evaluation loss of each target, and whether the prediction is correct."""
        shapes = dict.fromkeys((".losses", ".hits"), abstract_array(targets.shape))
        batch = {".inputs": inputs, ".targets": targets, ".seed": _seed_or_zero(None)}
        results = _call_host(self._host, "token scores", shapes, params | batch)
        return results[".losses"], results[".hits"]

    def mean_loss(self, params: Params, inputs: Array, targets: Array, ids: Array, key: Key) -> tuple[Any, Any]:
        """Return the mean training loss and the next state."""
        trained, state = split_state(params)
        batch = {".inputs": inputs, ".targets": targets, ".ids": ids, ".seed": _seed_or_zero(key)}
        return self._loss(trained, state | {name: array for name, array in batch.items() if array is not None})  # type: ignore[no-any-return]


def _make_forward_fn(host: HostExecutor, mode: str, like: Arrays, state: Arrays, output_shape: tuple[int, ...]) -> Any:
    """Return `(trained, other inputs) -> (outputs, state)`, differentiable in the trained parameters."""

    def run(trained: Params, others: Arrays) -> Any:
        shapes = {".outputs": abstract_array((len(others[".inputs"]), *output_shape))} | (state if mode else {})
        results = _call_host(host, f"{mode}outputs", shapes, trained | others)
        return results.pop(".outputs"), results

    def backward(residuals: Any, cotangents: Any) -> Any:
        return _call_host(
            host, f"{mode}pull back", like, residuals[0] | residuals[1] | {".slopes": cotangents[0]}
        ), None

    function: Any = jax.custom_vjp(run)
    function.defvjp(lambda *arguments: (run(*arguments), arguments), backward)
    return function


def _make_loss_fn(host: HostExecutor, like: Arrays, state: Arrays) -> Any:
    """Return `(trained, other inputs) -> (loss, state)`; one callback also yields the gradient."""
    shapes = {".loss": abstract_array(())} | state

    def loss(trained: Params, others: Arrays) -> Any:
        results = _call_host(host, "loss", shapes, trained | others)
        return results.pop(".loss"), results

    def forward(trained: Params, others: Arrays) -> Any:
        results = _call_host(host, "gradient", shapes | like, trained | others)
        return (results[".loss"], {name: results[name] for name in state}), {name: results[name] for name in like}

    def backward(gradient: Params, cotangents: Any) -> Any:
        return jax.tree.map(lambda array: (cotangents[0] * array).astype(array.dtype), gradient), None

    function: Any = jax.custom_vjp(loss)
    function.defvjp(forward, backward)
    return function


def _call_host(host: HostExecutor, function: str, shapes: Arrays, inputs: Arrays) -> Any:
    """Call a host function from a jax program; ranks that are computed together make parallel calls."""
    is_reachable = host.device.startswith("cuda") or plugins.default_platform() == "cpu"
    return (_call_in_place if is_reachable else _call_with_copies)(host, function, shapes, inputs)


def _call_in_place(host: HostExecutor, function: str, shapes: Arrays, inputs: Arrays) -> Any:
    """Make a call on jax's own buffers."""
    from jax.experimental.buffer_callback import buffer_callback

    def callback(context: Any, *buffers: Arrays) -> None:
        is_cuda = buffers[1][".seed"].__dlpack_device__()[0] == _DLPACK_CUDA
        with torch.cuda.stream(torch.cuda.ExternalStream(context.stream)) if is_cuda else contextlib.nullcontext():
            view = torch.from_dlpack if is_cuda else np.asarray
            outputs, arguments = ({name: view(array) for name, array in group.items()} for group in buffers)
            _dispatch_call(host, HostCall(function, arguments, outputs))

    return buffer_callback(callback, shapes, vmap_method="expand_dims")(inputs)


def _call_with_copies(host: HostExecutor, function: str, shapes: Arrays, inputs: Arrays) -> Any:
    """Make a call on copies in the host's memory, for a PyTorch that does not use jax's accelerator, or cannot."""

    def callback(arrays: Arrays) -> Arrays:
        arguments = {name: read_only(array) for name, array in arrays.items()}
        ranks = np.broadcast_shapes(*(array.shape[: arguments[".seed"].ndim] for array in arguments.values()))
        outputs = {name: np.empty((*ranks, *array.shape), array.dtype) for name, array in shapes.items()}
        _dispatch_call(host, HostCall(function, arguments, outputs))
        return outputs

    return jax.pure_callback(callback, shapes, inputs, vmap_method="expand_dims")


def _dispatch_call(host: HostExecutor, whole: HostCall) -> None:
    if _is_worth_stacking(whole) and host.can_stack():
        with contextlib.suppress(PsgdsimError):  # the single calls report it in their terms
            host.run([stacked.stacked_call(whole)])
            return
    calls = list(_split_by_rank(whole))
    if whole.function in ("outputs", "token scores"):
        calls = [part for call in calls for part in _split_by_samples(call, host.evaluation_rows)]
    host.run(calls)


def _is_worth_stacking(call: HostCall) -> bool:
    losses = call.outputs[".loss"] if call.function == "gradient" else None
    return losses is not None and losses.ndim == 1 and len(losses) >= stacked.MIN_RANKS


def _split_by_rank(call: HostCall) -> Iterator[HostCall]:
    """Split a call along the axes that `vmap` has added; an input that ranks share has length 1 there."""
    if not call.inputs[".seed"].ndim:
        yield call
        return
    shared = {name: array[0, ...] for name, array in call.inputs.items() if len(array) == 1}  # one object for all
    for rank in range(len(next(iter(call.outputs.values())))):
        inputs = {name: shared[name] if name in shared else array[rank, ...] for name, array in call.inputs.items()}
        outputs = {name: array[rank, ...] for name, array in call.outputs.items()}
        yield from _split_by_rank(HostCall(call.function, inputs, outputs))


def _split_by_samples(call: HostCall, max_rows: int) -> Iterator[HostCall]:
    """Split an evaluation into calls of nearly equal numbers of samples."""
    batch = {name: call.inputs[name] for name in call.inputs.keys() & {".inputs", ".targets"}}
    num = len(batch[".inputs"])
    for part in np.array_split(np.arange(num), math.ceil(num / max_rows)):
        rows = slice(part[0], part[-1] + 1)
        inputs, outputs = ({name: array[rows] for name, array in group.items()} for group in (batch, call.outputs))
        yield HostCall(call.function, call.inputs | inputs, outputs)


def _seed_or_zero(key: Key) -> Any:
    return jnp.int32(0) if key is None else torch_seed(key)


def abstract_array(shape: tuple[int, ...], dtype: Any = "float32") -> Any:
    """Return a placeholder for an array."""
    return jax.ShapeDtypeStruct(shape, dtype)  # type: ignore[no-untyped-call]
