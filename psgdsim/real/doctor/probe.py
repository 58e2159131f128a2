"""The probe process on one machine, started by `examine` over ssh or locally.

It reports its facts, then reads requests from standard input and answers on standard output, one line of JSON each. It
exits when standard input closes.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time

import msgspec

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.system import event_loop
from psgdsim.real.control.messages import Address
from psgdsim.real.control.peering import listen_near
from psgdsim.real.doctor.backend_ports import BackendEndpoint, BackendProbe
from psgdsim.real.doctor.facts import look_around, what_is_missing
from psgdsim.real.doctor.visits import EVERYWHERE, Reception, Visitor, Way
from psgdsim.real.launchers.launch import TOKEN_VARIABLE
from psgdsim.real.net.tasks import gather


class Begin(msgspec.Struct, tag=True):
    """Asks to listen where a rank of a run would.

    Attributes:
        number: which machine this is.
        names: the names of all machines, for messages.
        port: the coordinator's port.
        is_alone: whether all machines are this one.
        is_here: whether this machine is the coordinator's.
    """

    number: int
    names: list[str]
    port: int
    is_alone: bool
    is_here: bool = False


class Load(msgspec.Struct, tag=True):
    """Asks to load the plugins and the data of a scenario."""

    text: str


class Visit(msgspec.Struct, tag=True):
    """Asks to reach other machines, by their numbers."""

    addresses: dict[int, Address]


class Measure(msgspec.Struct, tag=True):
    """Asks for the bandwidth to another machine."""

    number: int


class TellTime(msgspec.Struct, tag=True):
    """Asks for the time."""


class ListenAsBackend(msgspec.Struct, tag=True):
    """Asks to listen where gloo would: at `host`, or else at the address of this machine's connections."""

    host: str = ""


class VisitBackends(msgspec.Struct, tag=True):
    """Asks to reach the endpoints of other machines, by their numbers."""

    endpoints: dict[int, BackendEndpoint]


Order = Begin | Load | Visit | Measure | TellTime | ListenAsBackend | VisitBackends


class Probe:
    """The probe's state and request handlers."""

    def __init__(self) -> None:
        self._secret = os.environ.get(TOKEN_VARIABLE, "").encode()
        self._reception: Reception | None = None
        self._visitor = Visitor(0, self._secret, {})
        self._backend = BackendProbe(0, self._secret, {})

    async def obey(self, order: Order) -> object:
        """Handle a request and return the answer."""
        if isinstance(order, Begin):
            names = dict(enumerate(order.names))
            self._visitor = Visitor(order.number, self._secret, names)
            self._backend = BackendProbe(order.number, self._secret, names)
            host = "127.0.0.1" if order.is_alone else EVERYWHERE
            listener = listen_near(host, order.port, order.port if order.is_here else None)
            self._reception = Reception(listener, order.number, self._secret)
            return self._reception.port
        if isinstance(order, Load):
            return what_is_missing(order.text)  # no machine connects until all have answered
        if isinstance(order, Visit):
            ways: list[Way] = await gather([self._visitor.visit(*each) for each in order.addresses.items()])
            return dict(zip(order.addresses, ways, strict=True))
        if isinstance(order, Measure):
            return await self._visitor.measure(order.number)
        if isinstance(order, ListenAsBackend | VisitBackends):
            return await self._act_as_backend(order)
        return time.time()

    async def _act_as_backend(self, order: ListenAsBackend | VisitBackends) -> object:
        if isinstance(order, ListenAsBackend):
            return self._backend.listen_as_gloo(order.host or self._visitor.own_address)
        ways: list[Way] = await gather([self._backend.visit(*each) for each in order.endpoints.items()])
        return dict(zip(order.endpoints, ways, strict=True))

    async def close(self) -> None:
        """End all connections."""
        await self._visitor.close()
        await self._backend.close()
        if self._reception is not None:
            await self._reception.close()


def _answer(value: object) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(value) + b"\n")
    sys.stdout.buffer.flush()


async def _serve() -> None:
    _answer(look_around())
    probe = Probe()
    try:
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            _answer(await probe.obey(msgspec.json.decode(line, type=Order)))
    finally:
        await probe.close()


if __name__ == "__main__":
    try:
        event_loop.run(_serve())
    except PsgdsimError as error:
        sys.exit(str(error))
