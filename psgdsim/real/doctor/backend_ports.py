"""Test the ports that torch.distributed needs, without importing PyTorch.

The store and each rank of gloo listen on a port that the kernel picks. All ranks connect to the store. Of two ranks,
the rank with the higher address connects to the other, at the other's self-reported address. gloo tries neither
the opposite direction nor a proxy.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.system.interfaces import interface_names, resolve_interface
from psgdsim.base.system.machine import USUAL_PORT_RANGE, ephemeral_ports
from psgdsim.real.doctor.reachability import ConnectResult, ReachabilityClient, ReachabilityServer
from psgdsim.real.net.tasks import gather
from psgdsim.real.net.tcp import TcpListener
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.placement import place_ranks
from psgdsim.scenario.schema import Scenario

INTERFACE_VARIABLE: Final = "GLOO_SOCKET_IFNAME"

NUM_SAMPLES: Final = 4
"""The ports that are tried on each machine, because a firewall may allow only a part of the kernel's range."""


class BackendUse(NamedTuple):
    """A run's use of torch.distributed.

    Attributes:
        name: `gloo` or `nccl`.
        machines: the names of the machines that have workers.
        is_certain: whether a scenario requests this backend.
        store_machine: the name of the store's machine, if that is not the coordinator's.
    """

    name: str
    machines: Collection[str]
    is_certain: bool = True
    store_machine: str | None = None


def backend_use(scenario: Scenario | None, hosts: HostsFile) -> BackendUse | None:
    """Return a scenario's use of torch.distributed, or None for none; without a scenario, assume gloo."""
    names = [host.name for host in hosts.hosts]
    if scenario is None:
        return BackendUse("gloo", names, is_certain=False)
    if scenario.script is None and scenario.real.collectives == "tcp":
        return None
    with suppress(ScenarioError):  # the run may get another `world_size`
        names = [host.name for host in place_ranks(scenario, hosts)[: scenario.world_size]]
    if scenario.script is not None:
        return BackendUse("gloo", names, store_machine=names[0])
    return BackendUse(scenario.real.collectives, names)


class BackendEndpoint(msgspec.Struct):
    """The place where a backend would listen on a machine.

    Attributes:
        host: the address.
        ports: sample ports picked by the kernel.
        port_range: the first and the last port that the kernel may pick.
        trouble: why the backend could not listen; empty on success.
    """

    host: str = ""
    ports: list[int] = []
    port_range: tuple[int, int] = USUAL_PORT_RANGE
    trouble: str = ""


class BackendReport(msgspec.Struct):
    """The results for one machine.

    Attributes:
        endpoint: where gloo would listen there.
        ways: the results of the required connections to other machines, by machine number.
        store: the result of connecting to the coordinator's store, if required.
    """

    endpoint: BackendEndpoint
    ways: dict[int, ConnectResult] = {}
    store: ConnectResult | None = None


def gloo_may_connect(host: str, other: str) -> bool:
    """Return whether gloo may connect from one address to another; between equal ones, the ports decide.

    Example:
        >>> gloo_may_connect("10.0.0.10", "10.0.0.9"), gloo_may_connect("10.0.0.9", "10.0.0.10")
        (True, False)
    """
    return ipaddress.ip_address(host).packed >= ipaddress.ip_address(other).packed


class BackendProbe:
    """Listens and connects on one machine as a backend would; see `ReachabilityClient` for the arguments."""

    def __init__(self, number: int, secret: bytes, names: Mapping[int, str]) -> None:
        self._number = number
        self._secret = secret
        self._names = names
        self._servers: list[ReachabilityServer] = []

    def listen(self, host: str) -> BackendEndpoint:
        """Listen on `NUM_SAMPLES` ports that the kernel picks."""
        for _ in range(NUM_SAMPLES):
            self._servers.append(ReachabilityServer(TcpListener(host, 0), self._number, self._secret))
        return BackendEndpoint(host, [server.port for server in self._servers], ephemeral_ports())

    def listen_as_gloo(self, host: str) -> BackendEndpoint:
        """Listen on an address, unless the environment names an interface."""
        interfaces = [name for name in os.environ.get(INTERFACE_VARIABLE, "").split(",") if name]
        known = interface_names()
        if unknown := [name for name in interfaces if name not in known]:
            return BackendEndpoint(trouble=f"{INTERFACE_VARIABLE} names {unknown[0]}; it has {', '.join(known)}")
        try:
            return self.listen(resolve_interface(interfaces[0]) if interfaces else host)
        except PsgdsimError as error:
            return BackendEndpoint(trouble=str(error).removeprefix("real.host: "))

    async def check_endpoint(self, number: int, endpoint: BackendEndpoint) -> ConnectResult:
        """Try all ports of another machine's endpoint; return the first failure, if there is one."""
        results: Sequence[ConnectResult] = await gather(
            [self._try_port(number, endpoint.host, port) for port in endpoint.ports]
        )
        return next((result for result in results if result.trouble), results[0])

    async def _try_port(self, number: int, host: str, port: int) -> ConnectResult:
        client = ReachabilityClient(self._number, self._secret, self._names)
        try:
            return await client.check_host(number, (host, port))
        finally:
            await client.close()

    async def close(self) -> None:
        """Stop listening."""
        for server in self._servers:
            await server.close()
