"""Sites of machines with GPUs, from a few options and stated defaults."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeVar

from psgdsim.base.errors import format_value
from psgdsim.base.units import BANDWIDTH, THROUGHPUT, TIME
from psgdsim.core.network_model import TCP_PRESETS
from psgdsim.planning.estimates.arguments import (
    argument_error,
    option_name,
    read_by_site,
    read_positive_int,
    read_positive_quantity,
    read_quantity,
    split_by_site,
)
from psgdsim.planning.estimates.gpu_types import GpuType, read_gpu_type
from psgdsim.scenario.building.network import MIN_WAN_LATENCY
from psgdsim.scenario.fields import MAX_WORLD_SIZE
from psgdsim.topologies.placement import MACHINE_BANDWIDTH

T = TypeVar("T")

GPUS_PER_MACHINE: Final = 8

SITE_BANDWIDTH: Final = 10e9

LAN_LATENCY: Final = 5e-6
WAN_LATENCY: Final = 20e-3
"""One-way latencies [s]."""

WARM_NCCL: Final = {"window": "3 MiB", "streams": 16, "mtu": 1500, "chunks_in_flight": 2}
"""The preset `nccl` without slow start, which a scenario would apply to RDMA within a site as well."""

_BY_SITE: Final = ("gpus", "device", "tflops", "memory", "bandwidth")


class ClusterOptions(NamedTuple):
    """The arguments of `estimate` that describe the machines; None for a default."""

    sites: int | None = None
    gpus: object = None
    gpus_per_machine: int | None = None
    device: object = None
    tflops: object = None
    memory: object = None
    bandwidth: object = None
    latency: str | None = None
    local_bandwidth: str | None = None
    tcp: str | None = None


class ClusterSite(NamedTuple):
    """The GPUs of a data centre, and the bandwidth of its link to the others [bit/s]."""

    gpus: int
    gpu: GpuType
    bandwidth: float


@dataclass(frozen=True)
class GpuCluster:
    """Sites of machines with `per_machine` GPUs each. Bandwidths are in bit/s, and latencies are one-way [s]."""

    sites: tuple[ClusterSite, ...]
    per_machine: int
    machine_bandwidth: float
    machine_latency: float
    site_latency: float
    tcp: str | None

    @property
    def world_size(self) -> int:
        """The number of all GPUs."""
        return sum(site.gpus for site in self.sites)

    @property
    def memory(self) -> float:
        """The capacity of the smallest GPU [byte]; infinite if unknown."""
        return min(site.gpu.sheet.memory for site in self.sites)

    @property
    def machine_key(self) -> str:
        """The topology's key, and the argument, for the bandwidth of a machine's link."""
        return "bandwidth" if len(self.sites) == 1 else "local_bandwidth"

    @property
    def _has_long_links(self) -> bool:
        return (self.site_latency if len(self.sites) > 1 else self.machine_latency) >= MIN_WAN_LATENCY

    @property
    def _gpu_bandwidth(self) -> str:
        return THROUGHPUT.format(min(site.gpu.sheet.link for site in self.sites))

    def keys(self, speeds: Sequence[float] = ()) -> dict[str, Any]:
        """Return the scenario keys that describe the cluster, given how fast each site computes."""
        return {
            "world_size": self.world_size,
            "hosts": self._hosts_keys(speeds),
            "topology": self._topology_keys(),
            "network": {"tcp": self.tcp or (WARM_NCCL if self._has_long_links else "none")},
        }

    def _hosts_keys(self, speeds: Sequence[float]) -> dict[str, Any]:
        loopback = {"bandwidth": self._gpu_bandwidth}
        keys: dict[str, Any] = (
            {"ranks_per_host": self.per_machine, "loopback": loopback} if self.per_machine > 1 else {}
        )
        if len(set(speeds)) > 1:
            keys["kinds"] = [
                {"count": site.gpus // self.per_machine, "speed": float(f"{speed:.4g}")}
                for site, speed in zip(self.sites, speeds, strict=True)
            ]
        return keys

    def _topology_keys(self) -> dict[str, Any]:
        machine_bandwidth = BANDWIDTH.format(self.machine_bandwidth)
        if len(self.sites) == 1:
            return {"kind": "star", "bandwidth": machine_bandwidth, "latency": TIME.format(self.machine_latency)}
        return {
            "kind": "wan",
            "sites": len(self.sites),
            "hosts_per_site": _one_or_each(site.gpus // self.per_machine for site in self.sites),
            "bandwidth": _one_or_each(BANDWIDTH.format(site.bandwidth) for site in self.sites),
            "latency": TIME.format(self.site_latency),
            "per_site": True,
            "local_bandwidth": machine_bandwidth,
            "local_latency": TIME.format(self.machine_latency / 2),
        }

    def title(self) -> str:
        """Describe the cluster in a few words."""
        gpus = _in_words(f"{site.gpus:,} {site.gpu}" for site in self.sites)
        if self.per_machine < min(GPUS_PER_MACHINE, max(site.gpus for site in self.sites)):
            gpus += f", {self.per_machine} per machine"
        return gpus if len(self.sites) == 1 else f"{len(self.sites)} sites of {gpus}"

    def warning(self) -> str | None:
        """Return a note if the sizes of the sites force small machines and islands on all of them."""
        sizes = [site.gpus for site in self.sites]
        if (common := math.gcd(*sizes)) >= min(*sizes, GPUS_PER_MACHINE):
            return None
        return (
            f"Machines and islands are all alike, so sites of {_in_words(map(str, sizes))} GPUs allow only {common} in "
            "each. With multiples of the smallest site, they are larger."
        )

    def assumptions(self) -> dict[str, str]:
        """Return the assumptions about the cluster, by scenario key."""
        inner = f", each with {self._gpu_bandwidth} to the others" if self.per_machine > 1 else ""
        return {
            "hosts": f"GPUs per machine: {self.per_machine}{inner} ({option_name('gpus_per_machine')}).",
            "topology": self._describe_sites() + self._describe_machines(),
            "network": f"{self._describe_tcp()} ({option_name('tcp')}).",
        }

    def _describe_sites(self) -> str:
        if len(self.sites) == 1:
            return ""
        rates = _in_words(BANDWIDTH.format(site.bandwidth) for site in self.sites)
        distance = f"{TIME.format(self.site_latency)} from the others, one way ({option_name('latency')})"
        return f"Each site has one link, of {rates} in each direction ({option_name('bandwidth')}), and is {distance}. "

    def _describe_machines(self) -> str:
        bandwidth, latency = BANDWIDTH.format(self.machine_bandwidth), TIME.format(self.machine_latency)
        return f"Each machine has {bandwidth} ({option_name(self.machine_key)}), with {latency} one way."

    def _describe_tcp(self) -> str:
        if self.tcp is not None:
            return f"The TCP preset {self.tcp}"
        if not self._has_long_links:
            return "No TCP window, as with RDMA"
        return (
            "TCP as in NCCL: 16 streams between two GPUs, with windows of 3 MiB that stay open. A ring has 4 MiB in "
            "flight per GPU, so small sites may not fill a long link"
        )


def _one_or_each(values: Iterable[T]) -> T | list[T]:
    listed = list(values)
    return listed[0] if len(set(listed)) == 1 else listed


def _in_words(texts: Iterable[str]) -> str:
    listed = _one_or_each(texts)
    return listed if isinstance(listed, str) else f"{', '.join(listed[:-1])} and {listed[-1]}"


def read_cluster(options: ClusterOptions, least_sites: int = 1) -> GpuCluster:
    """Build a cluster from the options, or raise `ScenarioError`; other arguments have named `least_sites` sites."""
    listed = max(least_sites, *(len(split_by_site(name, getattr(options, name))) for name in _BY_SITE))
    num_sites = read_positive_int("sites", options.sites, listed)
    if num_sites > MAX_WORLD_SIZE:
        raise argument_error("sites", f"expected at most {MAX_WORLD_SIZE:,}; got {num_sites:,}")
    columns = [read_by_site(name, getattr(options, name), num_sites) for name in _BY_SITE]
    bandwidth = SITE_BANDWIDTH if num_sites > 1 else MACHINE_BANDWIDTH
    sites = tuple(_read_site(*values, default_bandwidth=bandwidth) for values in zip(*columns, strict=True))
    if (total := sum(site.gpus for site in sites)) > MAX_WORLD_SIZE:
        raise argument_error("gpus", f"expected at most {MAX_WORLD_SIZE:,} in all sites together; got {total:,}")
    if options.tcp is not None and str(options.tcp) not in TCP_PRESETS:
        raise argument_error("tcp", f"expected one of {', '.join(TCP_PRESETS)}; got {format_value(options.tcp)}")
    return GpuCluster(sites, _read_gpus_per_machine(options, sites), *_read_links(options, sites), options.tcp)


def _read_site(*values: object, default_bandwidth: float) -> ClusterSite:
    gpus, device, tflops, memory, bandwidth = values
    return ClusterSite(
        read_positive_int("gpus", gpus, GPUS_PER_MACHINE),
        read_gpu_type(device, tflops, memory),
        read_positive_quantity("bandwidth", bandwidth, BANDWIDTH, default_bandwidth),
    )


def _read_gpus_per_machine(options: ClusterOptions, sites: Sequence[ClusterSite]) -> int:
    common = math.gcd(*(site.gpus for site in sites))
    usual = max(num for num in range(1, GPUS_PER_MACHINE + 1) if common % num == 0)
    num = read_positive_int("gpus_per_machine", options.gpus_per_machine, usual)
    if common % num:
        sizes = _in_words(str(site.gpus) for site in sites)
        raise argument_error("gpus_per_machine", f"expected a divisor of the GPUs per site, {sizes}; got {num}")
    return num


def _read_links(options: ClusterOptions, sites: Sequence[ClusterSite]) -> tuple[float, float, float]:
    """Return a machine's bandwidth and latency, and the latency between sites."""
    if len(split_by_site("latency", options.latency)) > 1:
        raise argument_error("latency", f"expected one for all sites; got {format_value(options.latency)}")
    latency = read_quantity("latency", options.latency, TIME, WAN_LATENCY if len(sites) > 1 else LAN_LATENCY)
    if len(sites) > 1:
        local = read_positive_quantity("local_bandwidth", options.local_bandwidth, BANDWIDTH, MACHINE_BANDWIDTH)
        return local, LAN_LATENCY, latency
    if options.local_bandwidth is not None:
        raise argument_error(
            "local_bandwidth", f"expected several sites; in one, {option_name('bandwidth')} is each machine's"
        )
    return sites[0].bandwidth, latency, latency
