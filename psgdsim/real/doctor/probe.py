"""The probe process on one machine, started by `examine` over ssh or locally.

The probe reports the machine's facts, then reads requests from standard input and answers on standard output, one line
of JSON each. The probe exits when standard input closes.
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
from psgdsim.real.doctor.facts import collect_facts, scenario_load_error
from psgdsim.real.doctor.reachability import ReachabilityClient, ReachabilityServer
from psgdsim.real.net.tasks import gather
from psgdsim.real.net.tcp import wildcard_address
from psgdsim.real.net.token import TOKEN_VARIABLE


class ListenRequest(msgspec.Struct, tag="Begin"):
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


class LoadRequest(msgspec.Struct, tag="Load"):
    """Asks to load the plugins and the data of a scenario."""

    text: str


class ConnectRequest(msgspec.Struct, tag="Visit"):
    """A request to connect to other machines, keyed by machine number."""

    addresses: dict[int, Address]


class BandwidthRequest(msgspec.Struct, tag="Measure"):
    """Asks for the bandwidth to another machine."""

    number: int


class TellTime(msgspec.Struct, tag=True):
    """Asks for the time."""


class ListenAsBackend(msgspec.Struct, tag=True):
    """Asks to listen where gloo would: at `host`, or else at the address of this machine's connections."""

    host: str = ""


class VisitBackends(msgspec.Struct, tag=True):
    """A request to connect to the backend endpoints of other machines, keyed by machine number."""

    endpoints: dict[int, BackendEndpoint]


ProbeRequest = (
    ListenRequest | LoadRequest | ConnectRequest | BandwidthRequest | TellTime | ListenAsBackend | VisitBackends
)


class HostProbe:
    """The probe's state and request handlers."""

    def __init__(self) -> None:
        self._secret = os.environ.get(TOKEN_VARIABLE, "").encode()
        self._server: ReachabilityServer | None = None
        self._client = ReachabilityClient(0, self._secret, {})
        self._backend = BackendProbe(0, self._secret, {})

    async def handle_request(self, request: ProbeRequest) -> object:
        """Handle a request and return the answer."""
        if isinstance(request, ListenRequest):
            names = dict(enumerate(request.names))
            self._client = ReachabilityClient(request.number, self._secret, names)
            self._backend = BackendProbe(request.number, self._secret, names)
            host = "127.0.0.1" if request.is_alone else wildcard_address()
            listener = listen_near(host, request.port, request.port if request.is_here else None)
            self._server = ReachabilityServer(listener, request.number, self._secret)
            return self._server.port
        if isinstance(request, LoadRequest):
            return scenario_load_error(request.text)  # no machine connects until all have answered
        if isinstance(request, ConnectRequest):
            results = await gather([self._client.check_host(*target) for target in request.addresses.items()])
            return dict(zip(request.addresses, results, strict=True))
        if isinstance(request, BandwidthRequest):
            return await self._client.measure_bandwidth(request.number)
        if isinstance(request, ListenAsBackend | VisitBackends):
            return await self._act_as_backend(request)
        return time.time()

    async def _act_as_backend(self, request: ListenAsBackend | VisitBackends) -> object:
        if isinstance(request, ListenAsBackend):
            return self._backend.listen_as_gloo(request.host or self._client.own_address)
        results = await gather([self._backend.check_endpoint(*target) for target in request.endpoints.items()])
        return dict(zip(request.endpoints, results, strict=True))

    async def close(self) -> None:
        """End all connections."""
        await self._client.close()
        await self._backend.close()
        if self._server is not None:
            await self._server.close()


def _write_answer(value: object) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(value) + b"\n")
    sys.stdout.buffer.flush()


async def _serve() -> None:
    _write_answer(collect_facts())
    probe = HostProbe()
    try:
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            _write_answer(await probe.handle_request(msgspec.json.decode(line, type=ProbeRequest)))
    finally:
        await probe.close()


if __name__ == "__main__":
    try:
        event_loop.run(_serve())
    except PsgdsimError as error:
        sys.exit(str(error))
