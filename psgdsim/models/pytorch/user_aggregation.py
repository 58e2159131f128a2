"""A server's step as one call of the user's `aggregate` function."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import PsgdsimError, format_error, value_errors_as
from psgdsim.base.lazy import np
from psgdsim.base.randomness.global_rng import RNG_LOCK
from psgdsim.base.state.serialiser import UnsavableValueError
from psgdsim.base.types import Params
from psgdsim.base.user_code.purity import PurityRule
from psgdsim.models.base import ClientReply, ServerContext, ServerStep
from psgdsim.models.pytorch import worker_state
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.mutations import PlainAttributes, swap_data
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.server import AggregateFn, ClientUpdate, Reply, Server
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
        self._set_by_forward: set[str] = set()

    def __call__(self, before: ServerStep, replies: Sequence[ClientReply], context: ServerContext) -> ServerStep:
        """Run the function; raise `PsgdsimError` if it fails."""
        # An accelerator may round differently in each call.
        if context.round <= NUM_CHECKED_ROUNDS and self._network.device.type == "cpu":
            with RNG_LOCK:  # a client that trains meanwhile may change variables too
                _PURITY.check(self._aggregate, lambda: self._step(before, replies, context))
        try:
            return self._step(before, replies, context)
        except Exception as error:  # user code can raise anything
            text = str(error) if isinstance(error, UnsavableValueError) else " ".join(format_error(error).split())
            raise PsgdsimError(f"model: aggregate: {text}; in round {context.round}") from None

    def _step(self, before: ServerStep, replies: Sequence[ClientReply], context: ServerContext) -> ServerStep:
        network = self._network
        with torch_scope(rng.derive(network.problem.seed, "aggregate", context.round) % 2**31, network.device):
            start = {name: to_tensor(array) for name, array in before.params.items()}
            server = Server(context, self._unpack(before.state), self._unpack(before.broadcast))
            read_ranks: set[int] = set()
            frozen = {name: network.tensor(name).data for name in network.constants}
            with network.use_tensors(start, is_changed=True), swap_data([*map(network.tensor, frozen)], torch.clone):
                with lend_module(network.module), self._forbid_new_attributes():
                    values = self._aggregate(network.module, self._to_replies(replies, read_ranks.add), server)
                    state = worker_state.pack_state(server.state, "server.state")
                    broadcast = worker_state.pack_state(server.broadcast, "server.broadcast")
                local = {name: network.original_data[name] for name in sorted(network.trained.keys() - start.keys())}
                self._check_unchanged(local, "strategy.local_parameters keeps on the clients")
                self._check_unchanged(frozen, "is frozen")
                params = self._read_params(start, replies)
            return ServerStep(params, state, broadcast, _encode_metrics(values), np.array(bool(read_ranks)))

    @contextlib.contextmanager
    def _forbid_new_attributes(self) -> Iterator[None]:
        """Refuse a change to a plain attribute of the module, which no message and no checkpoint would carry."""
        attributes = PlainAttributes(self._network.module)
        try:
            yield
            self._find_set_by_forward(attributes.changed())
        finally:
            changed = attributes.restore()
        self._find_set_by_forward(changed)
        if own := [name for name in changed if name not in self._set_by_forward]:
            raise PsgdsimError(
                f"it changes the module's attribute {own[0]!r}, which reaches no client and is not saved. Keep the "
                "value in server.state, send it in server.broadcast, or make it a buffer and name that in state=[...]"
            )

    def _find_set_by_forward(self, changed: list[str]) -> None:
        """Record the attributes that a pass of the module changes itself, such as its last activations."""
        if self._set_by_forward.issuperset(changed):
            return
        attributes, buffers = PlainAttributes(self._network.module), [*self._network.module.buffers()]
        with swap_data(buffers, torch.clone), torch.no_grad():
            for is_training in (False, True):
                self._network.probe(is_training=is_training)
        self._set_by_forward.update(attributes.restore())

    def _unpack(self, packed: Any) -> dict[Any, Any]:
        return worker_state.unpack_state(np.asarray(packed), self._network.device)

    def _to_replies(self, replies: Sequence[ClientReply], on_update_read: Callable[[int], None]) -> list[Reply]:
        network, module = self._network, self._network.module
        tensors = dict(
            (*module.named_parameters(remove_duplicate=False), *module.named_buffers(remove_duplicate=False))
        )
        sent_as = {id(network.tensor(name)): name for name in replies[0].update}
        names = {name: sent_as[id(tensor)] for name, tensor in tensors.items() if id(tensor) in sent_as}
        unsent = {name: tensor for name, tensor in tensors.items() if name not in names}
        zeros = {name: torch.zeros_like(tensor) for name, tensor in unsent.items()}
        initial = {id(network.tensor(name)): data for name, data in network.original_data.items()}
        constants = {name: initial.get(id(tensor), tensor.data) for name, tensor in unsent.items()}
        saved = [name for name in module.state_dict() if name in tensors]

        def received(params: Params) -> Tensors:
            whole = constants | {name: network.to_module(sent, to_tensor(params[sent])) for name, sent in names.items()}
            return {name: whole[name] for name in saved}

        def to_reply(reply: ClientReply) -> Reply:
            sent_changes = {name: to_tensor(reply.update[sent]) for name, sent in names.items()}
            changes = zeros | {name: cast_like(change, tensors[name]) for name, change in sent_changes.items()}
            update = ClientUpdate({name: changes.pop(name) for name, _ in module.named_parameters()}, changes)
            result = self._unpack(reply.result) if reply.result.dtype == np.uint8 else {"loss": float(reply.result)}
            numbers = reply.rank, reply.samples, reply.steps, reply.staleness
            return Reply(*numbers, update, result, partial(received, reply.received), on_update_read)

        return [to_reply(reply) for reply in replies]

    def _check_unchanged(self, before: Tensors, reason: str) -> None:
        for name, old in before.items():
            # A mean of equal values rounds.
            tolerance = 10 * torch.finfo(old.dtype).eps if old.is_floating_point() else 0
            new = self._network.tensor(name).detach()
            if not torch.allclose(new.to_dense(), old.to_dense(), rtol=tolerance, equal_nan=True):
                raise PsgdsimError(f"it changes {name!r}, which {reason}; only server.broadcast reaches the clients")

    def _read_params(self, start: Tensors, replies: Sequence[ClientReply]) -> Params:
        """Return the module's shared tensors; a buffer that is unchanged gets the mean of the replies."""
        network, total = self._network, sum(reply.samples for reply in replies)
        params = {name: network.from_module(name) for name in start}
        for name in start.keys() & network.state:
            if torch.equal(params[name], cast_like(start[name], params[name])):
                changes = (reply.samples / total * to_tensor(reply.update[name]) for reply in replies)
                params[name] = start[name] + sum(changes)
        return {name: np.array(to_numpy(tensor.to("cpu", start[name].dtype))) for name, tensor in params.items()}


def _encode_metrics(values: Any) -> np.ndarray:
    """Return the result of an `AggregateFn` as named numbers in MessagePack."""
    is_state_dict = isinstance(values, Mapping) and any("." in str(name) for name in values)
    if is_state_dict or not isinstance(values, Mapping | None):
        got = "state_dict" if is_state_dict else type(values).__name__
        raise PsgdsimError(
            f"expected it to return a dict of numbers, or None; got a {got}. Change the module that it is given, as "
            "with net.load_state_dict"
        )
    with value_errors_as(PsgdsimError):
        numbers = {name: to_scalar_tensor("result", name, value).item() for name, value in (values or {}).items()}
    return np.frombuffer(msgspec.msgpack.encode(numbers), np.uint8)
