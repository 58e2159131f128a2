"""A worker's whole round as one call of PyTorch code: the objects that `train=` gets, and both sides of the call."""

from __future__ import annotations

import contextlib
import copy
import functools
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NoReturn

import msgspec

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.models.base import OwnRound, Report, Turn
from psgdsim.models.host import Call, Host, read_only
from psgdsim.models.pytorch import worker_state
from psgdsim.models.pytorch.tensors import Tensor, Tensors, like, number_of, to_numpy, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.network import Network

ROUND: Final = "round"
"""The function of the `Call`."""

_ONLY_A_LENGTH: Final = "batches.dataset has only a length: iterate over batches, or index your own list by worker.rank"


class Samples:
    """Stands for a `Dataset` of which only the length is known."""

    def __init__(self, num: int) -> None:
        self._num = num

    def __len__(self) -> int:
        return self._num

    def __getitem__(self, index: Any) -> NoReturn:
        raise TypeError(_ONLY_A_LENGTH)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(_ONLY_A_LENGTH)


class Batches:
    """The batches of a round or of a split. Like a `DataLoader`, it has a length, and may be iterated several times.

    Each pass has the same samples in the same order, and draws their random transforms anew.

    Attributes:
        dataset: has the length of the worker's data or of the split, for code that asks for `len(loader.dataset)`.
            For a stream without a length, it counts the samples of these batches.
        batch_size: the size of the first batch.
        taken: the size of each batch that has been taken so far.
    """

    def __init__(self, ids: Sequence[np.ndarray], read: Callable[[np.ndarray], Any], num_samples: int = 0) -> None:
        self._ids, self._read = ids, read
        self.dataset = Samples(num_samples or len(np.unique(np.concatenate(ids))))
        self.batch_size = len(ids[0])
        self.taken: list[int] = []

    def __len__(self) -> int:
        return len(self._ids)

    def __iter__(self) -> Iterator[Any]:
        for ids in self._ids:
            self.taken.append(len(ids))
            yield self._read(ids)


class Worker:
    """The worker that a `train` function runs on.

    Attributes:
        rank: its rank, from 0.
        world_size: the number of workers, with those that are lost.
        round: the round, from 1. With an asynchronous server, it is the server's step.
        learning_rate: the scenario's, with the factor of its schedule at the start of the round.
        num_samples: the size of its data; None for a stream without a length.
        total_samples: the size of all workers' data, or None.
        state: a dict that is kept between this worker's rounds, and saved with the run. It takes tensors, numpy
            arrays, numbers and texts, also in dicts, lists and tuples; for a module or an optimizer, keep its
            `state_dict()`.
    """

    __slots__ = ("_received", "learning_rate", "num_samples", "rank", "round", "state", "total_samples", "world_size")

    def __init__(self, turn: Turn, state: dict[Any, Any], received: Callable[[], Any]) -> None:
        self.rank, self.world_size, self.round = turn.rank, turn.world_size, turn.round
        self.learning_rate = turn.learning_rate
        self.num_samples, self.total_samples = turn.num_samples or None, turn.total_samples or None
        self.state = state
        self._received = functools.cache(received)

    def __setattr__(self, name: str, value: Any) -> None:
        if name not in self.__slots__:
            raise AttributeError(f"worker.{name} cannot be set: keep it in worker.state[{name!r}]")
        object.__setattr__(self, name, value)

    @property
    def start(self) -> Any:
        """The model that the round began with: a copy of the module, frozen and in eval mode."""
        return self._received()


Train = Callable[[Any, Batches, Worker], Any]
"""`(module, batches, worker)` -> a dict of numbers, the loss, or None."""

Round = Callable[[Batches, Worker, Turn], Any]
"""A `Train` for the module of a network."""


# --- where PyTorch computes ---------------------------------------------------------------------------------------


def turn_of(encoded: np.ndarray) -> Turn:
    """Return the turn in the input `.turn` of a call."""
    return msgspec.msgpack.decode(encoded.tobytes(), type=Turn)


def make_round(network: Network, given: Tensors) -> dict[str, Any]:
    """Train the network's module in place, and return the outputs of the call."""
    turn = turn_of(to_numpy(given[".turn"]))
    ids = np.split(to_numpy(given[".ids"]), to_numpy(given[".ends"])[:-1])
    batches = Batches(ids, network.batch_of, turn.num_samples)
    state = worker_state.unpacked(to_numpy(given[".state"]), network.device)
    worker = Worker(turn, state, functools.partial(_received, network, given, network.held_back))
    assert network.round is not None
    with lent(network):
        values = _values(network.round(batches, worker, turn))
        packed = worker_state.packed(worker.state)  # it may refer to gradients, which are dropped afterwards
    runs = [(rows, len([*alike])) for rows, alike in itertools.groupby(batches.taken)]
    report = np.frombuffer(msgspec.msgpack.encode(Report(runs, values)), np.uint8)
    return network.trained | network.current_state() | {".state": packed, ".report": report}


def _received(network: Network, given: Tensors, initial: Tensors) -> Any:
    """Return a frozen copy of the module as a call has given it, and otherwise with the `initial` tensors."""
    before = {id(network.tensor(name)): like(given.get(name, data), data) for name, data in initial.items()}
    return frozen_copy(network.module, before)


def frozen_copy(module: Any, contents: Mapping[int, Tensor]) -> Any:
    """Return a frozen copy of a module in eval mode, with other contents for some tensors, by their `id`."""
    copies = {key: data.clone() for key, data in contents.items()}
    for each in module.parameters():
        copies[id(each)] = torch.nn.Parameter(copies.get(id(each), each.data), requires_grad=False)
    results = (each for layer in module.modules() for each in vars(layer).values() if torch.is_tensor(each))
    copies |= {id(each): each.detach() for each in results if not each.is_leaf}
    return copy.deepcopy(module, copies).eval()


@contextlib.contextmanager
def lent(network: Network, *, is_training: bool = True) -> Iterator[None]:
    """Lend the module to a user's function; its flags and gradients must not reach the next worker.

    Raises:
        ValueError: the function has replaced a parameter.
    """
    parameters = dict(network.module.named_parameters())
    flags = [each.requires_grad for each in parameters.values()]
    network.module.train(is_training)
    try:
        with torch.enable_grad():
            yield
    finally:
        network.module.train(is_training)
        for parameter, flag in zip(parameters.values(), flags, strict=True):
            parameter.requires_grad, parameter.grad = flag, None
    for name, parameter in network.module.named_parameters():
        if parameters.get(name) is not parameter:
            raise ValueError(
                f"the function has put a new parameter {name!r} into the module, which all workers share: change the "
                "values with load_state_dict or copy_, and keep a worker's own tensors in worker.state"
            )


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
