"""Wrap the user's PyTorch module as a model."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from types import FunctionType
from typing import Any, cast

from psgdsim.base.errors import OneOutputError
from psgdsim.base.user_code.functions import closure_values
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.base.user_code.signatures import accepts_num_args, num_required_args
from psgdsim.models import layers
from psgdsim.models.base import Model, ModelContext, StateMode
from psgdsim.models.modules import Predict
from psgdsim.models.pytorch import losses
from psgdsim.models.pytorch.building import UserCode, prepare_model, unprepared
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.probabilities import are_probabilities
from psgdsim.models.pytorch.server import AggregateFn
from psgdsim.models.pytorch.tensors import to_tensor, torch
from psgdsim.models.pytorch.token_counts import CountFn, make_term_counter
from psgdsim.models.pytorch.user_loss import EvaluateFn, LossFn, UserLossNetwork
from psgdsim.models.pytorch.user_optimizer import MakeOptimizer
from psgdsim.models.pytorch.user_training import UserTrainingNetwork
from psgdsim.models.pytorch.worker import TrainFn, copy_module


@remembers_call
def from_torch(
    make: Callable[..., Any],
    predict: Predict | None = None,
    state: StateMode | Sequence[str] = "auto",
    *,
    loss: LossFn | None = None,
    train: TrainFn | None = None,
    aggregate: AggregateFn | None = None,
    evaluate: EvaluateFn | None = None,
    optimizer: MakeOptimizer | None = None,
    goals: Mapping[str, str] | None = None,
    count: CountFn | None = None,
    device: Any = None,
) -> Model:
    """Wrap a `torch.nn.Module` as a model; PyTorch computes the loss and gradient, or a worker's whole round.

    Parameters with `requires_grad=False` are frozen. Buffers and frozen parameters that change in training are the
    model state. Initial weights and dropout follow the scenario's seed. Tied parameters are sent once. An
    initialisation from data, as in ActNorm, happens in one call before the training.

    Args:
        make: creates the module: `() -> module`, `(num_outputs) -> module`, or `(input_shape, num_outputs) -> module`,
            where `input_shape` is the shape of one sample as passed to the module. `lambda: net` leaves `net`
            unchanged.
        predict: as in `from_flax`; selects the loss if there is no `loss`. The module then receives a batch, images
            as `(samples, channels, height, width)` and integers as int64, and returns a tensor or an object with
            `logits`. A classifier may end in a softmax or in sigmoids; those of several classes are divided by their
            sum. With a `loss`, `token` adds the perplexity to the summary.
        state: as in `Model`. A list of names, such as `["teacher.*"]`, is `shared`, and adds buffers and frozen
            parameters that change too rarely for psgdsim to detect.
        loss: `(module, batch) -> loss`, any PyTorch code. The batch is as from a `DataLoader`, on the module's
            device. The function may return a dict with `loss` and further numbers; an evaluation reports the mean of
            each over the batches, as `train_NAME` and `test_NAME`. It runs in eval mode, on up to 16,384 samples of
            each split, or `evaluate.max_rows`. A loss that is a sum trains as in your own loop, but is reported as a
            sum too.
        train: `(module, batches, worker)`, a worker's whole round in any PyTorch code, for strategies with local steps.
            The function trains the module in place, and may return a dict of numbers for `steps.csv`. Time is charged
            for each batch consumed. See `Batches` and `Worker`. With a `period`, the numbers are in the row of the
            round's last step but one.
        aggregate: `(module, replies, server)`, a server's step in any PyTorch code, in place of the mean of `fedavg` or
            `fedbuff`. The function changes the module in place, and may return a dict of numbers for `steps.csv`.
            `train` may then also return tensors, which go to the server. See `Reply` and `Server`. The replies are in
            rank order in `fedavg`; in `fedbuff` they are in the order of arrival, and a client may appear twice. A
            `server_optimizer` takes the module's change for the mean update.
        evaluate: `(module, batches) -> dict`, the scores of a whole split, in place of the means of `loss`. With a
            third argument, an `EvaluatedWorker`, it scores each federated client on that client's test samples. There
            are then no `train_` scores.
        optimizer: `(module) -> optimizer`, or a tuple of optimizers and schedulers, in place of the scenario's
            `optimizer`. A second argument without a default gets the scenario's learning rate. The scenario's
            `clip_norm` applies.
        goals: `min` or `max` by metric name, if the guess from a name is wrong.
        count: `(batch) -> number` of the terms that `loss` is a mean over, such as tokens, if that number varies
            between samples. All terms then have the same weight, for any number of workers and micro-batches. A mean
            over the targets other than -100 is found without it.
        device: PyTorch's device, such as `cpu` or `cuda:1`; None for the best available device, except `mps`.
    """
    if hasattr(make, "state_dict") and not isinstance(make, type):
        raise ValueError("from_torch: expected a function that creates a module, such as lambda: Net(); got a module")
    _check_loss(loss, goals or {}, evaluate)
    _check_functions(train, aggregate, evaluate, optimizer, count)
    if count is not None and (loss is None or train is not None):
        raise ValueError("from_torch: count: expected loss=, whose terms it counts, and no train=")
    changing = () if isinstance(state, str) else tuple(state)
    has_own_loss = any(function is not None for function in (loss, train, evaluate))
    objective = "class" if predict is None else predict

    def with_batches(module: Any, problem: ModelContext) -> TorchNetwork:
        arguments = module, problem, device, loss or losses.make_pair_loss(objective), goals or {}
        if train is None:
            network = UserLossNetwork(*arguments, evaluate=evaluate, changing=changing)
            network.term_counter = make_term_counter(network, count, has_own_loss=loss is not None)
            return network
        return UserTrainingNetwork(
            *arguments, evaluate=evaluate, changing=changing, train=train, has_loss=loss is not None
        )

    def create(problem: ModelContext) -> TorchNetwork:
        if train is not None and problem.no_round_reason is not None:
            raise ValueError(f"train= makes a worker's whole round, but {problem.no_round_reason}")
        if not (has_own_loss or problem.has_batches):
            return _network_with_image_axes(make, problem, device, changing)
        module, warnings = _create_module(make, problem)
        network = with_batches(module, problem)
        network.warnings += warnings
        return network

    def prepare(model: Model, problem: ModelContext) -> Model:
        code = UserCode(optimizer, aggregate, accepts_initial_buffers=state == "recomputed")
        return prepare_model(model, problem, create, _choose_loss, code)

    model = unprepared(prepare, objective, cast(StateMode, state) if isinstance(state, str) else "shared")
    used_keys = _used_optimizer_keys(train, optimizer)
    facts = replace(
        model.facts, has_own_loss=has_own_loss, of_optimizer=used_keys, count_terms=count, takes_arrays=True
    )
    setup = replace(model.setup, has_fixed_outputs=callable(make) and num_required_args(make) == 0)
    if predict is None and not has_own_loss:
        keys = {"aggregate": aggregate, "optimizer": optimizer, "device": device}
        setup = replace(setup, as_regressor=partial(from_torch, make, "number", state, **keys))
    return replace(model, facts=facts, setup=setup, is_correct=None if has_own_loss else model.is_correct)


def _used_optimizer_keys(train: TrainFn | None, optimizer: MakeOptimizer | None) -> tuple[str, ...] | None:
    """Return the keys of the scenario's `optimizer` that the user's code uses; None without such code."""
    if train is not None:
        return "learning_rate", "schedule"
    if optimizer is not None:
        return ("learning_rate", "clip_norm") if num_required_args(optimizer) == 2 else ("clip_norm",)
    return None


def _check_functions(train: Any, aggregate: Any, evaluate: Any, optimizer: Any, count: Any) -> None:
    example = "lambda net: torch.optim.Adam(net.parameters())"
    expected = {
        "train": (train, (3,), "(net, batches, worker)"),
        "aggregate": (aggregate, (3,), "(net, replies, server)"),
        "evaluate": (evaluate, (2, 3), "(net, batches), or of (net, batches, worker)"),
        "count": (count, (1,), "the batch"),
        "optimizer": (optimizer, (1, 2), f"the module, such as {example}"),
    }
    for key, (function, counts, arguments) in expected.items():
        if function is not None and (
            isinstance(function, type) or not any(accepts_num_args(function, num) for num in counts)
        ):
            got = getattr(function, "__name__", None) or f"a {type(function).__name__}"
            raise ValueError(f"from_torch: {key}: expected a function of {arguments}; got {got}")
    if train is not None and optimizer is not None:
        raise ValueError("from_torch: expected either train or optimizer; got both. Create the optimizer in train")


def _check_loss(loss: Any, goals: Mapping[str, str], evaluate: Any) -> None:
    is_criterion = (
        type(loss).__module__.startswith("torch.nn") or getattr(loss, "__module__", "") == "torch.nn.functional"
    )
    if loss is not None and (is_criterion or not callable(loss)):
        raise ValueError(
            "from_torch: loss: expected a function of the module and a batch, such as lambda net, batch: "
            f"criterion(net(batch[0]), batch[1]); got {getattr(loss, '__name__', None) or repr(loss)}"
        )
    if goals and loss is None and evaluate is None:
        raise ValueError("from_torch: goals: expected loss=, which returns these values, or evaluate=")
    for name, goal in goals.items():
        if goal not in ("min", "max"):
            raise ValueError(f"from_torch: goals: {name}: expected 'min' or 'max'; got {goal!r}")


def _network_with_image_axes(
    make: Callable[..., Any], problem: ModelContext, device: Any, changing: Sequence[str]
) -> TorchNetwork:
    """Return the network of a module; numpy images keep their axes unless the module needs channels moved."""

    def network_of(problem: ModelContext) -> TorchNetwork:
        module, warnings = _create_module(make, problem)
        network = TorchNetwork(module, problem, device, changing)
        network.warnings += warnings
        return network

    if problem.reader is None or not problem.reader.keeps_axes:
        return network_of(problem)
    first, _, last = problem.inputs.shape[1:]
    if num_required_args(make) == 2 and last <= 4 < first:  # such a module would adapt to the wrong axes
        network = network_of(problem)
    else:
        before = torch.get_rng_state()
        try:
            return network_of(problem._replace(has_images=False))
        except (RuntimeError, ValueError) as error:
            torch.set_rng_state(before)
            try:
                network = network_of(problem)
            except (RuntimeError, ValueError):
                raise error from None
    network.notes.append("guessed that the samples have their channels last; the module gets them first")
    return network


def _create_module(make: Callable[..., Any], problem: ModelContext) -> tuple[Any, list[str]]:
    """Return a new or copied module; if copying is impossible, the original with a warning."""
    shape, num = problem.inputs.shape[1:], num_required_args(make)
    shape = (*(shape[2:] or (1,)), *shape[:2]) if problem.has_images else shape
    if num > 2 or (problem.has_batches and num > bool(problem.num_outputs)):
        raise ValueError(
            f"from_torch: its function needs {num} argument(s) that this data does not give; use lambda: Net(10)"
        )
    created: set[int] = set()
    with torch.nn.modules.module.register_module_parameter_registration_hook(lambda *args: created.add(id(args[2]))):
        module = make(*(shape, problem.num_outputs)[2 - num :])
    if not isinstance(module, torch.nn.Module):
        raise ValueError(f"from_torch: expected a torch.nn.Module from its function; got a {type(module).__name__}")
    if all(id(param) in created for param in module.parameters()):
        return module, []
    with contextlib.suppress(Exception):  # whatever cannot be copied
        if not _has_closures(module):
            return _copy_sharing_weights(module), []
    return module, ["the module cannot be copied, so `trainable`, `lora` and exports change it; create a new module"]


def _has_closures(module: Any) -> bool:
    """Whether a module has a closure over a layer; in a copy, the closure would call the original layer."""
    functions = (each for layer in module.modules() for each in vars(layer).values() if isinstance(each, FunctionType))
    return any(
        isinstance(value, torch.nn.Module) for function in functions for value in closure_values(function).values()
    )


def _copy_sharing_weights(module: Any) -> Any:
    """Return a copy whose parameters share their memory with the original; a network never writes to it."""
    kind = torch.nn.Parameter
    memo = {id(param): kind(param.data, param.requires_grad) for param in module.parameters() if type(param) is kind}
    return copy_module(module, memo)


def _choose_loss(model: Model, network: TorchNetwork) -> Model:
    """Return the model with the loss that fits the module's outputs; warn if samples affect each other."""
    problem = network.problem
    if model.facts.is_language and _mixes_samples(network):
        network.warnings.append(
            "the outputs for a sample depend on the other samples of its batch. The first axis is that of the samples: "
            "set batch_first=True, or transpose the batch in a function for loss="
        )
    if model.loss is not layers.cross_entropy:
        return model
    network.probability_modes = _probability_modes(network)
    if network.probability_modes and network.output_shape != (1,):
        network.notes.append("it ends in a softmax or in sigmoids, so its outputs are taken for probabilities")
    if network.output_shape == (1,) and problem.targets[0].size == 1 and problem.is_binary():
        output = "a probability" if network.probability_modes else "a logit"
        network.notes.append(f"its one output is taken for {output}, with the binary cross-entropy as the loss")
        return replace(model, loss=losses.binary_loss, is_correct=losses.has_right_sign)
    if problem.targets.dtype.kind == "f":
        raise ValueError(
            "expected one class for each sample; got floats. Make the labels integers from 0, or give from_torch a "
            "loss=, or predict='number' for a regression"
        )
    if network.output_shape == (1,) and model.setup.as_regressor is not None and not network.probability_modes:
        raise OneOutputError(problem.num_outputs)
    return model


def _probability_modes(network: TorchNetwork) -> tuple[bool, ...]:
    """Return the values of `is_training` with which a classifier returns probabilities; some do only in evaluation."""
    if not network.has_unit_outputs:
        return ()
    with torch_scope(0, network.device), network.use_tensors({}), torch.enable_grad():
        return tuple(mode for mode in (False, True) if are_probabilities(network.probe(is_training=mode)))


def _mixes_samples(network: TorchNetwork) -> bool:
    def outputs(ids: list[int]) -> Any:
        with torch_scope(0, network.device), torch.no_grad():
            return network.outputs(to_tensor(network.problem.inputs[ids]), is_training=False)[1]

    return not torch.allclose(outputs([0, 1]), outputs([1, 1]), rtol=1e-3, atol=1e-5, equal_nan=True)
