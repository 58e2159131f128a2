"""Build a PyTorch model for the data: create and check the network, and attach the model's functions."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import math
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import PsgdsimError, ScenarioError, error_location, format_list
from psgdsim.base.lazy import jax, np
from psgdsim.base.libraries.extras import install_command
from psgdsim.base.system.platforms import IS_LINUX
from psgdsim.base.system.processes import allow_loader_processes
from psgdsim.base.types import Params
from psgdsim.base.user_code.home_thread import call_in_home_thread
from psgdsim.base.xla import plugins
from psgdsim.models.base import Facts, Model, ModelContext, PreparedModelInfo, PretrainedVocabulary, Setup, StateMode
from psgdsim.models.host import HostExecutor, is_only_checking
from psgdsim.models.modules import Predict, loss_and_accuracy
from psgdsim.models.pytorch import calls, cpu_redirect, devices, losses, stacked, trial_passes
from psgdsim.models.pytorch.bridge import JaxTorchBridge, abstract_array
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.direct import make_direct_calls
from psgdsim.models.pytorch.layout import infer_layout
from psgdsim.models.pytorch.multiplications import count_multiplications
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.rounds import make_user_round
from psgdsim.models.pytorch.server import AggregateFn
from psgdsim.models.pytorch.tensors import torch
from psgdsim.models.pytorch.user_aggregation import TorchServerRule
from psgdsim.models.pytorch.user_loss import UserLossNetwork, make_user_loss
from psgdsim.models.pytorch.user_optimizer import MakeOptimizer, create_optimizers, make_optimizer_round
from psgdsim.models.tuning import format_names

NUM_TIME_CONSTANTS: Final = 10
"""The number of time constants over which a running mean is recomputed."""


class UserCode(NamedTuple):
    """The arguments of `from_torch` that any kind of network can have."""

    optimizer: MakeOptimizer | None = None
    aggregate: AggregateFn | None = None
    accepts_initial_buffers: bool = False


def unprepared(prepare: Callable[[Model, ModelContext], Model], predict: Predict, state: StateMode) -> Model:
    """Return a model whose functions `prepare` supplies once the data is known."""

    def refuse(*_: Any) -> NoReturn:
        raise ScenarioError("a PyTorch model is built for its data: register it as it is, and name it in a scenario")

    os.environ.setdefault("XLA_PYTHON_CLIENT_PREALLOCATE", "false")  # or jax takes 75 % of a GPU from PyTorch
    loss, is_correct = loss_and_accuracy(predict)
    facts, setup = Facts(is_language=predict == "token"), Setup(prepare=prepare)
    return Model(refuse, refuse, loss, is_correct, stateful_apply=refuse, state=state, facts=facts, setup=setup)


def prepare_model(
    model: Model,
    problem: ModelContext,
    create: Callable[[ModelContext], TorchNetwork],
    fit: Callable[[Model, TorchNetwork], Model] = lambda model, _: model,
    code: UserCode | None = None,
) -> Model:
    """Create a model's network and return the completed model; `fit` may choose another loss.

    The user's `optimizer` makes the local steps if the strategy allows that, and is otherwise left to be translated.

    Raises:
        ValueError: PyTorch is missing, or the module fails or does not fit the data or the model's `tuning`.
    """
    if importlib.util.find_spec("torch") is None:
        raise ValueError(f"needs PyTorch: {install_command('torch')}")
    allow_loader_processes()
    devices.keep_autocast_dtypes()
    build = functools.partial(_build_model, model, problem, create, fit, code or UserCode())
    return cpu_redirect.build_on_cpu_if_possible(build) if is_only_checking() else build()


def _build_model(
    model: Model,
    problem: ModelContext,
    create: Callable[[ModelContext], TorchNetwork],
    fit: Callable[[Model, TorchNetwork], Model],
    code: UserCode,
) -> Model:
    try:
        with torch_scope(rng.derive(problem.seed, "init", 0) % 2**32, devices.usable_accelerator()):
            network = create(problem)
            network.tune(model.setup.tuning)
            _check_parameters(network)
            if isinstance(network, UserLossNetwork):
                network.try_training()
            else:
                model = fit(model, network)
                _check_outputs(model, network)
            if code.optimizer is not None:
                network.warnings += create_optimizers(code.optimizer, network.module, 1.0).mode_warnings()
        network.refusals += _find_refusals(model, network, code)
        host = _make_executor(network)
    except PsgdsimError:
        raise
    except Exception as error:  # user code can raise anything
        where = error_location(error)
        is_ours = isinstance(error, ValueError) and str(Path(__file__).parents[1]) in where
        raise ValueError(
            str(error) if is_ours else f"{type(error).__name__}: {error}".splitlines()[0] + where
        ) from error
    return _with_user_training(_bind_network(model, network, host), network, host, code)


def _with_user_training(model: Model, network: TorchNetwork, host: HostExecutor, code: UserCode) -> Model:
    """Return the model with the user's training code attached."""
    optimizer = code.optimizer

    def make_optimizer(learning_rate: float) -> tuple[Any, Any, dict[int, str]]:
        assert optimizer is not None
        names = {id(param): name for name, param in network.trained.items()}
        return *create_optimizers(optimizer, network.module, learning_rate).single_pair(), names

    info = model.setup.prepared
    assert info is not None
    if optimizer is not None and network.problem.no_round_reason is None:
        network.round_fn = make_optimizer_round(optimizer, network)
    if network.round_fn is not None:
        info = replace(info, own_round=make_user_round(network, host, is_optimizer=optimizer is not None))
    elif optimizer is not None:
        info = replace(info, optimizer=make_optimizer)
    if code.aggregate is not None:
        info = replace(info, server_rule=TorchServerRule(code.aggregate, network))
    return replace(model, setup=replace(model.setup, prepared=info))


def _check_parameters(network: TorchNetwork) -> None:
    if not network.trained:
        raise ValueError("it has no parameters to train")
    for name, parameter in network.trained.items():
        if parameter.dtype not in (torch.float32, torch.bfloat16, torch.float16):
            raise ValueError(f"its parameter {name!r} has {parameter.dtype}: expected float32, bfloat16 or float16")


def _check_outputs(model: Model, network: TorchNetwork) -> None:
    problem, got = network.problem, network.output_shape
    if model.facts.is_language != (problem.targets.ndim > 1 and problem.targets.dtype.kind in "iu"):
        raise ValueError(
            "expected predict='token' for data with one target per token, and for no other; for several numbers to "
            "predict, give from_torch predict='number', or a loss="
        )
    width = 1 if model.loss is losses.binary_loss else problem.num_outputs
    expected = (*(problem.targets.shape[1:] if model.facts.is_language else ()), width)
    is_padded = model.facts.is_language and got[:-1] == expected[:-1] and got[-1] > width  # as vocabularies often are
    if got != expected and not is_padded:
        raise ValueError(
            f"expected outputs of shape {expected} for a sample of this data{_describe_targets(problem)}; got {got}. "
            "Change the module's last layer, or give from_torch a loss="
        )
    jax.eval_shape(model.loss, abstract_array((len(problem.targets), *got)), problem.targets)  # refuses other targets
    network.loss_fn = losses.TORCH_MEAN_LOSSES.get(model.loss)


def _describe_targets(problem: ModelContext) -> str:
    names = list(problem.class_names)
    if problem.targets.dtype.kind == "f":
        return ", whose targets are numbers (classes need integer labels)"
    if not names:
        return f", whose labels count from 0 to {problem.num_outputs - 1}" if problem.targets.ndim == 1 else ""
    are_indices = names == list(map(str, range(len(names))))  # of which some may not occur
    return f", whose largest label is {names[-1]}" if are_indices else f" with the classes {format_list(names)}"


def _make_executor(network: TorchNetwork) -> HostExecutor:
    is_on_cpu = network.device.type == "cpu"
    is_repeatable = not is_on_cpu or _stands_in_for_accelerator(network) or _is_repeatable(network)
    if not is_repeatable and network.must_repeat:
        raise ValueError(network.not_repeatable_message)
    if not is_repeatable:
        network.warnings.append(network.not_repeatable_message)
    # Where there is an accelerator, autograd starts threads, and refuses to work in a fork.
    can_fork = is_repeatable and IS_LINUX and is_on_cpu and devices.usable_accelerator() is None
    execute = functools.partial(calls.execute_calls, network)
    device = devices.device_name(network.device)
    can_stack = functools.cache(lambda: is_repeatable and call_in_home_thread(lambda: stacked.can_stack(network)))
    return HostExecutor(execute, device, devices.num_threads(), can_fork, calls.evaluation_rows(network), can_stack)


def _stands_in_for_accelerator(network: TorchNetwork) -> bool:
    """Whether the network is on the CPU only because this process does no training."""
    requested = network.requested_device
    return is_only_checking() and requested is not None and not str(requested).startswith("cpu")


def _is_repeatable(network: TorchNetwork) -> bool:
    """Whether the module, the loss and the data keep no state between calls that affects a result."""
    problem = network.problem

    network.set_mode(is_training=False)  # a loss may depend on whether the mode has just been set

    def results() -> list[Any]:
        with torch_scope(0), torch.no_grad(), network.use_tensors({}):
            drawn = problem.reader.read(np.zeros(2, int)) if problem.reader and not problem.has_batches else ()
            return [network.probe(is_training=True).detach().float().numpy(), *drawn]

    return all(np.array_equal(*pair, equal_nan=True) for pair in zip(results(), results(), strict=True))


def _bind_network(model: Model, network: TorchNetwork, host: HostExecutor) -> Model:
    bridge = JaxTorchBridge(network, host)
    initial = bridge.trained | (bridge.state if model.has_shared_state else {})
    info = _prepared_info(network, host)
    if isinstance(network, UserLossNetwork):
        run = _refuse_outputs
        info = replace(info, mean_loss=bridge.mean_loss, own_loss=make_user_loss(network, host))
        model = replace(model, is_correct=None)
    else:
        run = bridge.forward
        info = replace(info, mean_loss=network.loss_fn and bridge.mean_loss, token_scores=bridge.token_scores)
    if info.mean_loss is not None and _reads_samples(model, network) and not _shares_gpu_with_jax(network):
        info = replace(info, direct=make_direct_calls(host))
    layout = model.facts.layout if model.facts.layout.outputs else infer_layout(network.module, network.trained)
    state_batches = _state_batches(network.module, model.facts.state_batches)
    warnings = (*model.setup.warnings, *network.warnings)
    return replace(
        model,
        init=lambda *_: dict(initial),
        apply=lambda params, inputs: run(params, inputs, None)[0],
        noisy_apply=lambda params, inputs, key: run(params, inputs, key)[0],
        stateful_apply=run if network.state else None,
        facts=replace(model.facts, state_batches=state_batches, layout=layout),
        setup=replace(model.setup, prepare=None, prepared=info, warnings=warnings, refusals=tuple(network.refusals)),
    )


def _reads_samples(model: Model, network: TorchNetwork) -> bool:
    """Return whether PyTorch can load a training batch by sample ids; this process reads streamed files."""
    problem = network.problem
    are_arrays = all(
        isinstance(rows, np.ndarray) or not getattr(rows, "is_streamed", True) for rows in problem.train_rows
    )
    return model.setup.augment is None and (are_arrays or problem.reader is not None)


def _shares_gpu_with_jax(network: TorchNetwork) -> bool:
    """Return whether jax's callbacks keep the arrays on the GPU; a plain call would copy via the host."""
    return bool(network.device.type == "cuda" and plugins.default_platform() == "gpu")


def _refuse_outputs(params: Params, inputs: Any, key: Any) -> tuple[Any, Any]:  # noqa: ARG001
    raise ScenarioError("a model with loss= or collate_fn has no outputs that psgdsim sees; return metrics from loss=")


def _find_refusals(model: Model, network: TorchNetwork, code: UserCode) -> Iterator[str]:
    if torch.is_autocast_enabled(network.device.type):
        yield "torch.autocast around a run does not reach its steps; use it in the function for loss="
    if trial_passes.embeds_scaled_columns(network):
        yield (
            "an embedding looks up the table's numbers, but these are standardised: write `data.standardize: false`, "
            "or `data.scales: {COLUMN: [0, 1]}` for each column of codes"
        )
    buffers = network.learnt_buffers()
    if model.has_shared_state or not buffers:
        return
    start = f"training changes the buffers {format_names(buffers, 3)}"
    if not code.accepts_initial_buffers:
        yield (
            f"{start}, which this strategy or codec does not keep: use one that averages them, such as all_reduce, "
            "local_sgd or fedavg without a codec; or give from_torch state='recomputed' if training does not read them"
        )
    elif trial_passes.reads_own_buffers(network):
        yield f"{start} and reads them, but state='recomputed' resets them in each step: expected state='shared'"


def _prepared_info(network: TorchNetwork, host: HostExecutor) -> PreparedModelInfo:
    def writer(write: Callable[[Path], None]) -> Callable[[Params, Path], None]:
        def save(params: Params, path: Path) -> None:
            with torch_scope(0):
                network.assign(params)
                write(path)

        return save

    def module(params: Params) -> Any:
        with torch_scope(0):
            network.assign(params)
            network.merge_adapters()
            return network.module.eval()

    device_context = cpu_redirect.redirect_to_cpu if is_only_checking() else contextlib.nullcontext

    def work(parameters: Mapping[str, Any] = network.trained) -> dict[str, int]:
        with device_context(), torch_scope(0, network.device), network.use_tensors({}):
            return count_multiplications(network.module, parameters, lambda: network.probe(is_training=False))

    def optional_parameters() -> list[str]:
        with device_context():
            return trial_passes.optional_parameters(network)

    def takes_integers() -> bool:
        with device_context():
            return trial_passes.takes_integers(network)

    trained, total = (sum(param.numel() for param in group.values()) for group in (network.trained, network.parameters))
    notes = (*network.notes, _device_line(network, host))
    writers = {name: writer(write) for name, write in network.writers().items()}
    info = PreparedModelInfo(
        trained, total - trained, notes, writers, is_opaque=True, module=module, host=host, work=work
    )
    return replace(
        info,
        frozen=network.frozen_arrays,
        multiplications=lambda: sum(work(network.parameters).values()) / len(network.problem.inputs),
        classes=network.classes,
        gets_channels_first=network.problem.has_images,
        gives_probabilities=False in network.probability_modes,
        reads_state=bool(network.learnt_buffers()),
        origins={name: to_numpy(origin) for name, origin in network.origins.items()},
        formats_with_units=network.formats_with_units,
        optional_parameters=optional_parameters,
        takes_integers=takes_integers,
        vocabulary=_pretrained_vocabulary(network.module),
    )


def _pretrained_vocabulary(module: Any) -> PretrainedVocabulary | None:
    """Return the vocabulary of the first part of a module that `from_pretrained` has loaded."""
    for part in module.modules():
        config: Any = getattr(part, "config", None)
        is_loaded = hasattr(config, "get_text_config") and config.name_or_path
        if is_loaded and (size := getattr(config.get_text_config(), "vocab_size", 0)):
            return PretrainedVocabulary(config.name_or_path, size)
    return None


def _device_line(network: TorchNetwork, host: HostExecutor) -> str:
    """Return where the model is trained, as far as this process knows."""
    if _stands_in_for_accelerator(network):
        return f"PyTorch is to compute on {network.requested_device}; this process only checks the model, on the CPU"
    if is_only_checking() and network.requested_device is None:
        return "PyTorch computes on the best device that a rank has"
    return f"PyTorch computes on {host.device}"


def _state_batches(module: Any, default: int) -> int:
    """Return the number of batches after which the initial running means have decayed."""
    rates = [
        layer.momentum for layer in module.modules() if hasattr(layer, "running_mean") and hasattr(layer, "momentum")
    ]
    return math.ceil(NUM_TIME_CONSTANTS / min(rates)) if rates and all(rates) else default
