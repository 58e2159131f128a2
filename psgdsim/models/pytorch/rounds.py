"""A worker's whole round as one call of PyTorch code."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.base.tensors import to_numpy
from psgdsim.base.types import Params
from psgdsim.models.base import OwnRound, Report, Turn
from psgdsim.models.host import Call, Host, read_only
from psgdsim.models.pytorch import worker_state
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import Tensors, like, number_of, torch
from psgdsim.models.pytorch.worker import Batches, Worker, frozen_copy, lent

ROUND: Final = "round"
"""The function of the `Call`."""


# --- where PyTorch computes ---------------------------------------------------------------------------------------


def turn_of(encoded: np.ndarray) -> Turn:
    """Decode the `RoundContext` in the input `.turn` of a call."""
    return msgspec.msgpack.decode(encoded.tobytes(), type=Turn)


def make_round(network: Network, given: Tensors) -> dict[str, Any]:
    """Train the network's module in place, and return the outputs of the call."""
    turn = turn_of(to_numpy(given[".turn"]))
    ids = np.split(to_numpy(given[".ids"]), to_numpy(given[".ends"])[:-1])
    batches = Batches(ids, network.batch_of, turn.num_samples)
    state = worker_state.unpacked(to_numpy(given[".state"]), network.device)
    worker = Worker(turn, state, functools.partial(_received, network, given, network.held_back))
    assert network.round is not None
    with lent(network.module):
        values = _values(network.round(batches, worker, turn))
        packed = worker_state.packed(worker.state)  # it may refer to gradients, which are dropped afterwards
    runs = [(rows, len([*alike])) for rows, alike in itertools.groupby(batches.taken)]
    report = np.frombuffer(msgspec.msgpack.encode(Report(runs, values)), np.uint8)
    return network.trained | network.current_state() | {".state": packed, ".report": report}


def _received(network: Network, given: Tensors, initial: Tensors) -> Any:
    """Return a frozen copy of the module with the call's `tensors`; missing ones come from `initial`."""
    before = {id(network.tensor(name)): like(given.get(name, data), data) for name, data in initial.items()}
    return frozen_copy(network.module, before)


def _values(found: Any) -> dict[str, float]:
    """Return the result of a `Train` as named numbers."""
    if found is None:
        return {}
    is_state_dict = isinstance(found, Mapping) and any("." in str(name) for name in found)
    if is_state_dict or isinstance(found, tuple | list | torch.nn.Module):
        got = "state_dict" if is_state_dict else type(found).__name__
        raise ValueError(
            f"train: expected it to return a dict of numbers, the loss, or None; got a {got}. "
            "psgdsim takes the new parameters from the module that it was given"
        )
    named = found if isinstance(found, Mapping) else {"loss": found}
    return {name: float(number_of("train", name, value).detach()) for name, value in named.items()}


# --- where the strategy runs --------------------------------------------------------------------------------------


def own_round_of(network: Network, host: Host, *, is_optimizer: bool) -> OwnRound:
    """Return the rounds of a network, which need no jax program."""

    def call(params: Params, state: Any, batches: Sequence[np.ndarray], turn: Turn) -> Call:
        seed = rng.derive(network.problem.seed, "round", turn.rank, turn.serial) % 2**31
        inputs = {
            ".ids": np.concatenate(batches),
            ".ends": np.cumsum([len(ids) for ids in batches]),
            ".state": state,
            ".turn": np.frombuffer(msgspec.msgpack.encode(turn), np.uint8),
            ".seed": seed,
        }
        arrays = {name: read_only(each) for name, each in (params | inputs).items()}
        outputs = {name: np.empty_like(arrays[name]) for name in params}
        return Call(ROUND, arrays, outputs | {".state": None, ".report": None}, turn.rank)

    def end(*arguments: Any) -> tuple[Params, Any, Any]:
        found = host.end(call(*arguments))
        params = {name: read_only(array) for name, array in found.items()}
        state, report = params.pop(".state"), params.pop(".report")
        return params, state, report

    return OwnRound(lambda *arguments: host.begin(call(*arguments)), end, is_optimizer)
