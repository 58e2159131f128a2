"""A server's step as one call of the user's `aggregate` function."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import PsgdsimError, format_error
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.base.user_code.purity import PurityRule
from psgdsim.models.base import ClientReply, ServerContext, ServerStep
from psgdsim.models.pytorch import worker_state
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.server import AggregateFn, Reply, Server, Update
from psgdsim.models.pytorch.tensors import Tensors, cast_like, to_scalar_tensor, to_tensor, torch
from psgdsim.models.pytorch.worker import lend_module

NUM_CHECKED_ROUNDS: Final = 2
"""The first rounds in which the function is also called on trial, to find state that it keeps elsewhere."""

_PURITY: Final = PurityRule(
    "aggregate",
    "which a run can neither save nor repeat",
    "keep it in server.state, as in server.state['velocity'] = velocity",
    "draw from the global generators of torch, numpy or random, and keep all else in server.state",
)


class TorchServerRule:
    """The user's `aggregate` function for a network, as a `ServerRule`."""

    def __init__(self, aggregate: AggregateFn, network: TorchNetwork) -> None:
        self._aggregate, self._network = aggregate, network

    def __call__(self, before: ServerStep, replies: Sequence[ClientReply], context: ServerContext) -> ServerStep:
        """Run the function; raise `PsgdsimError` if it fails."""
        # An accelerator may round differently in each call.
        if context.round <= NUM_CHECKED_ROUNDS and self._network.device.type == "cpu":
            _PURITY.check(self._aggregate, lambda: self._step(before, replies, context))
        try:
            return self._step(before, replies, context)
        except Exception as error:  # user code can raise anything
            text = " ".join(format_error(error).split()).removeprefix("ValueError: aggregate: ")
            raise PsgdsimError(f"model: aggregate: {text}; in round {context.round}") from None

    def _step(self, before: ServerStep, replies: Sequence[ClientReply], context: ServerContext) -> ServerStep:
        network = self._network
        with torch_scope(rng.derive(network.problem.seed, "aggregate", context.round) % 2**31, network.device):
            start = {name: to_tensor(array) for name, array in before.params.items()}
            server = Server(context, self._unpack(before.state), self._unpack(before.broadcast))
            with network.use_tensors(start, is_changed=True), network.forbid_mutation(may_train=True):
                with lend_module(network.module):
                    values = self._aggregate(network.module, [self._to_reply(reply) for reply in replies], server)
                    state = worker_state.pack_state(server.state, "server.state")
                    broadcast = worker_state.pack_state(server.broadcast, "server.broadcast")
                self._check_local_parameters(start)
                params = self._read_params(start, replies)
            return ServerStep(params, state, broadcast, _encode_metrics(values))

    def _unpack(self, packed: Any) -> dict[Any, Any]:
        return worker_state.unpack_state(np.asarray(packed), self._network.device)

    def _to_reply(self, reply: ClientReply) -> Reply:
        network, module = self._network, self._network.module
        changes = {id(network.tensor(name)): to_tensor(array) for name, array in reply.update.items()}
        tensors = (*module.named_parameters(), *module.named_buffers())
        sent = {name: cast_like(changes[id(tensor)], tensor) for name, tensor in tensors if id(tensor) in changes}
        with_ties = (*module.named_parameters(remove_duplicate=False), *module.named_buffers(remove_duplicate=False))
        update = Update(sent, dict(with_ties))
        result = self._unpack(reply.result) if reply.result.dtype == np.uint8 else {"loss": float(reply.result)}
        return Reply(reply.rank, reply.samples, reply.steps, reply.staleness, update, result)

    def _check_local_parameters(self, shared: Tensors) -> None:
        network = self._network
        for name in sorted(network.trained.keys() - shared.keys()):
            if not torch.equal(network.tensor(name), network.original_data[name]):
                raise PsgdsimError(
                    f"it changes {name!r}, which strategy.local_parameters keeps on the clients; to reach them, put "
                    "values into server.broadcast"
                )

    def _read_params(self, start: Tensors, replies: Sequence[ClientReply]) -> Params:
        """Return the module's shared tensors; a buffer that is unchanged gets the mean of the replies."""
        params = {name: self._network.tensor(name).detach().to("cpu", old.dtype) for name, old in start.items()}
        total = sum(reply.samples for reply in replies)
        for name in start.keys() & self._network.state:
            if torch.equal(params[name], start[name]):
                params[name] = start[name] + sum(
                    to_tensor(each.update[name]) * (each.samples / total) for each in replies
                )
        return {name: np.array(to_numpy(tensor)) for name, tensor in params.items()}


def _encode_metrics(values: Any) -> np.ndarray:
    """Return the result of an `AggregateFn` as named numbers in MessagePack."""
    is_state_dict = isinstance(values, Mapping) and any("." in str(name) for name in values)
    if is_state_dict or not isinstance(values, Mapping | None):
        got = "state_dict" if is_state_dict else type(values).__name__
        raise PsgdsimError(
            f"expected it to return a dict of numbers, or None; got a {got}. Change the module that it is given, as "
            "with net.load_state_dict"
        )
    numbers = {name: to_scalar_tensor("aggregate", name, value).item() for name, value in (values or {}).items()}
    return np.frombuffer(msgspec.msgpack.encode(numbers), np.uint8)
