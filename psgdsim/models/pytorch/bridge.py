"""The jax side of a PyTorch model: functions that jax can trace and differentiate, and that call back into PyTorch."""

from __future__ import annotations

import contextlib
import math
import weakref
from collections.abc import Iterator
from typing import Any, Final

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.tensors import to_numpy
from psgdsim.base.types import Array, Key, Params
from psgdsim.base.xla import plugins
from psgdsim.models.base import seed_of, split_state
from psgdsim.models.host import Call, Host, read_only
from psgdsim.models.pytorch.calls import ROWS
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import torch

Arrays = dict[str, Any]

_CUDA: Final = 2
"""DLPack's number for a CUDA device."""


class Bridge:
    """A PyTorch network's functions, in a form that jax can trace and differentiate.

    Attributes:
        trained: the initial values of the trained parameters.
        state: the initial values of the state, in float32.
    """

    def __init__(self, network: Network, host: Host) -> None:
        self.trained = {name: to_numpy(parameter) for name, parameter in network.trained.items()}
        self.state = {name: to_numpy(network.tensor(name).float()) for name in network.state}
        trained, state = jax.tree.map(lambda each: shape_of(each.shape, each.dtype), (self.trained, self.state))
        weak = weakref.proxy(host)  # jax keeps compiled functions, and their callbacks, after a run
        self._runs = [_run(weak, mode, trained, state, network.output_shape) for mode in ("", "training ")]
        self._loss, self._host = _loss(weak, trained, state), weak

    def run(self, params: Params, inputs: Array, key: Key) -> tuple[Any, Any]:
        """Return the outputs and the next state; the key is None in an evaluation."""
        trained, state = split_state(params)
        return self._runs[key is not None](trained, state | {".inputs": inputs, ".seed": _seed(key)})  # type: ignore[no-any-return]

    def token_scores(self, params: Params, inputs: Array, targets: Array) -> tuple[Any, Any]:
        """Return the loss of each target in an evaluation, and whether it is predicted."""
        shapes = dict.fromkeys((".losses", ".hits"), shape_of(targets.shape))
        batch = {".inputs": inputs, ".targets": targets, ".seed": _seed(None)}
        found = _call(self._host, "token scores", shapes, params | batch)
        return found[".losses"], found[".hits"]

    def mean_loss(self, params: Params, inputs: Array, targets: Array, ids: Array, key: Key) -> tuple[Any, Any]:
        """Return the mean training loss and the next state."""
        trained, state = split_state(params)
        batch = {".inputs": inputs, ".targets": targets, ".ids": ids, ".seed": _seed(key)}
        return self._loss(trained, state | {name: each for name, each in batch.items() if each is not None})  # type: ignore[no-any-return]


def _run(host: Host, mode: str, like: Arrays, state: Arrays, output_shape: tuple[int, ...]) -> Any:
    """Return `(trained, other inputs) -> (outputs, state)`, differentiable in the trained parameters."""

    def run(trained: Params, others: Arrays) -> Any:
        shapes = {".outputs": shape_of((len(others[".inputs"]), *output_shape))} | (state if mode else {})
        found = _call(host, f"{mode}outputs", shapes, trained | others)
        return found.pop(".outputs"), found

    def backward(kept: Any, slopes: Any) -> Any:
        return _call(host, f"{mode}pull back", like, kept[0] | kept[1] | {".slopes": slopes[0]}), None

    function: Any = jax.custom_vjp(run)
    function.defvjp(lambda *arguments: (run(*arguments), arguments), backward)
    return function


def _loss(host: Host, like: Arrays, state: Arrays) -> Any:
    """Return `(trained, other inputs) -> (loss, state)`; one callback also yields the gradient."""
    shapes = {".loss": shape_of(())} | state

    def loss(trained: Params, others: Arrays) -> Any:
        found = _call(host, "loss", shapes, trained | others)
        return found.pop(".loss"), found

    def forward(trained: Params, others: Arrays) -> Any:
        found = _call(host, "gradient", shapes | like, trained | others)
        return (found[".loss"], {name: found[name] for name in state}), {name: found[name] for name in like}

    def backward(gradient: Params, slopes: Any) -> Any:
        return jax.tree.map(lambda each: (slopes[0] * each).astype(each.dtype), gradient), None

    function: Any = jax.custom_vjp(loss)
    function.defvjp(forward, backward)
    return function


def _call(host: Host, function: str, shapes: Arrays, inputs: Arrays) -> Any:
    """Call a function of the host from a jax program; ranks that are computed together call it side by side."""
    is_reachable = host.device.startswith("cuda") or plugins.default_platform() == "cpu"
    return (_in_place if is_reachable else _through_copies)(host, function, shapes, inputs)


def _in_place(host: Host, function: str, shapes: Arrays, inputs: Arrays) -> Any:
    """Make a call on jax's own buffers."""
    from jax.experimental.buffer_callback import buffer_callback

    def callback(context: Any, *buffers: Arrays) -> None:
        is_cuda = buffers[1][".seed"].__dlpack_device__()[0] == _CUDA
        with torch.cuda.stream(torch.cuda.ExternalStream(context.stream)) if is_cuda else contextlib.nullcontext():
            view = torch.from_dlpack if is_cuda else np.asarray
            outputs, given = ({name: view(each) for name, each in some.items()} for some in buffers)
            _make(host, Call(function, given, outputs))

    return buffer_callback(callback, shapes, vmap_method="expand_dims")(inputs)


def _through_copies(host: Host, function: str, shapes: Arrays, inputs: Arrays) -> Any:
    """Make a call on copies in the host's memory, for a PyTorch that does not use jax's accelerator, or cannot."""

    def callback(arrays: Arrays) -> Arrays:
        given = {name: read_only(each) for name, each in arrays.items()}
        ranks = np.broadcast_shapes(*(each.shape[: given[".seed"].ndim] for each in given.values()))
        outputs = {name: np.empty((*ranks, *each.shape), each.dtype) for name, each in shapes.items()}
        _make(host, Call(function, given, outputs))
        return outputs

    return jax.pure_callback(callback, shapes, inputs, vmap_method="expand_dims")


def _make(host: Host, whole: Call) -> None:
    is_evaluation = whole.function in ("outputs", "token scores")
    host.run([part for call in _of_each_rank(whole) for part in (_in_parts(call) if is_evaluation else [call])])


def _of_each_rank(call: Call) -> Iterator[Call]:
    """Split a call along the axes that `vmap` has added; an input that ranks share has length 1 there."""
    if not call.inputs[".seed"].ndim:
        yield call
        return
    for rank in range(len(next(iter(call.outputs.values())))):
        inputs, outputs = ({name: each[rank % len(each), ...] for name, each in some.items()} for some in call[1:3])
        yield from _of_each_rank(Call(call.function, inputs, outputs))


def _in_parts(call: Call) -> Iterator[Call]:
    """Split an evaluation into calls of nearly equal numbers of samples."""
    batch = {name: call.inputs[name] for name in call.inputs.keys() & {".inputs", ".targets"}}
    num = len(batch[".inputs"])
    for part in np.array_split(np.arange(num), math.ceil(num / ROWS)):
        rows = slice(part[0], part[-1] + 1)
        inputs, outputs = ({name: each[rows] for name, each in some.items()} for some in (batch, call.outputs))
        yield Call(call.function, call.inputs | inputs, outputs)


def _seed(key: Key) -> Any:
    return jnp.int32(0) if key is None else seed_of(key)


def shape_of(shape: tuple[int, ...], dtype: Any = "float32") -> Any:
    """Return a placeholder for an array."""
    return jax.ShapeDtypeStruct(shape, dtype)  # type: ignore[no-untyped-call]
