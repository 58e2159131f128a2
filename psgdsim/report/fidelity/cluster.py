"""The measured machines of a hosts file, and the equivalent `hosts` and `topology` of a scenario."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import groupby
from statistics import median, median_high
from typing import Any, Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.log import log_progress
from psgdsim.base.units import BANDWIDTH, SIZE, TIME, Dimension
from psgdsim.core.network_model import ETHERNET_MTU, LINUX_WINDOW
from psgdsim.report.fidelity.link_probe import MAX_BURST, HostLink, measure_links, measure_loopback
from psgdsim.report.fidelity.probing import as_worker_host
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.network import MIN_WAN_LATENCY
from psgdsim.scenario.cluster.hosts import Host, HostsFile
from psgdsim.scenario.cluster.placement import place_ranks
from psgdsim.scenario.yaml.writer import write_flow
from psgdsim.topologies.roles import RELAY, WORKER

RATE_TOLERANCE: Final = 0.04
"""A link within this share of the usual rate gets no separate key, so `topology.bandwidth` still applies."""

SATURATED_SHARE: Final = 0.9
"""A stream that reaches this share of the other machines' combined rate was limited by that rate."""

MAX_RECEIVERS: Final = 3

GUESS_PREFIX: Final = "# Guess: "
"""The prefix of a YAML comment about a value that could not be measured."""

_OPPOSITE: Final = {"uplink": "downlink", "downlink": "uplink"}


def format_quantity(dimension: Dimension, value: float) -> str:
    """Format a quantity for a scenario file, with three significant digits."""
    return dimension.format(float(f"{value:.3g}"))


@dataclass(frozen=True)
class MeasuredCluster:
    """Several machines with their links.

    Attributes:
        hosts: the machines in rank order. A machine is repeated if its ranks are not consecutive.
        links: the measured link of each machine, by name.
        loopback: the link between two ranks of one machine; None if each machine has one rank.
        speeds: the relative compute speed of each machine that takes ranks, by name.
        burst: how far apart a sender's simultaneous messages have ended [byte]; 0 if unknown.
        sample_time: the gradient time per additional sample, at speed 1 [s]; None if unknown.
    """

    hosts: HostsFile
    links: Mapping[str, HostLink]
    loopback: HostLink | None = None
    speeds: Mapping[str, float] = field(default_factory=dict)
    burst: float = 0.0
    sample_time: float | None = None

    @property
    def round_trip(self) -> float:
        """The usual round trip between two machines [s]."""
        return median(link.round_trip for link in self.links.values())

    @property
    def slowest_rate(self) -> float:
        """The lowest rate of any link [bit/s]."""
        return min(min(link.uplink, link.downlink) for link in self.links.values())

    def median_rate(self, direction: str) -> float:
        """Return the median `uplink` or `downlink` of the workers' machines [bit/s]."""
        return median_high(self.rate(host.name, direction) for host in self.hosts.with_role(WORKER))

    def rate(self, name: str, direction: str) -> float:
        """Return a machine's rate [bit/s]; use the faster direction if the peers could not saturate the link."""
        link = self.links[name]
        is_open = len(self.links) > 2 and self._is_lower_bound(name, direction)
        return max(link.uplink, link.downlink) if is_open else float(getattr(link, direction))

    def _is_lower_bound(self, name: str, direction: str) -> bool:
        others = sum(getattr(link, _OPPOSITE[direction]) for other, link in self.links.items() if other != name)
        return bool(getattr(self.links[name], direction) >= SATURATED_SHARE * others)

    def fan_out(self, names: Iterable[str]) -> list[str]:
        """Return the machine with the slowest uplink, followed by receivers whose downlinks can keep up."""
        sender, *others = sorted(dict.fromkeys(names), key=lambda name: self.links[name].uplink)
        receivers = [
            name for name in others if self.links[name].downlink >= SATURATED_SHARE * self.links[sender].uplink
        ]
        return [sender, *receivers[:MAX_RECEIVERS]]

    def socket_keys(self) -> dict[str, str]:
        """Return the keys of the section `network` for the measured properties of the hosts' sockets."""
        sizes = {
            "burst": min(self.burst, MAX_BURST),
            "send_buffer": max(link.send_buffer for link in self.links.values()),
        }
        return {key: format_quantity(SIZE, nbytes) for key, nbytes in sizes.items() if nbytes >= ETHERNET_MTU}

    def tcp_keys(self) -> dict[str, Any]:
        """Return the measured `network.tcp`. It has no `mtu`, because the measured rates are those of the payload."""
        links = self.links.values()
        window = max(link.single_rate * link.single_round_trip / 8 for link in links)
        is_limited = all(
            0 < link.single_rate < SATURATED_SHARE * min(link.uplink, *(other.downlink for other in links))
            for link in links
        )
        is_far = self.round_trip >= 2 * MIN_WAN_LATENCY  # between near machines, the CPU limits a connection
        if not (is_limited and is_far):
            window = max(window, LINUX_WINDOW)
        has_slow_start = any(link.idle_delay > link.single_round_trip > 0 for link in links)
        return {"window": format_quantity(SIZE, window), "slow_start": has_slow_start, "fair": True}

    def host_lines(self) -> Iterator[str]:
        """Yield the section `hosts` as YAML, with the measurements as comments."""
        yield from self._guess_comments()
        yield "hosts:"
        if self.loopback is not None:
            yield f"  loopback: {{bandwidth: {format_quantity(BANDWIDTH, self.loopback.uplink)}}}"
        yield "  kinds:"
        for host in self.hosts.hosts:
            link = self.links[host.name]
            measured = f"{format_quantity(BANDWIDTH, link.uplink)} up, {format_quantity(BANDWIDTH, link.downlink)} down"
            yield f"    # {host.name}: {measured}, round trip {format_quantity(TIME, link.round_trip)}"
            yield f"    - {write_flow(self._host_kind(host))}"
        room = median_high(host.num_slots for host in self.hosts.with_role(WORKER))
        further = {
            "count": None,
            **self._non_default_keys(room, {direction: self.median_rate(direction) for direction in _OPPOSITE}),
        }
        yield "    # Further hosts are like the median of the workers' hosts; of two in the middle, the faster."
        yield f"    - {write_flow(further)}"

    def _guess_comments(self) -> Iterator[str]:
        if names := [name for name, link in self.links.items() if link.has_stalled]:
            yield (
                f"{GUESS_PREFIX}the streams of {', '.join(names)} kept stalling, so the links may be faster than "
                "written. Calibrate again when the machines are idle."
            )
        for direction in _OPPOSITE:
            if names := [name for name in self.links if self._is_lower_bound(name, direction)]:
                yield (
                    f"{GUESS_PREFIX}the other hosts together did not fill the {direction} of {', '.join(names)}. "
                    "It may be faster than written, which matters with more hosts."
                )

    def _host_kind(self, host: Host) -> dict[str, Any]:
        share = host.num_slots / sum(other.num_slots for other in self.hosts.hosts if other.name == host.name)
        rates = {direction: share * self.rate(host.name, direction) for direction in _OPPOSITE}
        speed = {"speed": float(f"{self.speeds[host.name]:.3g}")} if host.name in self.speeds else {}
        role = {} if host.role == (WORKER,) else {"role": list(host.role)}
        return {"count": 1, **role, **speed, **self._non_default_keys(host.num_slots, rates)}

    def _non_default_keys(self, room: int, rates: Mapping[str, float]) -> dict[str, Any]:
        usual = self.median_rate("downlink")
        unusual = {name: rate for name, rate in rates.items() if not math.isclose(rate, usual, rel_tol=RATE_TOLERANCE)}
        ranks = {"ranks": room} if room > 1 else {}
        return {**ranks, **{name: format_quantity(BANDWIDTH, rate) for name, rate in unusual.items()}}


def measure_cluster(resolved: Scenario, hosts: HostsFile) -> MeasuredCluster | None:
    """Measure the links of a hosts file; None if no message would cross a link, or if links are emulated."""
    if resolved.real.relay is not None:
        raise ScenarioError(
            f"real.relay: expected null; got local. To measure this machine's link, add it to {hosts.source} with the "
            "role relay"
        )
    ordered = _in_order_of_ranks(resolved, hosts)
    distinct = {host.name: host for host in ordered.hosts}
    if len(distinct) < 2 or resolved.real.emulate != "none":
        return None
    log_progress(f"measuring the links of {len(distinct)} machines")
    links = measure_links(resolved, replace(hosts, hosts=tuple(distinct.values())))
    return MeasuredCluster(ordered, links, measure_loopback(resolved, ordered))


def _in_order_of_ranks(resolved: Scenario, hosts: HostsFile) -> HostsFile:
    """Return machines that take ranks in order, as `hosts.kinds` does, for a file that names the ranks of each."""
    if not hosts.is_pinned:
        return hosts
    spans = [(host, len(list(ranks))) for host, ranks in groupby(place_ranks(resolved, hosts))]
    ordered = [as_worker_host(host, num) for host, num in spans]
    if (relay := hosts.relay) is not None:
        index = next((i for i, host in enumerate(ordered) if host.name == relay.name), None)
        if index is None:
            ordered.append(as_worker_host(relay, 1).model_copy(update={"role": (RELAY,)}))
        else:
            ordered[index] = ordered[index].model_copy(update={"role": (WORKER, RELAY)})
    return replace(hosts, hosts=tuple(ordered))
