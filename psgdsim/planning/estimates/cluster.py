"""Sites of machines with GPUs, from a few options and stated defaults."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import nearest, shown
from psgdsim.base.units import BANDWIDTH, THROUGHPUT, TIME
from psgdsim.base.wording import setting_advice
from psgdsim.core.compute_times.devices import DATA_SHEETS, Device
from psgdsim.core.network_model import TCP_PRESETS
from psgdsim.planning.estimates.arguments import option, read_quantity, read_whole, refused
from psgdsim.scenario.fields import MAX_WORLD_SIZE
from psgdsim.scenario.warnings.long_links import NEAR

PER_MACHINE: Final = 8

_MAKERS: Final = "nvidia|tesla|geforce|amd|instinct|google"

REACHED: Final = 400e9
"""The most that a machine's link counts for [bit/s]; docs/evidence/time.md has the fit and its test."""

WITHIN_MACHINE: Final = 2e-6
WITHIN_SITE: Final = 5e-6
BETWEEN_SITES: Final = 20e-3
"""One-way latencies [s]."""

SITE_BANDWIDTH: Final = 10e9

WARM_NCCL: Final = {"window": "3 MiB", "streams": 16, "mtu": 1500, "chunks_in_flight": 2}
"""The preset `nccl` without slow start, which a scenario would apply to NVLink and RDMA as well."""


class ClusterOptions(NamedTuple):
    """The arguments of `estimate` that describe the machines; None for a default."""

    sites: int | None = None
    gpus: int | None = None
    gpus_per_machine: int | None = None
    device: str | None = None
    bandwidth: str | None = None
    latency: str | None = None
    local_bandwidth: str | None = None
    tcp: str | None = None


@dataclass(frozen=True)
class Cluster:
    """`sites` of `gpus` each. Bandwidths are in bit/s and as stated, and latencies are one-way [s]."""

    sites: int
    gpus: int
    per_machine: int
    device: Device
    machine_bandwidth: float
    machine_latency: float
    site_bandwidth: float
    site_latency: float
    tcp: str | None

    @property
    def latency(self) -> float:
        """The one-way latency of the longest route [s]."""
        return self.site_latency if self.sites > 1 else self.machine_latency

    @property
    def _reached(self) -> str:
        return BANDWIDTH.format(min(self.machine_bandwidth, REACHED))

    @property
    def _inner(self) -> str:
        return THROUGHPUT.format(DATA_SHEETS[self.device].link)

    def one_site(self) -> Cluster:
        """Return one of the sites."""
        return replace(self, sites=1)

    def keys(self) -> dict[str, Any]:
        """Return the scenario keys that describe the cluster."""
        loopback = {"bandwidth": self._inner, "latency": TIME.format(WITHIN_MACHINE), "per_rank": True}
        return {
            "world_size": self.sites * self.gpus,
            "hosts": {"ranks_per_host": self.per_machine, "loopback": loopback} if self.per_machine > 1 else {},
            "topology": self._topology(),
            "network": {"tcp": self.tcp or (WARM_NCCL if 2 * self.latency >= NEAR else "none")},
        }

    def _topology(self) -> dict[str, Any]:
        if self.sites == 1:
            return {"kind": "star", "bandwidth": self._reached, "latency": TIME.format(self.machine_latency)}
        return {
            "kind": "wan",
            "sites": self.sites,
            "hosts_per_site": self.gpus // self.per_machine,
            "bandwidth": BANDWIDTH.format(self.site_bandwidth),
            "latency": TIME.format(self.site_latency),
            "per_site": True,
            "local_bandwidth": self._reached,
            "local_latency": TIME.format(self.machine_latency / 2),
        }

    def title(self) -> str:
        """Describe the cluster in a few words."""
        gpus = f"{self.gpus:,} {self.device}"
        if self.per_machine < min(PER_MACHINE, self.gpus):
            gpus += f", {self.per_machine} per machine"
        return gpus if self.sites == 1 else f"{self.sites} sites of {gpus}"

    def assumptions(self) -> dict[str, str]:
        """Return the assumptions about the cluster, by scenario key."""
        inner = f", each with {self._inner} to the others" if self.per_machine > 1 else ""
        return {
            "hosts": f"{self.per_machine} {self.device} per machine{inner} ({option('gpus_per_machine')}).",
            "topology": self._of_sites() + self._of_machines(),
            "network": f"{self._of_tcp()} ({option('tcp')}).",
        }

    def _of_sites(self) -> str:
        if self.sites == 1:
            return ""
        link = f"{BANDWIDTH.format(self.site_bandwidth)} in each direction ({option('bandwidth')})"
        distance = f"{TIME.format(self.site_latency)} from the others, one way ({option('latency')})"
        return f"Each site has one link of {link}, and is {distance}. "

    @property
    def _machine_key(self) -> str:
        return "bandwidth" if self.sites == 1 else "local_bandwidth"

    def _of_machines(self) -> str:
        latency = TIME.format(self.machine_latency)
        return f"Each machine has {self._reached} ({option(self._machine_key)}), with {latency} one way."

    def warning(self) -> str | None:
        """Return a note if the machines' stated bandwidth was capped at `MAX_NIC_BANDWIDTH`."""
        if self.machine_bandwidth <= REACHED or self.sites * self.gpus == self.per_machine:
            return None
        stated = BANDWIDTH.format(self.machine_bandwidth)
        advice = setting_advice(f"topology.{self._machine_key}", stated.replace(" ", ""))
        return (
            f"Note: each machine's {stated} count as {self._reached} here. Of two measured clusters with such links, "
            f"one got no more. If your collectives reach the whole rate, give {advice}."
        )

    def _of_tcp(self) -> str:
        if self.tcp is not None:
            return f"The TCP preset {self.tcp}"
        if 2 * self.latency < NEAR:
            return "No TCP window, as with RDMA"
        return (
            "TCP as in NCCL: 16 streams between two GPUs, with windows of 3 MiB that stay open. A ring has 4 MiB in "
            "flight per GPU, so small sites may not fill a long link"
        )


def read_cluster(given: ClusterOptions) -> Cluster:
    """Build a cluster from the options, or raise `ScenarioError`."""
    sites = read_whole("sites", given.sites, 1)
    gpus = read_whole("gpus", given.gpus, PER_MACHINE)
    if sites * gpus > MAX_WORLD_SIZE:
        raise refused("gpus", f"expected at most {MAX_WORLD_SIZE:,} in all sites together; got {sites * gpus:,}")
    if given.tcp is not None and str(given.tcp) not in TCP_PRESETS:
        raise refused("tcp", f"expected one of {', '.join(TCP_PRESETS)}; got {shown(given.tcp)}")
    return Cluster(sites, gpus, _per_machine(given, gpus), _device(given.device), *_links(given, sites), given.tcp)


def _per_machine(given: ClusterOptions, gpus: int) -> int:
    usual = max(num for num in range(1, PER_MACHINE + 1) if gpus % num == 0)
    num = read_whole("gpus_per_machine", given.gpus_per_machine, usual)
    if gpus % num:
        raise refused("gpus_per_machine", f"expected a divisor of the GPUs per site, {gpus}; got {num}")
    return num


def _device(given: str | None) -> Device:
    """Return a device, also by a name such as `NVIDIA A100-SXM4-80GB` if that is the variant in its data sheet."""
    text = str(given or "h100").lower()
    hint = nearest(text, DATA_SHEETS)
    for name, sheet in DATA_SHEETS.items():
        model, size = "[-_ ]?".join(name.replace("_", "")), f"{sheet.memory / 1e9:g}"
        if re.fullmatch(rf"(?:{_MAKERS}|[-_ ])*{model}(?:sxm\d?|hbm\de?|{size} ?gi?b?|[-_ ])*", text):
            return name
        if re.search(rf"(?<![a-z\d]){model}(?![a-z\d])", text):
            hint = f"the closest is {name!r}, with {size} GB and {sheet.peak / 1e12:g} TFLOP/s"
    raise refused("device", f"unknown device {shown(given)}; {hint}")


def _links(given: ClusterOptions, sites: int) -> tuple[float, float, float, float]:
    """Return the bandwidth and the latency of a machine, and those of a site."""
    bandwidth = _bandwidth("bandwidth", given.bandwidth, SITE_BANDWIDTH if sites > 1 else REACHED)
    latency = read_quantity("latency", given.latency, TIME, BETWEEN_SITES if sites > 1 else WITHIN_SITE)
    if sites > 1:
        return _bandwidth("local_bandwidth", given.local_bandwidth, REACHED), WITHIN_SITE, bandwidth, latency
    if given.local_bandwidth is not None:
        raise refused("local_bandwidth", f"expected several sites; in one, {option('bandwidth')} is each machine's")
    return bandwidth, latency, bandwidth, latency


def _bandwidth(name: str, given: str | None, default: float) -> float:
    if not (bandwidth := read_quantity(name, given, BANDWIDTH, default)):
        raise refused(name, f"expected more than 0 bit/s; got {shown(given)}")
    return bandwidth
