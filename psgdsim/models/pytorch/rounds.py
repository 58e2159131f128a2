"""A worker's whole round as one call of PyTorch code."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.lazy import np
from psgdsim.base.types import BROADCAST, Params
from psgdsim.models.base import RoundContext, RoundReport, UserRound
from psgdsim.models.host import HostCall, HostExecutor, read_only
from psgdsim.models.pytorch import worker_state
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensors, to_scalar_tensor, torch
from psgdsim.models.pytorch.worker import Batches, Worker, frozen_copy, lend_module

ROUND: Final = "round"
"""The function of the `HostCall`."""

_RAGGED_OUTPUTS: Final = (".state", ".report", ".result")


# --- where PyTorch computes ---------------------------------------------------------------------------------------


def decode_round_context(encoded: np.ndarray) -> RoundContext:
    """Decode the `RoundContext` in the input `.turn` of a call."""
    return msgspec.msgpack.decode(encoded.tobytes(), type=RoundContext)


def run_round(network: TorchNetwork, tensors: Tensors) -> dict[str, Any]:
    """Train the network's module in place, and return the outputs of the call."""
    turn = decode_round_context(to_numpy(tensors[".turn"]))
    ids = np.split(to_numpy(tensors[".ids"]), to_numpy(tensors[".ends"])[:-1])
    batches = Batches(ids, network.round_batch, turn.num_samples)
    state = worker_state.unpack_state(to_numpy(tensors[".state"]), network.device)
    is_replying = BROADCAST in tensors
    broadcast = worker_state.unpack_state(to_numpy(tensors[BROADCAST]), network.device) if is_replying else {}
    start = functools.partial(_start_module_copy, network, tensors, network.original_data)
    worker = Worker(turn, state, start, broadcast)
    assert network.round_fn is not None
    with lend_module(network.module):
        result = _to_dict(network.round_fn(batches, worker, turn), is_replying=is_replying)
        values = _to_metrics(result, is_replying=is_replying)
        # Both may refer to gradients, which are dropped afterwards.
        packed = worker_state.pack_state(worker.state)
        packed_result = worker_state.pack_state(result, "the result of train") if is_replying else np.zeros(0, np.uint8)
    runs = [(rows, len([*group])) for rows, group in itertools.groupby(batches.taken)]
    report = np.frombuffer(msgspec.msgpack.encode(RoundReport(runs, values)), np.uint8)
    return network.trained | network.current_state() | {".state": packed, ".report": report, ".result": packed_result}


def _start_module_copy(network: TorchNetwork, tensors: Tensors, initial: Tensors) -> Any:
    """Return a frozen copy of the module with the call's `tensors`; missing ones come from `initial`."""
    before = initial | {name: network.to_module(name, tensors[name]) for name in initial.keys() & tensors.keys()}
    return frozen_copy(network.module, {id(network.tensor(name)): data for name, data in before.items()})


def _to_dict(result: Any, *, is_replying: bool) -> dict[Any, Any]:
    """Return the result of a `TrainFn` by name; `is_replying` says whether it goes to the user's `aggregate`."""
    if result is None:
        return {}
    is_state_dict = not is_replying and isinstance(result, Mapping) and any("." in str(name) for name in result)
    if is_state_dict or isinstance(result, tuple | list | torch.nn.Module):
        got = "state_dict" if is_state_dict else type(result).__name__
        raise ValueError(
            f"train: expected it to return a dict of numbers, the loss, or None; got a {got}. "
            "psgdsim takes the new parameters from the module that it was given"
        )
    return dict(result) if isinstance(result, Mapping) else {"loss": result}


def _to_metrics(result: Mapping[Any, Any], *, is_replying: bool) -> dict[str, float]:
    """Return the numbers for `steps.csv`; any other entry is an error, unless it goes to the server."""
    metrics = {}
    for name, value in result.items():
        with contextlib.suppress(ValueError, TypeError) if is_replying and name != "loss" else contextlib.nullcontext():
            metrics[name] = float(to_scalar_tensor("train", name, value).detach())
    return metrics


# --- where the strategy runs --------------------------------------------------------------------------------------


def make_user_round(network: TorchNetwork, host: HostExecutor, *, is_optimizer: bool) -> UserRound:
    """Return the rounds of a network, which need no jax program."""

    def call(params: Params, state: Any, batches: Sequence[np.ndarray], turn: RoundContext, broadcast: Any) -> HostCall:
        seed = rng.derive(network.problem.seed, "round", turn.rank, turn.serial) % 2**31
        inputs = {
            ".ids": np.concatenate(batches),
            ".ends": np.cumsum([len(ids) for ids in batches]),
            ".state": state,
            ".turn": np.frombuffer(msgspec.msgpack.encode(turn), np.uint8),
            ".seed": seed,
        }
        if broadcast is not None:
            inputs[BROADCAST] = broadcast
        arrays = {name: read_only(array) for name, array in (params | inputs).items()}
        outputs = {name: np.empty_like(arrays[name]) for name in params}
        return HostCall(ROUND, arrays, outputs | dict.fromkeys(_RAGGED_OUTPUTS), turn.rank)

    def end(*arguments: Any) -> tuple[Params, Any, Any, Any]:
        made = call(*arguments)
        params = {name: read_only(array) for name, array in host.end(made).items()}
        state, report, result = map(params.pop, _RAGGED_OUTPUTS)
        return params, state, report, result if BROADCAST in made.inputs else None

    return UserRound(lambda *arguments: host.begin(call(*arguments)), end, is_optimizer)
