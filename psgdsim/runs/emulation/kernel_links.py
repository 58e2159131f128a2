"""Build the scenario's network from real links, so that the kernel's queues and TCP determine arrival times.

Each process has a network namespace, connected to the router's namespace. In the router, a link is a veth pair with a
token bucket (`tc tbf`): packets leave through one device and re-enter through the other. Routing rules send a packet
through each link of its route, then through the delay line for the route's latency. This can build any topology,
including shared media.
"""

from __future__ import annotations

import contextlib
import math
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address
from itertools import permutations
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.wording import cli_or_python
from psgdsim.core.network_model import ETHERNET_OVERHEAD
from psgdsim.real.launchers.namespaces import NAMESPACE_VARIABLE, NetworkNamespace
from psgdsim.runs.emulation.delay_line import DelayLine
from psgdsim.topologies.base import Topology

COORDINATOR_ADDRESS: Final = "198.18.0.1"
"""The router's address, from the benchmarking range (RFC 2544); reached over no emulated link."""

MTU: Final = 9000
"""Packets are large because each one passes through Python in the delay line [byte]."""

BURST: Final = 1e-3
"""An idle link may burst this much time's worth of data, plus one packet, to make up for late timers [s]."""

QUEUE_NBYTES: Final = 2**26
"""The queue size of a link, large enough that no packet is dropped [byte]."""

PROBE_SECONDS: Final = 0.2
"""How long `KernelLinks.measure_rate` sends [s]."""

_PROBE_BLOCK = 2**18
_DELAY = "delay"
_FIRST_TABLE = 1000
# Without ARP a device sends to its own hardware address, so all have the same.
_DEVICE = f"address 02:00:00:00:00:01 mtu {MTU} gso_max_segs 1"

Routes = Mapping[tuple[int, int], Sequence[int]]
"""The links between two processes; the relay has the number after the last rank."""


def process_address(number: int) -> IPv4Address:
    """Return the address of a rank, or of the relay."""
    return IPv4Address(COORDINATOR_ADDRESS) + 1 + number


def process_routes(topology: Topology, num_ranks: int) -> Routes:
    """Return the routes between all processes of a run.

    Raises:
        ScenarioError: a route crosses a link twice, and routing rules cannot tell the two crossings apart.
    """
    hosts = [topology.host_of(rank) for rank in range(num_ranks)]
    routes = {(src, dst): topology.route(hosts[src], hosts[dst]) for src, dst in permutations(range(num_ranks), 2)}
    for rank, host in enumerate(hosts if topology.multicast != "unicast" else ()):
        routes[rank, num_ranks] = topology.relay_route(host, True)
        routes[num_ranks, rank] = topology.relay_route(host, False)
    for route in routes.values():
        if len(set(route)) < len(route):
            twice = topology.links[max(route, key=route.count)].name
            raise ScenarioError(
                f"topology: expected routes that cross a link once; got {twice} twice: "
                f"use {cli_or_python('--emulate user', 'real.emulate=user')}"
            )
    return routes


def routing_commands(topology: Topology, routes: Routes) -> Iterator[str]:
    """Yield the `ip` commands that send packets along `routes`; the main table does the final delivery."""
    tables: dict[tuple[int, str], int] = {}
    for (src, dst), route in routes.items():
        hops = [(f"in{link}", f"out{link}") for link in route]
        if topology.latency(route) > 0:
            hops.append((_DELAY, _DELAY))
        in_device = f"rank{src}"
        for entrance, exit_ in hops:
            if (src, in_device) not in tables:
                tables[src, in_device] = _FIRST_TABLE + len(tables)
                yield f"rule add priority 1 from {process_address(src)} iif {in_device} table {tables[src, in_device]}"
            yield f"route add {process_address(dst)} dev {entrance} table {tables[src, in_device]}"
            in_device = exit_


def qdisc_spec(bandwidth: float) -> str:
    """Return the queueing discipline of a link in `tc` syntax."""
    if bandwidth in {0, math.inf}:
        return f"bfifo limit {QUEUE_NBYTES if bandwidth else 0}"
    burst = round(MTU + 2 * ETHERNET_OVERHEAD + BURST * bandwidth / 8)
    return f"tbf rate {max(8, round(bandwidth))}bit burst {burst} limit {QUEUE_NBYTES}"


def _veth_command(name: str, peer: str) -> str:
    return f"link add {name} {_DEVICE} type veth peer name {peer} {_DEVICE}"


def _stream_rate(sender: socket.socket, receiver: socket.socket) -> float:
    """Send for `PROBE_SECONDS`, and return the rate [bit/s]."""
    block = bytearray(_PROBE_BLOCK)
    nbytes, start = 0, time.perf_counter()
    sender.setblocking(False)
    while (seconds := time.perf_counter() - start) < PROBE_SECONDS:
        with contextlib.suppress(BlockingIOError):
            sender.send(block)
        nbytes += receiver.recv_into(block)
    return 8 * nbytes / seconds


def fastest_route(topology: Topology, num_ranks: int) -> tuple[float, int, int]:
    """Return the highest finite bandwidth between two ranks [bit/s], and these ranks; zeros if there is none."""
    rates = (
        (min((topology.links[link].bandwidth for link in route), default=math.inf), src, dst)
        for (src, dst), route in process_routes(topology, num_ranks).items()
        if max(src, dst) < num_ranks
    )
    return max((entry for entry in rates if entry[0] < math.inf), default=(0.0, 0, 0))


class KernelLinks:
    """The namespaces and links of one run, which `closing` tears down; a thread calls `on_late` if packets are late.

    Attributes:
        router: the namespace in which the coordinator listens.
    """

    def __init__(
        self, topology: Topology, num_ranks: int, closing: contextlib.ExitStack, on_late: Callable[[str], None]
    ) -> None:
        routes = process_routes(topology, num_ranks)
        self.router, *self._namespaces = (
            closing.enter_context(contextlib.closing(NetworkNamespace())) for _ in range(num_ranks + 2)
        )
        self._bandwidths = {link: math.inf for route in routes.values() for link in route}
        self.router.set("ipv4/ip_forward", 1)
        for name in ("all/rp_filter", "default/rp_filter", "all/send_redirects", "default/send_redirects"):
            self.router.set(f"ipv4/conf/{name}", 0)
        latencies = {
            (process_address(src), process_address(dst)): topology.latency(way) for (src, dst), way in routes.items()
        }
        with self.router.entered():
            line = closing.enter_context(contextlib.closing(DelayLine(_DELAY, latencies, on_late)))
        self.router.run("ip", [*self._device_commands(), *routing_commands(topology, routes)])
        for number, namespace in enumerate(self._namespaces):
            add_address = f"address add {process_address(number)} dev eth0"
            namespace.run(
                "ip", ["link set lo up", "link set eth0 arp off up", add_address, "route add default dev eth0"]
            )
        self.set_bandwidths([link.bandwidth for link in topology.links])
        self._delay_line = line
        line.start()

    def _device_commands(self) -> Iterator[str]:
        yield "link set lo up"
        yield f"address add {COORDINATOR_ADDRESS} dev lo"
        yield f"link set {_DELAY} mtu {MTU} txqueuelen 10000 up"
        for link in self._bandwidths:
            yield _veth_command(f"in{link}", f"out{link}")
            yield from (f"link set {end}{link} arp off up" for end in ("in", "out"))
        for number, namespace in enumerate(self._namespaces):
            yield f"{_veth_command(f'rank{number}', 'eth0')} netns {namespace.path}"
            yield f"link set rank{number} arp off up"
            yield f"route add {process_address(number)} dev rank{number}"

    def variables(self, number: int) -> dict[str, str]:
        """Return the environment variables that put a process into its namespace."""
        return {NAMESPACE_VARIABLE: self._namespaces[number].path}

    def measure_rate(self, src: int, dst: int) -> float:
        """Return the rate of one connection between two ranks, without the latency of their route [bit/s]."""
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._delay_line.bypassed())
            with self._namespaces[dst].entered():
                server = stack.enter_context(socket.create_server((str(process_address(dst)), 0)))
            with self._namespaces[src].entered():
                sender = stack.enter_context(socket.create_connection(server.getsockname()))
            return _stream_rate(sender, stack.enter_context(server.accept()[0]))

    def set_bandwidths(self, bandwidths: Sequence[float]) -> None:
        """Set each link's bandwidth [bit/s]; a link with bandwidth 0 drops all packets."""
        changed = {link: bandwidths[link] for link, before in self._bandwidths.items() if bandwidths[link] != before}
        if changed:
            self._bandwidths |= changed
            self.router.run(
                "tc", (f"qdisc replace dev in{link} root {qdisc_spec(rate)}" for link, rate in changed.items())
            )
