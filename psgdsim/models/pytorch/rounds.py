"""A worker's whole round as one call of PyTorch code."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.models.base import RoundContext, RoundReport, UserRound
from psgdsim.models.host import HostCall, HostExecutor, read_only
from psgdsim.models.pytorch import worker_state
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensors, cast_like, to_scalar_tensor, torch
from psgdsim.models.pytorch.worker import Batches, Worker, frozen_copy, lend_module

ROUND: Final = "round"
"""The function of the `HostCall`."""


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
    worker = Worker(turn, state, functools.partial(_start_module_copy, network, tensors, network.original_data))
    assert network.round_fn is not None
    with lend_module(network.module):
        values = _to_metrics(network.round_fn(batches, worker, turn))
        packed = worker_state.pack_state(worker.state)  # it may refer to gradients, which are dropped afterwards
    runs = [(rows, len([*group])) for rows, group in itertools.groupby(batches.taken)]
    report = np.frombuffer(msgspec.msgpack.encode(RoundReport(runs, values)), np.uint8)
    return network.trained | network.current_state() | {".state": packed, ".report": report}


def _start_module_copy(network: TorchNetwork, tensors: Tensors, initial: Tensors) -> Any:
    """Return a frozen copy of the module with the call's `tensors`; missing ones come from `initial`."""
    before = {id(network.tensor(name)): cast_like(tensors.get(name, data), data) for name, data in initial.items()}
    return frozen_copy(network.module, before)


def _to_metrics(result: Any) -> dict[str, float]:
    """Return the result of a `TrainFn` as named numbers."""
    if result is None:
        return {}
    is_state_dict = isinstance(result, Mapping) and any("." in str(name) for name in result)
    if is_state_dict or isinstance(result, tuple | list | torch.nn.Module):
        got = "state_dict" if is_state_dict else type(result).__name__
        raise ValueError(
            f"train: expected it to return a dict of numbers, the loss, or None; got a {got}. "
            "psgdsim takes the new parameters from the module that it was given"
        )
    named = result if isinstance(result, Mapping) else {"loss": result}
    return {name: float(to_scalar_tensor("train", name, value).detach()) for name, value in named.items()}


# --- where the strategy runs --------------------------------------------------------------------------------------


def make_user_round(network: TorchNetwork, host: HostExecutor, *, is_optimizer: bool) -> UserRound:
    """Return the rounds of a network, which need no jax program."""

    def call(params: Params, state: Any, batches: Sequence[np.ndarray], turn: RoundContext) -> HostCall:
        seed = rng.derive(network.problem.seed, "round", turn.rank, turn.serial) % 2**31
        inputs = {
            ".ids": np.concatenate(batches),
            ".ends": np.cumsum([len(ids) for ids in batches]),
            ".state": state,
            ".turn": np.frombuffer(msgspec.msgpack.encode(turn), np.uint8),
            ".seed": seed,
        }
        arrays = {name: read_only(array) for name, array in (params | inputs).items()}
        outputs = {name: np.empty_like(arrays[name]) for name in params}
        return HostCall(ROUND, arrays, outputs | {".state": None, ".report": None}, turn.rank)

    def end(*arguments: Any) -> tuple[Params, Any, Any]:
        result = host.end(call(*arguments))
        params = {name: read_only(array) for name, array in result.items()}
        state, report = params.pop(".state"), params.pop(".report")
        return params, state, report

    return UserRound(lambda *arguments: host.begin(call(*arguments)), end, is_optimizer)
