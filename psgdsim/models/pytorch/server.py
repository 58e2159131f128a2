"""The arguments of a user's `aggregate` function: the clients' replies and the server."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from psgdsim.models.base import ServerContext
from psgdsim.models.pytorch.tensors import Tensor, Tensors


class ClientUpdate(dict[str, Tensor]):
    """A client's change of each parameter; the buffers can be looked up too, but are not listed."""

    def __init__(self, parameters: Tensors, others: Tensors) -> None:
        super().__init__(parameters)
        self._others = others

    def __missing__(self, name: str) -> Tensor:
        return self._others[name]

    def __reduce__(self) -> tuple[Any, ...]:
        return ClientUpdate, (dict(self), self._others)


@dataclass(frozen=True)
class Reply:
    """What the server has received from one client.

    `state_dict()` returns the client's model itself: the one that it received, plus `update`.

    Attributes:
        rank: the client.
        samples: the size of the client's data, by which FedAvg weights it.
        steps: the number of batches that the client took in this round.
        staleness: the number of server steps since the client received its model; 0 in `fedavg`.
        update: the client's model minus the one that it received, after the codec and any attack. It is a dict with
            the keys of `net.named_parameters()`, in their order; buffers can be looked up too. Whatever was not sent,
            such as a frozen or local tensor, is zeros.
        result: the dict that `train` returned. A returned loss, or that of psgdsim's own steps, is under `loss`.
    """

    rank: int
    samples: int
    steps: int
    staleness: int
    update: dict[str, Tensor]
    result: dict[Any, Any]
    _received: Callable[[], Tensors] = field(repr=False)
    _on_update_read: Callable[[int], None] | None = field(default=None, repr=False)

    def __getattribute__(self, name: str) -> Any:
        # `update` is no property, so that `dataclasses.replace` can set it.
        if name in ("update", "__dict__") and self._on_update_read is not None:
            self._on_update_read(self.rank)
        return object.__getattribute__(self, name)

    def state_dict(self) -> dict[str, Tensor]:
        """Return the client's model as the server knows it: the model that the client received, plus `update`."""
        return {name: tensor + self.update[name] for name, tensor in self._received().items()}


class Server:
    """The server that an `aggregate` function runs on.

    Attributes:
        round: the server's step, from 1.
        world_size: the number of clients.
        total_samples: the size of all clients' data.
        learning_rate: the clients' learning rate in this round, as in `Worker`.
        state: a dict that is kept between rounds, and saved with the run. It takes what `Worker.state` takes.
        broadcast: a dict of the same kind, which goes to each client with the model, and becomes `worker.broadcast`. It
            lasts until you change it.
    """

    __slots__ = ("broadcast", "learning_rate", "round", "state", "total_samples", "world_size")

    def __init__(self, context: ServerContext, state: dict[Any, Any], broadcast: dict[Any, Any]) -> None:
        self.round, self.world_size = context.round, context.world_size
        self.total_samples, self.learning_rate = context.total_samples, context.learning_rate
        self.state, self.broadcast = state, broadcast

    def __setattr__(self, name: str, value: Any) -> None:
        if name not in self.__slots__:
            raise AttributeError(f"server.{name} cannot be set: keep it in server.state[{name!r}]")
        object.__setattr__(self, name, value)


AggregateFn = Callable[[Any, list[Reply], Server], Any]
"""`(module, replies, server)` -> a dict of numbers, or None."""
