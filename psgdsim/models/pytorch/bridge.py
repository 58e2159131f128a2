"""Wrap a PyTorch module as a model: jax calls back into PyTorch, which uses jax's buffers through DLPack."""

from __future__ import annotations

import contextlib
import importlib.util
import inspect
import math
import weakref
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

from psgdsim.base import rng
from psgdsim.base.errors import PsgdsimError, ScenarioError, place, told
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Key, Params, PyTree
from psgdsim.models import layers
from psgdsim.models.base import Facts, Model, Prepared, Problem, Setup, StateKept, split_state
from psgdsim.models.modules import Predict, losses_of
from psgdsim.models.pytorch.network import Network, Tensor, computing, num_threads, to_numpy, torch

DECAYS: Final = 10
"""Recomputing a running mean takes this many of its time constants."""


def from_torch(make: Callable[..., Any], predict: Predict = "class", state: StateKept = "auto") -> Model:
    """Wrap a `torch.nn.Module` as a model; PyTorch computes its loss and gradient.

    The module receives a batch, images as `(samples, channels, height, width)` and integers as int64, and returns a
    tensor or an object with `logits`. Parameters with `requires_grad=False` are frozen, and buffers that change in
    training are its state. Its initial weights and its dropout follow the scenario's seed.

    Args:
        make: creates a new module: `() -> module`, `(num_outputs) -> module`, or `(input_shape, num_outputs) ->
            module`, where `input_shape` is that of one sample as the module receives it.
        predict: as in `from_flax`.
        state: as in `Model`.
    """
    if hasattr(make, "state_dict") and not isinstance(make, type):
        raise ValueError("from_torch: expected a function that creates a module, such as lambda: Net(); got a module")

    def create(problem: Problem) -> Network:
        shape = problem.inputs.shape[1:]
        shape = (*(shape[2:] or (1,)), *shape[:2]) if problem.has_images else shape
        required = [each for each in inspect.signature(make).parameters.values() if _is_required(each)]
        module = make(*(shape, problem.num_outputs)[max(0, 2 - len(required)) :])
        if not isinstance(module, torch.nn.Module):
            raise ValueError(f"from_torch: expected a torch.nn.Module from its function; got a {type(module).__name__}")
        return Network(module, problem)

    return unprepared(lambda model, problem: prepared(model, problem, create), predict, state)


def _is_required(parameter: inspect.Parameter) -> bool:
    return parameter.default is parameter.empty and parameter.kind <= parameter.POSITIONAL_OR_KEYWORD


def unprepared(prepare: Callable[[Model, Problem], Model], predict: Predict, state: StateKept) -> Model:
    """Return a model whose functions `prepare` supplies once the data is known."""

    def refuse(*_: Any) -> NoReturn:
        raise ScenarioError("a PyTorch model is built for its data: register it as it is, and name it in a scenario")

    loss, is_correct = losses_of(predict)
    facts, setup = Facts(is_language=predict == "token"), Setup(prepare=prepare)
    return Model(refuse, refuse, loss, is_correct, stateful_apply=refuse, state=state, facts=facts, setup=setup)


def prepared(model: Model, problem: Problem, create: Callable[[Problem], Network]) -> Model:
    """Create a model's module, and return the model with its functions.

    Raises:
        ValueError: PyTorch is missing, or the module fails or does not fit the data or the model's `tuning`.
    """
    if importlib.util.find_spec("torch") is None:
        raise ValueError('needs PyTorch: pip install -e ".[torch]"')
    try:
        with computing(rng.derive(problem.seed, "init", 0) % 2**32):
            network = create(problem)
            network.tune(model.setup.tuning)
    except PsgdsimError:
        raise
    except Exception as error:  # user code can raise anything
        where = place(error)
        is_ours = isinstance(error, ValueError) and str(Path(__file__).parents[1]) in where
        raise ValueError(
            str(error) if is_ours else f"{type(error).__name__}: {error}".splitlines()[0] + where
        ) from error
    _check(model, network)
    bridge = _Bridge(network, _LOSSES.get(model.loss))
    start = bridge.trained | (bridge.state if model.has_shared_state else {})
    return replace(
        model,
        init=lambda *_: dict(start),
        apply=lambda params, inputs: bridge.run(params, inputs, None)[0],
        noisy_apply=lambda params, inputs, key: bridge.run(params, inputs, key)[0],
        stateful_apply=bridge.run if network.state else None,
        facts=replace(model.facts, state_batches=_state_batches(network.module, model.facts.state_batches)),
        setup=replace(
            model.setup, prepare=None, prepared=_facts(network, bridge.mean_loss if model.loss in _LOSSES else None)
        ),
    )


def _check(model: Model, network: Network) -> None:
    if not network.trained:
        raise ValueError("it has no parameters to train")
    for name, parameter in network.trained.items():
        if parameter.dtype not in (torch.float32, torch.bfloat16, torch.float16):
            raise ValueError(f"its parameter {name!r} has {parameter.dtype}: expected float32, bfloat16 or float16")
    problem, got = network.problem, network.output_shape
    if model.facts.is_language != (problem.targets.ndim > 1 and problem.targets.dtype.kind in "iu"):
        raise ValueError("expected predict='token' for data with one target per token, and for no other")
    expected = (*(problem.targets.shape[1:] if model.facts.is_language else ()), problem.num_outputs)
    is_padded = (
        model.facts.is_language and got[:-1] == expected[:-1] and got[-1] > expected[-1]
    )  # as vocabularies often are
    if got != expected and not is_padded:
        raise ValueError(f"expected outputs of shape {expected} for a sample of this data; got {got}")
    jax.eval_shape(model.loss, _shape((len(problem.targets), *got)), problem.targets)  # refuses targets of another kind


def _facts(network: Network, mean_loss: Any) -> Prepared:
    def writer(write: Callable[[Path], None]) -> Callable[[Params, Path], None]:
        def save(params: Params, path: Path) -> None:
            with computing(0):
                network.assign(params)
                write(path)

        return save

    def module(params: Params) -> Any:
        with computing(0):
            network.assign(params)
            return network.module.eval()

    trained, total = (sum(each.numel() for each in some.values()) for some in (network.trained, network.parameters))
    notes = (
        *network.notes,
        f"PyTorch computes with {num_threads()} CPU thread(s) per process; OMP_NUM_THREADS sets that",
    )
    writers = {name: writer(write) for name, write in network.writers().items()}
    return Prepared(trained, total - trained, notes, writers, is_opaque=True, mean_loss=mean_loss, module=module)


def _state_batches(module: Any, otherwise: int) -> int:
    """Return the number of batches after which the initial running means have decayed."""
    rates = [each.momentum for each in module.modules() if hasattr(each, "running_mean") and hasattr(each, "momentum")]
    return math.ceil(DECAYS / min(rates)) if rates and all(rates) else otherwise


def _cross_entropy(outputs: Tensor, targets: Tensor) -> Tensor:
    return torch.nn.functional.cross_entropy(outputs.flatten(0, -2), targets.flatten().long())


def _half_squared_error(outputs: Tensor, targets: Tensor) -> Tensor:
    return 0.5 * (outputs - targets.reshape(outputs.shape)).square().sum(-1).mean()


_LOSSES: Final[dict[Any, Callable[[Tensor, Tensor], Tensor]]] = {
    layers.cross_entropy: _cross_entropy,
    layers.token_loss: _cross_entropy,
    layers.half_squared_error: _half_squared_error,
}
"""The means of jax's losses in PyTorch. Any other loss is computed in jax, at the price of a second forward pass."""


class _Bridge:
    """A network's functions for jax to trace and differentiate.

    Attributes:
        trained: the initial values of the trained parameters.
        state: those of the state, in float32.
    """

    def __init__(self, network: Network, loss: Callable[[Tensor, Tensor], Tensor] | None) -> None:
        self._network = network
        self.trained = {name: to_numpy(parameter) for name, parameter in network.trained.items()}
        self.state = {name: to_numpy(network.tensor(name).float()) for name in network.state}
        like = _Shapes(*jax.tree.map(lambda each: _shape(each.shape, each.dtype), (self.trained, self.state)))
        weak = weakref.proxy(network)  # jax keeps compiled functions, and their callbacks, after a run
        self._runs = [_run(weak, like, is_training=is_training) for is_training in (False, True)]
        self._loss = _loss(weak, like, loss)

    def run(self, params: Params, inputs: Array, key: Key) -> tuple[Any, Any]:
        """Return the outputs and the next state; the key is None in an evaluation."""
        return self._runs[key is not None](*split_state(params), inputs, _seed(key))  # type: ignore[no-any-return]

    def mean_loss(self, params: Params, inputs: Array, targets: Array, key: Key) -> tuple[Any, Any]:
        """Return the mean training loss and the next state."""
        return self._loss(*split_state(params), inputs, targets, _seed(key))  # type: ignore[no-any-return]


class _Shapes(NamedTuple):
    trained: dict[str, Any]
    state: dict[str, Any]


def _run(network: Network, like: _Shapes, *, is_training: bool) -> Any:
    """Return `(trained, state, inputs, seed) -> (outputs, state)`, differentiable in the trained parameters."""

    def outputs(*arguments: Any) -> Any:
        return network.outputs(*arguments, is_training=is_training)

    def pull_back(*arguments: Any) -> Any:
        return network.pull_back(*arguments, is_training=is_training)

    def run(trained: Params, state: Params, inputs: Array, seed: Array) -> Any:
        shapes = _shape((len(inputs), *network.output_shape)), like.state
        return _call(outputs, shapes, seed, trained | state, inputs)

    def backward(kept: Any, slopes: Any) -> Any:
        trained, state, inputs, seed = kept
        return _call(pull_back, like.trained, seed, trained | state, inputs, slopes[0]), None, None, None

    function: Any = jax.custom_vjp(run)
    function.defvjp(lambda *arguments: (run(*arguments), arguments), backward)
    return function


def _loss(network: Network, like: _Shapes, loss_of: Any) -> Any:
    """Return `(trained, state, inputs, targets, seed) -> (loss, state)`; one callback also yields the gradient."""

    def compute(*arguments: Any) -> Any:
        return network.loss_and_gradient(loss_of, *arguments)

    def forward(trained: Params, state: Params, inputs: Array, targets: Array, seed: Array) -> Any:
        shapes = _shape(()), like.state, like.trained
        loss, after, gradient = _call(compute, shapes, seed, trained | state, inputs, targets)
        return (loss, after), gradient

    def backward(gradient: Params, slopes: Any) -> Any:
        return jax.tree.map(lambda each: (slopes[0] * each).astype(each.dtype), gradient), None, None, None, None

    function: Any = jax.custom_vjp(lambda *arguments: forward(*arguments)[0])
    function.defvjp(forward, backward)
    return function


def _call(function: Callable[..., Any], shapes: PyTree, seed: Array, *arguments: PyTree) -> Any:
    """Call a function of tensors from a jax program; ranks that are computed together call it one after the other."""
    from jax.experimental.buffer_callback import buffer_callback

    def callback(context: Any, *buffers: Any) -> None:
        is_cuda = buffers[1].__dlpack_device__()[0] == _CUDA
        with torch.cuda.stream(torch.cuda.ExternalStream(context.stream)) if is_cuda else contextlib.nullcontext():
            results, seed, *tensors = jax.tree.map(torch.from_dlpack, buffers)
            try:
                with computing(int(seed)):
                    jax.tree.map(lambda result, value: result.copy_(value), results, function(*tensors))
            except Exception as error:  # jax passes on only its text
                raise PsgdsimError(f"model: {told(error)}") from None

    return buffer_callback(callback, shapes, vmap_method="sequential")(seed, *arguments)


_CUDA: Final = 2
"""DLPack's number for this kind of device."""


def _seed(key: Key) -> Any:
    """Return PyTorch's seed; the key's own bits serve, because drawing a number takes long to compile."""
    return jnp.int32(0) if key is None else (jax.random.key_data(key).sum() >> 1).astype(jnp.int32)


def _shape(shape: tuple[int, ...], dtype: Any = "float32") -> Any:
    return jax.ShapeDtypeStruct(shape, dtype)  # type: ignore[no-untyped-call]
