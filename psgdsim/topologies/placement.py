"""Placement of ranks on hosts, host speeds, and the loopback between the ranks of one host."""

from __future__ import annotations

import functools
import math
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final, Literal

from pydantic import Field, Strict

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Section, or_auto
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Link, Multicast, Topology, TopologyPart
from psgdsim.topologies.host_kinds import HostCount, HostKind, HostLayout, apply_host_kinds, check_kinds, lay_out_hosts

DEVICE_LATENCY: Final = "2 us"
"""The one-way latency between the devices of a host."""

MACHINE_BANDWIDTH: Final = 400e9
"""The default of a machine's link, and all that one measured cluster got from a faster link [bit/s]."""

if TYPE_CHECKING:
    BandwidthOrAuto = float | Literal["auto"] | None
else:
    BandwidthOrAuto = or_auto(Annotated[Bandwidth, Field(gt=0)] | None)


class Loopback(Section):
    """The connection between the ranks of one host: a link in and out for each rank, or one shared link.

    With `per_rank`, the CPU time of `message_overhead` and the TCP limit of `loss` also apply per rank, not per host.
    """

    bandwidth: BandwidthOrAuto = Field(
        default="auto", description="in each direction; auto for the link of compute's device, null for no limit"
    )
    latency: Duration = Field(default=DEVICE_LATENCY, description="one-way latency within one host")
    per_rank: bool = Field(
        default=True, description="whether each rank has this bandwidth for itself, as with NVLink, or all share it"
    )

    @property
    def capacity(self) -> float:
        """The bandwidth [bit/s]; `auto` has no limit until a device has replaced it."""
        return math.inf if self.bandwidth is None or self.bandwidth == "auto" else self.bandwidth

    @property
    def is_free(self) -> bool:
        """Whether the link neither limits nor delays anything."""
        return self.bandwidth is None and self.latency == 0


_FREE_LOOPBACK: Final = Loopback.model_construct(bandwidth=None, latency=0.0, per_rank=False)


@also_called(keys={"nproc_per_node gpus_per_node gpus_per_host workers_per_host": "ranks_per_host"})
class Hosts(Section):
    """The machines: which ranks run on each, and how fast they are.

    Worker i runs on host `i // ranks_per_host`. Each worker has its own CPU, so the ranks of one host compute
    concurrently at full speed, but share the host's links to the network. A message within a host crosses
    only the loopback. A strategy's servers run either on dedicated hosts, one each after the workers' hosts, or
    `beside` the workers: server j on host j, wrapping around to host 0 if there are more servers than hosts. Hosts that
    `kinds` reserves for servers take the last servers.
    """

    ranks_per_host: HostCount = Field(default=1, description="workers on each host; the last of these may have fewer")
    servers: Literal["own", "beside"] = Field(
        default="own", description="where servers run: on their own hosts, or beside workers starting at host 0"
    )
    loopback: Loopback | None = Field(
        default=None,
        description="the link between the ranks of one host; null for its defaults",
    )
    kinds: Annotated[tuple[HostKind, ...], Strict(strict=False)] = Field(
        default=(), description="groups of identical hosts, in order; a run takes the first that it needs"
    )

    def layout(self, num_ranks: int, num_servers: int = 0, multicast: Multicast = "unicast") -> HostLayout:
        """Return the hosts of `num_ranks` ranks; the last `num_servers` ranks are servers."""
        return lay_out_hosts(
            self.kinds,
            num_ranks - num_servers,
            num_servers,
            ranks_per_host=self.ranks_per_host,
            are_servers_beside=self.servers == "beside",
            has_relay=multicast == "relay",
        )

    def num_hosts(self, num_ranks: int, num_servers: int = 0) -> int:
        """Return how many hosts the ranks need; the last `num_servers` ranks are servers."""
        return len(self.layout(num_ranks, num_servers).kinds)

    @property
    def link_within(self) -> Loopback:
        """The key `loopback`; one that neither the scenario nor a device has supplied has no limit."""
        return self.loopback or _FREE_LOOPBACK

    @property
    def takes_device_link(self) -> bool:
        """Whether the scenario leaves the bandwidth within a host to the device."""
        return self.loopback is None or self.loopback.bandwidth == "auto"

    def with_device_link(self, bandwidth: float) -> Hosts:
        """Return these hosts with the bandwidth of a device's link [byte/s] between their ranks."""
        loopback = (self.loopback or Loopback()).model_copy(update={"bandwidth": 8 * bandwidth})
        return self.model_copy(update={"loopback": loopback})

    @property
    def has_own_links(self) -> bool:
        """Whether any host overrides a bandwidth of the topology."""
        return any(kind.uplink or kind.downlink for kind in self.kinds)

    def check(self, part: TopologyPart, num_ranks: int, num_servers: int = 0) -> None:
        """Raise `ValueError` if the ranks do not fit; the message begins with the offending key."""
        if self.has_own_links:
            self._build_topology(part, num_servers, num_ranks)
        else:
            self._validate_layout(part, num_ranks, num_servers)

    def _validate_layout(self, part: TopologyPart, num_ranks: int, num_servers: int) -> HostLayout:
        check_kinds(self.kinds)
        layout = self.layout(num_ranks, num_servers, part.multicast)
        max_hosts = part.limit if part.max_hosts is None else part.max_hosts
        if max_hosts is not None and len(layout.kinds) > max_hosts:
            raise ValueError(self._format_capacity_error(layout, num_servers, max_hosts))
        return layout

    def _format_capacity_error(self, layout: HostLayout, num_servers: int, max_hosts: int) -> str:
        num_workers = len(layout.homes) - num_servers
        beside = " beside them" if self.servers == "beside" else ""
        noun = "servers" if num_servers > 1 else "server"
        others = f" and {num_servers} {noun}{beside}" if num_servers else ""
        others += "" if layout.relay is None else " and the relay"
        need = f"{len(layout.kinds)} hosts ({num_workers} ranks, {self.ranks_per_host} per host{others})"
        would_fit = num_servers and self.num_hosts(num_workers) <= max_hosts
        advice = "; hosts.servers: beside puts servers on the workers' hosts" if would_fit else ""
        return f"topology: expected room for {need}; there is room for {max_hosts}{advice}"

    def place(self, part: TopologyPart, num_servers: int = 0) -> TopologyPart:
        """Return a part whose `build` takes the number of ranks instead of the number of hosts.

        Args:
            part: the network.
            num_servers: the number of servers, which are the last ranks.
        """
        build = functools.partial(self._build_topology, part, num_servers)
        return replace(part, build=build, max_hosts=None, build_with_servers=None)

    def _build_topology(self, part: TopologyPart, num_servers: int, num_ranks: int) -> Topology:
        layout = self._validate_layout(part, num_ranks, num_servers)
        num_hosts = len(layout.kinds)
        num_without_workers = num_hosts - 1 - layout.homes[num_ranks - num_servers - 1]
        if part.build_with_servers is not None and (self.servers == "own" or num_without_workers):
            base = part.build_with_servers(num_hosts, num_without_workers)
        else:
            base = part.build(num_hosts)
        if self.kinds:
            base = apply_host_kinds(base, layout)
        if self.ranks_per_host == 1 and layout.homes[-1] == num_ranks - 1:
            return base
        base = replace(base, host_of=layout.homes.__getitem__)
        if self.link_within.is_free:
            return base
        return self._with_rank_links(base, num_ranks) if self.link_within.per_rank else self._with_loopbacks(base)

    def _with_rank_links(self, base: Topology, num_ranks: int) -> Topology:
        """Join the ranks of each host by a non-blocking switch, which messages between hosts do not cross."""
        first, num_hosts = len(base.links), len(base.hosts)
        host_ids = (*range(num_hosts), *map(base.host_of, range(num_ranks)))
        names = tuple(base.hosts[host] for host in host_ids)
        links = _rank_links(names[num_hosts:], self.link_within.capacity, self.link_within.latency)

        def route(src: int, dst: int) -> tuple[int, ...]:
            if host_ids[src] != host_ids[dst] or src == dst or min(src, dst) < num_hosts:
                return base.route(host_ids[src], host_ids[dst])
            return first + 2 * (src - num_hosts), first + 2 * (dst - num_hosts) + 1

        return replace(
            base,
            hosts=names,
            links=(*base.links, *links),
            route=route,
            relay_route=lambda end, is_upload: base.relay_route(host_ids[end], is_upload),
            host_of=lambda rank: num_hosts + rank,
            speeds=base.speeds and tuple(base.speeds[host] for host in host_ids),
            between_hosts=base,
        )

    def _with_loopbacks(self, base: Topology) -> Topology:
        """Add a loopback link to each host."""
        rate = self.link_within.capacity
        loopbacks = (Link(f"{host}.loopback", rate, self.link_within.latency, host, host) for host in base.hosts)
        first = len(base.links)
        return replace(
            base,
            links=(*base.links, *loopbacks),
            route=lambda src, dst: (first + src,) if src == dst else base.route(src, dst),
        )


@functools.lru_cache(maxsize=2)
def _rank_links(hosts: tuple[str, ...], rate: float, latency: float) -> tuple[Link, ...]:
    """Return both links of the rank on each of `hosts`; an estimate builds the same thousands dozens of times."""
    links = []
    for rank, host in enumerate(hosts):
        name, switch = f"rank{rank}", f"{host}.switch"
        links += [Link(f"{name}.out", rate, latency, name, switch), Link(f"{name}.in", rate, 0.0, switch, name)]
    return tuple(links)
