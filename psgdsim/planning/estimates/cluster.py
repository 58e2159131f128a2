"""Sites of machines with GPUs, from a few options and stated defaults."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value, name_hint
from psgdsim.base.output.wording import setting_advice
from psgdsim.base.units import BANDWIDTH, THROUGHPUT, TIME
from psgdsim.core.compute_times.devices import DATA_SHEETS, DeviceName
from psgdsim.core.network_model import TCP_PRESETS
from psgdsim.planning.estimates.arguments import argument_error, option_name, read_positive_int, read_quantity
from psgdsim.scenario.fields import MAX_WORLD_SIZE
from psgdsim.scenario.warnings.long_links import MIN_WAN_ROUND_TRIP

GPUS_PER_MACHINE: Final = 8

_MAKERS: Final = "nvidia|tesla|geforce|amd|instinct|google"

MAX_NIC_BANDWIDTH: Final = 400e9
"""The cap on the bandwidth of a machine's link [bit/s]; docs/evidence/time.md has the fit and its test."""

GPU_LATENCY: Final = 2e-6
LAN_LATENCY: Final = 5e-6
WAN_LATENCY: Final = 20e-3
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
class GpuCluster:
    """`sites` of `gpus` each. Bandwidths are in bit/s and as stated, and latencies are one-way [s]."""

    sites: int
    gpus: int
    per_machine: int
    device: DeviceName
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
    def _nic_bandwidth(self) -> str:
        return BANDWIDTH.format(min(self.machine_bandwidth, MAX_NIC_BANDWIDTH))

    @property
    def _gpu_bandwidth(self) -> str:
        return THROUGHPUT.format(DATA_SHEETS[self.device].link)

    def keys(self) -> dict[str, Any]:
        """Return the scenario keys that describe the cluster."""
        loopback = {"bandwidth": self._gpu_bandwidth, "latency": TIME.format(GPU_LATENCY), "per_rank": True}
        return {
            "world_size": self.sites * self.gpus,
            "hosts": {"ranks_per_host": self.per_machine, "loopback": loopback} if self.per_machine > 1 else {},
            "topology": self._topology_keys(),
            "network": {"tcp": self.tcp or (WARM_NCCL if 2 * self.latency >= MIN_WAN_ROUND_TRIP else "none")},
        }

    def _topology_keys(self) -> dict[str, Any]:
        if self.sites == 1:
            return {"kind": "star", "bandwidth": self._nic_bandwidth, "latency": TIME.format(self.machine_latency)}
        return {
            "kind": "wan",
            "sites": self.sites,
            "hosts_per_site": self.gpus // self.per_machine,
            "bandwidth": BANDWIDTH.format(self.site_bandwidth),
            "latency": TIME.format(self.site_latency),
            "per_site": True,
            "local_bandwidth": self._nic_bandwidth,
            "local_latency": TIME.format(self.machine_latency / 2),
        }

    def title(self) -> str:
        """Describe the cluster in a few words."""
        gpus = f"{self.gpus:,} {self.device}"
        if self.per_machine < min(GPUS_PER_MACHINE, self.gpus):
            gpus += f", {self.per_machine} per machine"
        return gpus if self.sites == 1 else f"{self.sites} sites of {gpus}"

    def assumptions(self) -> dict[str, str]:
        """Return the assumptions about the cluster, by scenario key."""
        inner = f", each with {self._gpu_bandwidth} to the others" if self.per_machine > 1 else ""
        return {
            "hosts": f"{self.per_machine} {self.device} per machine{inner} ({option_name('gpus_per_machine')}).",
            "topology": self._describe_sites() + self._describe_machines(),
            "network": f"{self._describe_tcp()} ({option_name('tcp')}).",
        }

    def _describe_sites(self) -> str:
        if self.sites == 1:
            return ""
        link = f"{BANDWIDTH.format(self.site_bandwidth)} in each direction ({option_name('bandwidth')})"
        distance = f"{TIME.format(self.site_latency)} from the others, one way ({option_name('latency')})"
        return f"Each site has one link of {link}, and is {distance}. "

    @property
    def _machine_key(self) -> str:
        return "bandwidth" if self.sites == 1 else "local_bandwidth"

    def _describe_machines(self) -> str:
        latency = TIME.format(self.machine_latency)
        return f"Each machine has {self._nic_bandwidth} ({option_name(self._machine_key)}), with {latency} one way."

    def warning(self) -> str | None:
        """Return a note if the machines' stated bandwidth was capped at `MAX_NIC_BANDWIDTH`."""
        if self.machine_bandwidth <= MAX_NIC_BANDWIDTH or self.sites * self.gpus == self.per_machine:
            return None
        stated = BANDWIDTH.format(self.machine_bandwidth)
        advice = setting_advice(f"topology.{self._machine_key}", stated.replace(" ", ""))
        return (
            f"Note: each machine's {stated} count as {self._nic_bandwidth} here. Of two measured clusters with such "
            f"links, one got no more. If your collectives reach the whole rate, give {advice}."
        )

    def _describe_tcp(self) -> str:
        if self.tcp is not None:
            return f"The TCP preset {self.tcp}"
        if 2 * self.latency < MIN_WAN_ROUND_TRIP:
            return "No TCP window, as with RDMA"
        return (
            "TCP as in NCCL: 16 streams between two GPUs, with windows of 3 MiB that stay open. A ring has 4 MiB in "
            "flight per GPU, so small sites may not fill a long link"
        )


def read_cluster(options: ClusterOptions) -> GpuCluster:
    """Build a cluster from the options, or raise `ScenarioError`."""
    sites = read_positive_int("sites", options.sites, 1)
    gpus = read_positive_int("gpus", options.gpus, GPUS_PER_MACHINE)
    if sites * gpus > MAX_WORLD_SIZE:
        raise argument_error("gpus", f"expected at most {MAX_WORLD_SIZE:,} in all sites together; got {sites * gpus:,}")
    if options.tcp is not None and str(options.tcp) not in TCP_PRESETS:
        raise argument_error("tcp", f"expected one of {', '.join(TCP_PRESETS)}; got {format_value(options.tcp)}")
    return GpuCluster(
        sites,
        gpus,
        _read_gpus_per_machine(options, gpus),
        _read_device(options.device),
        *_read_links(options, sites),
        options.tcp,
    )


def _read_gpus_per_machine(options: ClusterOptions, gpus: int) -> int:
    usual = max(num for num in range(1, GPUS_PER_MACHINE + 1) if gpus % num == 0)
    num = read_positive_int("gpus_per_machine", options.gpus_per_machine, usual)
    if gpus % num:
        raise argument_error("gpus_per_machine", f"expected a divisor of the GPUs per site, {gpus}; got {num}")
    return num


def _read_device(value: str | None) -> DeviceName:
    """Return a device, also by a name such as `NVIDIA A100-SXM4-80GB` if that is the variant in the data sheet."""
    text = str(value or "h100").lower()
    hint = name_hint(text, DATA_SHEETS)
    for name, sheet in DATA_SHEETS.items():
        model, size = "[-_ ]?".join(name.replace("_", "")), f"{sheet.memory / 1e9:g}"
        if re.fullmatch(rf"(?:{_MAKERS}|[-_ ])*{model}(?:sxm\d?|hbm\de?|{size} ?gi?b?|[-_ ])*", text):
            return name
        if re.search(rf"(?<![a-z\d]){model}(?![a-z\d])", text):
            hint = f"the closest is {name!r}, with {size} GB and {sheet.peak / 1e12:g} TFLOP/s"
    raise argument_error("device", f"unknown device {format_value(value)}; {hint}")


def _read_links(options: ClusterOptions, sites: int) -> tuple[float, float, float, float]:
    """Return a machine's bandwidth and latency, then a site's bandwidth and latency."""
    bandwidth = _read_bandwidth("bandwidth", options.bandwidth, SITE_BANDWIDTH if sites > 1 else MAX_NIC_BANDWIDTH)
    latency = read_quantity("latency", options.latency, TIME, WAN_LATENCY if sites > 1 else LAN_LATENCY)
    if sites > 1:
        return (
            _read_bandwidth("local_bandwidth", options.local_bandwidth, MAX_NIC_BANDWIDTH),
            LAN_LATENCY,
            bandwidth,
            latency,
        )
    if options.local_bandwidth is not None:
        raise argument_error(
            "local_bandwidth", f"expected several sites; in one, {option_name('bandwidth')} is each machine's"
        )
    return bandwidth, latency, bandwidth, latency


def _read_bandwidth(name: str, value: str | None, default: float) -> float:
    if not (bandwidth := read_quantity(name, value, BANDWIDTH, default)):
        raise argument_error(name, f"expected more than 0 bit/s; got {format_value(value)}")
    return bandwidth
