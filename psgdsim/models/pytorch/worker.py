"""The arguments of a user's `train` function: the module, the batches and the worker."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from psgdsim.base.lazy import np
from psgdsim.models.base import RoundContext
from psgdsim.models.pytorch.tensors import Tensor, torch

_LENGTH_ONLY_MESSAGE: Final = (
    "batches.dataset has only a length: iterate over batches, or index your own list by worker.rank"
)

_EXHAUSTED_MESSAGE: Final = "next() has found no further batch: a pass over `batches` has only len(batches) of them"


class LengthOnlyDataset:
    """Stands for a `Dataset` of which only the length is known."""

    def __init__(self, num: int) -> None:
        self._num = num

    def __len__(self) -> int:
        return self._num

    def __getitem__(self, index: Any) -> NoReturn:
        raise TypeError(_LENGTH_ONLY_MESSAGE)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(_LENGTH_ONLY_MESSAGE)


class Batches:
    """The batches of a round or of a split; supports `len` and repeated iteration, like a `DataLoader`.

    Each pass has the same samples in the same order, with newly drawn random transforms. Each pass takes simulated
    time, but passes over a list of the batches do not. A round takes the time of at least one batch.

    Attributes:
        dataset: has the length of the worker's data or of the split, for code that asks for `len(loader.dataset)`.
            For a stream without a length, `len` counts the samples of these batches.
        batch_size: the size of the first batch.
        taken: the size of each batch that has been taken so far.
    """

    def __init__(self, ids: Sequence[np.ndarray], read: Callable[[np.ndarray], Any], num_samples: int = 0) -> None:
        self._ids, self._read = ids, read
        self.dataset = LengthOnlyDataset(num_samples or len(np.unique(np.concatenate(ids))))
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

    The global random generators of PyTorch, numpy and Python follow the seed, the rank and the round.

    Attributes:
        rank: the worker's rank, from 0.
        world_size: the number of workers, including lost workers.
        round: the round, from 1; with an asynchronous server, the server's step.
        learning_rate: the scenario's learning rate, times the schedule's factor at the start of the round.
        num_samples: the size of the worker's data; None for a stream without a length.
        total_samples: the size of all workers' data, or None.
        state: a dict that is kept between this worker's rounds, and saved with the run. Values may be tensors, numpy
            arrays, numbers and texts, also in dicts, lists, tuples, sets, `deque`, `Counter` and `defaultdict`. Code is
            not saved, so store the `state_dict()` of a module or an optimizer. A tensor cannot be a key.
        start: a frozen copy of the model that the round began with, in eval mode.
        broadcast: a copy of `server.broadcast`, which came with the model; empty until `aggregate` has filled it.
    """

    __slots__ = (
        "_received", "broadcast", "learning_rate", "num_samples", "rank", "round", "state", "total_samples",
        "world_size",
    )  # fmt: skip

    def __init__(
        self,
        turn: RoundContext,
        state: dict[Any, Any],
        received: Callable[[], Any],
        broadcast: dict[Any, Any] | None = None,
    ) -> None:
        self.broadcast = broadcast or {}
        self.rank, self.world_size = turn.rank, turn.world_size
        self.round = turn.round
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


class EvaluatedWorker(NamedTuple):
    """The client that an `evaluate` function scores; changes to the dicts are discarded.

    Attributes:
        rank: the client's rank.
        world_size: the number of clients.
        state: the client's latest `Worker.state`; empty before its first round.
        broadcast: the server's latest `Server.broadcast`; empty before the first round.
    """

    rank: int
    world_size: int
    state: dict[Any, Any]
    broadcast: dict[Any, Any]


TrainFn = Callable[[Any, Batches, Worker], Any]
"""`(module, batches, worker)` -> a dict of numbers, the loss, or None."""

RoundFn = Callable[[Batches, Worker, RoundContext], Any]
"""A `TrainFn` for the module of a network."""


def copy_module(module: Any, replacements: dict[int, Tensor]) -> Any:
    """Deep-copy a module, replacing tensors by id; results of autograd cannot be copied, and are detached."""
    tensors = (value for layer in module.modules() for value in vars(layer).values() if torch.is_tensor(value))
    detached = {id(tensor): tensor.detach() for tensor in tensors if not tensor.is_leaf}
    return copy.deepcopy(module, replacements | detached)


def frozen_copy(module: Any, contents: Mapping[int, Tensor]) -> Any:
    """Return a frozen copy of a module in eval mode; `contents` replaces the data of tensors by `id`."""
    copies = {key: data.clone() for key, data in contents.items()}
    for param in module.parameters():
        copies[id(param)] = torch.nn.Parameter(copies.get(id(param), param.data), requires_grad=False)
    return copy_module(module, copies).eval()


@contextlib.contextmanager
def lend_module(module: Any, *, is_training: bool = True) -> Iterator[None]:
    """Lend a module to a user's function; changed flags and gradients must not reach the next worker.

    Raises:
        ValueError: the function has replaced a parameter, or asked for too many batches.
    """
    parameters = dict(module.named_parameters())
    flags = [param.requires_grad for param in parameters.values()]
    module.train(is_training)
    try:
        with torch.enable_grad():
            yield
    except (StopIteration, RuntimeError) as error:
        if not isinstance(error.__cause__ or error, StopIteration):
            raise
        raise ValueError(_EXHAUSTED_MESSAGE).with_traceback(error.__traceback__) from None
    finally:
        module.train(is_training)
        for parameter, flag in zip(parameters.values(), flags, strict=True):
            parameter.requires_grad, parameter.grad = flag, None
    for name, parameter in module.named_parameters():
        if parameters.get(name) is not parameter:
            raise ValueError(
                f"the function has put a new parameter {name!r} into the module, which all workers share: change the "
                "values with load_state_dict or copy_, and keep a worker's own tensors in worker.state"
            )
