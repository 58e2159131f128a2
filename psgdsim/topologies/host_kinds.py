"""Heterogeneous hosts: their speeds, link bandwidths and roles."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Annotated, Final, NamedTuple

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Positive, Section
from psgdsim.base.units import Bandwidth
from psgdsim.topologies.base import Link, Topology
from psgdsim.topologies.roles import RELAY, SERVER, WORKER, Roles

HostCount = Annotated[int, Field(ge=1, le=100_000)]
_Rate = Annotated[Bandwidth, Field(gt=0)]


@also_called(keys={"upload": "uplink", "download": "downlink", "roles": "role", "slots": "ranks"})
class HostKind(Section):
    """A group of identical hosts."""

    count: HostCount | None = Field(description="the number of such hosts; null for all further ones")
    speed: Positive = Field(default=1.0, description="compute times are divided by it; 0.5 takes twice as long")
    uplink: _Rate | None = Field(default=None, description="bandwidth to the host's switch; null for the topology's")
    downlink: _Rate | None = Field(
        default=None, description="bandwidth from the host's switch; null for the topology's"
    )
    ranks: HostCount | None = Field(
        default=None, description="ranks on each, servers included; null for ranks_per_host workers, or one server"
    )
    role: Roles = Field(
        default=(WORKER,), description="what these hosts run: worker, server, relay, or a list such as [server, relay]"
    )


_DEFAULT_KIND: Final = HostKind(count=None)


class HostLayout(NamedTuple):
    """The hosts that a run uses, in order: the workers' hosts, the servers' hosts, the relay's host.

    Attributes:
        kinds: the kind of each host.
        homes: the host of each rank.
        relay: the host of the relay; None if no host has one.
    """

    kinds: list[HostKind]
    homes: list[int]
    relay: int | None


def check_kinds(kinds: Sequence[HostKind]) -> None:
    """Raise `ValueError` if the host kinds contradict each other."""
    counts = [kind.count for kind in kinds if RELAY in kind.role]
    if counts not in ([], [1]):
        raise ValueError("hosts.kinds: expected the role relay on one host, with count: 1; got it on several")
    for role in (WORKER, SERVER):
        if None in [kind.count for kind in kinds if role in kind.role][:-1]:
            raise ValueError(f"hosts.kinds: expected count: null only in the last kind of {role}s; got more after it")


def lay_out_hosts(
    kinds: Sequence[HostKind],
    num_workers: int,
    num_servers: int,
    *,
    ranks_per_host: int,
    are_servers_beside: bool,
    has_relay: bool,
) -> HostLayout:
    """Place ranks on the first eligible hosts, as a real run does with a hosts file."""
    used: list[HostKind] = []
    homes: list[int] = []

    def fill(hosts: Iterator[HostKind], num_ranks: int, default_slots: int) -> None:
        while len(homes) < num_ranks:
            used.append(next(hosts))
            slots = used[-1].ranks or default_slots
            homes.extend([len(used) - 1] * min(slots, num_ranks - len(homes)))

    worker_hosts = _hosts_with_role([*kinds, _DEFAULT_KIND], WORKER)
    fill(worker_hosts, num_workers, ranks_per_host)

    reserved = list(itertools.islice(_hosts_with_role(kinds, SERVER), num_servers))
    num_unreserved = max(0, num_servers - sum(kind.ranks or 1 for kind in reserved))
    if are_servers_beside:
        homes += [server % len(used) for server in range(num_unreserved)]
    elif used[-1].ranks is not None:
        homes += [homes[-1]] * min(num_unreserved, used[-1].ranks - homes.count(homes[-1]))
    fill(worker_hosts, num_workers + num_unreserved, 1)
    fill(iter(reserved), num_workers + num_servers, 1)

    relay = next(_hosts_with_role(kinds, RELAY), None)
    if relay is None or not has_relay:
        return HostLayout(used, homes, None)
    if relay not in used:
        used.append(relay)
    return HostLayout(used, homes, used.index(relay))


def _hosts_with_role(kinds: Sequence[HostKind], role: str) -> Iterator[HostKind]:
    """Yield the kind of each host that has a role."""
    for kind in kinds:
        if role in kind.role:
            yield from itertools.repeat(kind) if kind.count is None else [kind] * kind.count


def apply_host_kinds(base: Topology, layout: HostLayout) -> Topology:
    """Return a network with the layout's host speeds, host links and relay host.

    Raises:
        ValueError: a host has an `uplink` or a `downlink`, but not exactly one cable to a switch.
    """
    speeds = [kind.speed for kind in layout.kinds] + [1.0] * (len(base.hosts) - len(layout.kinds))
    topology = replace(base, speeds=tuple(speeds), links=_override_host_links(base, layout.kinds))
    relay = layout.relay
    if relay is None:
        return topology
    return replace(
        topology,
        relay_host=relay,
        relay_route=lambda host, is_upload: base.route(host, relay) if is_upload else base.route(relay, host),
    )


def _override_host_links(base: Topology, kinds: Sequence[HostKind]) -> tuple[Link, ...]:
    indices = defaultdict[tuple[str, str], list[int]](list)
    for index, link in enumerate(base.links):
        indices[link.src, "uplink"].append(index)
        indices[link.dst, "downlink"].append(index)
    links = list(base.links)
    switches = set(base.switches)
    for host, kind in zip(base.hosts, kinds, strict=False):
        if kind.uplink is None and kind.downlink is None:
            continue
        ups, downs = indices[host, "uplink"], indices[host, "downlink"]
        if len(ups) != 1 or len(downs) != 1 or links[ups[0]].dst not in switches:
            raise ValueError(
                f"hosts.kinds: expected uplink and downlink only for hosts with one full-duplex cable to a switch, as "
                f"in a star; got them for {host}, which has none or several: set its bandwidths in topology"
            )
        for index, rate in ((ups[0], kind.uplink), (downs[0], kind.downlink)):
            links[index] = replace(links[index], bandwidth=rate or links[index].bandwidth)
    return tuple(links)
