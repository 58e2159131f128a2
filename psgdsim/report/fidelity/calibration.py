"""Measure the machine parameters that the simulator needs, and write a file that scenarios can include."""

from __future__ import annotations

import math
import os
import platform
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import numpy as np

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.log import log_progress, messages_to, muted
from psgdsim.base.system.limits import num_cores
from psgdsim.base.units import BANDWIDTH, SIZE, THROUGHPUT, TIME, Dimension
from psgdsim.core.trace import Outcome
from psgdsim.real.launchers.launch import ensure_fork_server
from psgdsim.real.launchers.ray_cluster import find_hosts
from psgdsim.report.fidelity.cluster import MeasuredCluster, format_quantity, measure_cluster
from psgdsim.report.fidelity.job.timing import TIMING_OVERRIDES
from psgdsim.report.fidelity.pairs import Source, folder_for
from psgdsim.report.fidelity.probe import BURST, ProbeTimings, Quartiles, measure_machines, measure_timings
from psgdsim.runs.results import StoredRun
from psgdsim.runs.run import run
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.placement import place_ranks, ranks_fit
from psgdsim.scenario.experiment import build
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.schema import NULL_IN_REAL_MODE
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.yaml.writer import write_flow
from psgdsim.sim.run import run_clock

TARGET_SECONDS: Final = 2.0
"""The target duration of the calibration run, by a first estimate [s]."""

STEP_RANGE: Final = (4, 200)
"""The minimum and maximum number of steps."""

NORMAL_QUARTILES: Final = 1.349
"""How many standard deviations apart the quartiles of a normal distribution are."""

_IDEAL_NETWORK: Final = (
    "topology={kind: star, bandwidth: null, latency: 0 s}",
    "hosts={}",
    "network={tcp: none}",
    "server_rate=null",
)


@dataclass(frozen=True)
class MessageCost:
    """The cost of messages: CPU time at each end [s], latency [s], and bandwidths [bit/s]."""

    cpu: float
    latency: float
    alone: Quartiles
    together: Quartiles

    @classmethod
    def from_timings(cls, timings: ProbeTimings) -> MessageCost:
        """Fit the costs: a message takes cpu + latency + bits / bandwidth + cpu; each next one in a burst adds cpu."""
        one_way = timings.round_trip.median / 2
        cpu = min(max(0.0, timings.burst.median - 2 * one_way) / (BURST - 1), one_way / 2)

        def bandwidth(times: Quartiles, besides: float) -> Quartiles:
            # When latency dominates the transmission time, noise must not make that time negative.
            share = max(1 - besides / times.median, 0.01)
            return Quartiles(*(8 * timings.nbytes / (share * time) for time in reversed(times)))

        return cls(
            max(cpu, timings.handling.median / 2),
            one_way - 2 * cpu,
            bandwidth(timings.send_alone, 2 * one_way),
            bandwidth(timings.send_together, one_way),
        )


@dataclass(frozen=True)
class MachineCalibration:
    """The measurements; `str()` gives the file for scenarios to include.

    Attributes:
        scenario: the scenario used for measuring.
        where: the machines and the date.
        timings: of single messages and gradients.
        batch: a worker's compute time per batch, including updates and sums [s].
        codec_rate: of encoding and decoding [byte/s]; None if nothing was coded.
        speeds: each worker's speed relative to `batch`; only for a hosts file with one machine.
        server_rate: of the sums and updates of servers [byte/s]; None without any.
        cluster: the links and speeds of the machines, if there are several.
        own_tcp: the scenario's own `network.tcp`, which the file keeps; None if it has left the choice open.
    """

    scenario: Scenario
    where: str
    timings: ProbeTimings
    batch: Quartiles
    codec_rate: Quartiles | None
    speeds: Sequence[float] = ()
    server_rate: Quartiles | None = None
    cluster: MeasuredCluster | None = None
    own_tcp: Any = None

    def __str__(self) -> str:
        resolved = self.scenario
        parts = (
            f"{resolved.world_size} workers, {resolved.model.kind}, {resolved.strategy.kind}, codec "
            f"{resolved.codec.kind}"
        )
        head = [
            f"# Measured {self.where},",
            f"# with scenario {resolved.name}: {parts}.",
            "# Medians, and quartiles in brackets.",
        ]
        if self.cluster is None:
            head.insert(
                2, f"# They hold only for world_size: {resolved.world_size}; calibrate with --hosts for others."
            )
        return "\n".join([*head, "", *self._compute_lines(), "", *self._network_lines(), ""])

    def _compute_lines(self) -> Iterator[str]:
        batch, rows = self.batch, _worker_batch_size(self.scenario)
        alone, together = self.timings.gradient_alone, self.timings.gradient_together
        yield (
            f"# A gradient alone: {_format_quartiles(TIME, alone)}, {format_quantity(TIME, alone.median / rows)} per "
            "row."
        )
        yield (
            f"# While all compute: {_format_quartiles(TIME, together)}, {together.median / alone.median:.2f} times as "
            "long."
        )
        yield f"# In the scenario, with sums and updates: {_format_quartiles(TIME, batch)}."
        sigma = max(0.001, math.log(batch.high / batch.low) / NORMAL_QUARTILES)
        yield f"compute: {{kind: lognormal, {self._batch_time(rows)}, sigma: {sigma:.3f}, rows: {rows}}}"
        if self.codec_rate is not None:
            yield f"# Encoding and decoding: {_format_quartiles(THROUGHPUT, self.codec_rate)}."
        yield (
            f"codec_rate: {'auto' if self.codec_rate is None else format_quantity(THROUGHPUT, self.codec_rate.median)}"
        )
        if self.server_rate is not None:
            yield f"# Sums and updates of a server: {_format_quartiles(THROUGHPUT, self.server_rate)}."
            yield f"server_rate: {format_quantity(THROUGHPUT, self.server_rate.median)}"
        if self.cluster is not None:
            yield from self.cluster.host_lines()
            return
        yield "# Each rank counts as a host: what those of one machine cost each other is in these numbers."
        yield "hosts:\n  kinds:" if self.speeds else "hosts: {ranks_per_host: 1}"
        yield from (f"    - {{count: 1, speed: {speed:.3g}}}  # rank {rank}" for rank, speed in enumerate(self.speeds))

    def _batch_time(self, rows: int) -> str:
        """Return the YAML keys for a batch's time: the part that grows with the samples, and the overhead."""
        whole = self.batch.median
        if self.cluster is None or self.cluster.sample_time is None:
            return f"median: {format_quantity(TIME, whole)}"
        growing = float(np.clip(rows * self.cluster.sample_time, whole / 100, whole))
        return f"median: {format_quantity(TIME, growing)}, overhead: {format_quantity(TIME, whole - growing)}"

    def _network_lines(self) -> Iterator[str]:
        wire = MessageCost.from_timings(self.timings)
        multicast = "unicast" if self.scenario.topology.build().multicast == "unicast" else "relay"
        if self.cluster is None:
            yield f"# Round trip of a small message: {_format_quartiles(TIME, self.timings.round_trip)}."
            yield (
                f"# Messages of {format_quantity(SIZE, self.timings.nbytes)}, one alone: "
                f"{_format_quartiles(BANDWIDTH, wire.alone)}."
            )
            yield f"# While all send and receive: {_format_quartiles(BANDWIDTH, wire.together)}."
            bandwidth, latency = wire.together.median, wire.latency
        else:
            yield "# The median downlink; it holds wherever a host has no uplink or downlink of its own."
            bandwidth, latency = (
                self.cluster.median_rate("downlink"),
                max(0.0, self.cluster.round_trip / 2 - 2 * wire.cpu),
            )
        link = f"bandwidth: {format_quantity(BANDWIDTH, bandwidth)}, latency: {format_quantity(TIME, latency)}"
        yield f"topology: {{kind: star, {link}, multicast: {multicast}}}"
        yield (
            "# CPU time to send and receive a message, after a gradient: "
            f"{_format_quartiles(TIME, self.timings.handling)}."
        )
        of_sockets = {} if self.cluster is None else self.cluster.socket_keys()
        network: dict[str, Any] = {"message_overhead": {"cpu": format_quantity(TIME, wire.cpu)}, **of_sockets}
        network["tcp"] = self.own_tcp or ("none" if self.cluster is None else self.cluster.tcp_keys())
        yield f"network: {write_flow(network)}"


def _format_quartiles(dimension: Dimension, spread: Quartiles) -> str:
    low, median, high = (format_quantity(dimension, value) for value in spread)
    return f"{median} ({low} to {high})"


def _worker_batch_size(resolved: Scenario) -> int:
    return max(1, resolved.global_rows // resolved.world_size)


def calibrate(
    source: Source,
    *,
    overrides: Sequence[str] = (),
    hosts: str | os.PathLike[str] | None = None,
    announce: Callable[[str], None] = lambda _: None,
) -> MachineCalibration:
    """Measure machines with the model and the codec of a scenario.

    Args:
        source: as for `psgdsim.run`.
        overrides: changes of settings.
        hosts: a file with the machines; by default this one.
        announce: called with messages for the user.

    Raises:
        PsgdsimError: the scenario is not valid, or cannot be run for real.
    """
    resolved = _calibration_scenario(scenario.read(source, overrides))
    machines = None if hosts is None else find_hosts(hosts)
    if machines is not None and resolved.data.sites:
        raise ScenarioError(
            "data.sites: a calibration on several machines trains on each of their slots; expected data that all "
            "of them have, such as a made-up table with the same columns"
        )
    with messages_to(announce):
        return calibrate_hosts(resolved, machines, None if machines is None else measure_cluster(resolved, machines))


def calibrate_hosts(original: Scenario, hosts: HostsFile | None, cluster: MeasuredCluster | None) -> MachineCalibration:
    """Time a scenario's work on this machine or on `hosts`; `cluster` has the links of several hosts."""
    resolved = _calibration_scenario(original)
    own_tcp = _own_tcp(original)
    if hosts is not None and resolved.real.emulate == "none":
        resolved = _shrink_to_hosts(scenario.read(resolved, [*_IDEAL_NETWORK, *_cluster_overrides(hosts)]), hosts)
    machines = this_machine() if hosts is None else f"the machines of {hosts.source}"
    emulated = "" if resolved.real.emulate == "none" else f", emulated ({resolved.real.emulate})"
    where = f"{today()} on {machines}{emulated}"
    with ensure_fork_server(), folder_for(None) as folder:
        if hosts is not None and cluster is not None:
            return replace(_calibrate_cluster(resolved, where, hosts, cluster, folder), own_tcp=own_tcp)
        timings = measure_timings(resolved, hosts)
        short, real = _short_run(
            resolved, timings, MessageCost.from_timings(timings).together.median, hosts, folder / "run"
        )
        batch, codec_rate, speeds = fit_workers(short, real, are_alike=hosts is None)
        server_rate = fit_servers(short, real)
        return MachineCalibration(resolved, where, timings, batch, codec_rate, speeds, server_rate, None, own_tcp)


def _own_tcp(original: Scenario) -> Any:
    if original.network.model != "fluid":
        return "none"
    return non_default_settings(original).get("network", {}).get("tcp")


def _calibrate_cluster(
    resolved: Scenario, where: str, hosts: HostsFile, cluster: MeasuredCluster, folder: Path
) -> MachineCalibration:
    """Time all machines, and a server even if the scenario has none, so that the result serves other runs too."""
    log_progress("timing gradients and updates")
    timings, cluster = measure_machines(resolved, cluster)
    short, real = _short_run(resolved, timings, cluster.slowest_rate, hosts, folder / "run")
    known = [cluster.speeds[host.name] for host in place_ranks(short, hosts)[: short.world_size]]
    batch, codec_rate, _ = fit_workers(short, real, are_alike=False, speeds=known)
    if not short.num_servers and ranks_fit(served := scenario.read(resolved, _server_overrides(resolved)), hosts):
        short, real = _short_run(served, timings, cluster.slowest_rate, hosts, folder / "server")
    server_rate = fit_servers(short, real, cluster.speeds[place_ranks(short, hosts)[-1].name])
    return MachineCalibration(resolved, where, timings, batch, codec_rate, (), server_rate, cluster)


def _calibration_scenario(original: Scenario) -> Scenario:
    ignored = [f"{key}=null" for key in NULL_IN_REAL_MODE]
    resolved = scenario.read(original, [*TIMING_OVERRIDES, *ignored, "real.processes=local"])
    refuse_script(resolved)
    if not resolved.model.build().facts.has_values:
        raise ScenarioError(f"model: {resolved.model.kind!r} computes nothing that could be timed")
    return resolved


def _cluster_overrides(hosts: HostsFile) -> list[str]:
    return ["compute={kind: constant, time: 0 s}", f"topology.multicast={'relay' if hosts.relay else 'unicast'}"]


def _server_overrides(resolved: Scenario) -> list[str]:
    plain = ["strategy={kind: parameter_server}", "codec={kind: identity}", "data.partition={kind: iid}"]
    return ["world_size=1", f"batch_size={_worker_batch_size(resolved)}", "strategy=null", *plain]


def _shrink_to_hosts(resolved: Scenario, hosts: HostsFile) -> Scenario:
    """Return the scenario with the largest number of workers, up to `world_size`, that fits on the hosts."""
    for size in range(min(resolved.world_size, sum(host.num_slots for host in hosts.hosts)), 0, -1):
        with suppress(ScenarioError):  # its strategy refuses this size
            if not hosts.is_pinned and ranks_fit(smaller := scenario.read(resolved, [f"world_size={size}"]), hosts):
                return smaller
    place_ranks(resolved, hosts)  # raises the reason, if there is one
    return resolved


def _short_run(
    resolved: Scenario, timings: ProbeTimings, bandwidth: float, hosts: HostsFile | None, out: Path
) -> tuple[Scenario, StoredRun]:
    short = scenario.read(resolved, [f"max_steps={_num_steps(resolved, timings, bandwidth)}"])
    with muted():
        return short, run(short, mode="real", quiet=True, out=out, hosts=hosts)


def _simulate_ideal(resolved: Scenario, *changes: str) -> Outcome:
    outcome = run_clock(build(scenario.read(resolved, [*_IDEAL_NETWORK, *changes])))
    if outcome.error is not None:
        raise outcome.error
    return outcome


def _num_steps(resolved: Scenario, timings: ProbeTimings, bandwidth: float) -> int:
    """Return the number of steps that fit the time budget; `max_time` would add a barrier after each step."""
    estimate = _simulate_ideal(
        resolved,
        f"max_steps={STEP_RANGE[0]}",
        f"topology.bandwidth={format_quantity(BANDWIDTH, bandwidth)}",
        f"topology.latency={format_quantity(TIME, timings.round_trip.median / 2)}",
        f"compute={{kind: constant, time: {format_quantity(TIME, timings.gradient_together.median)}}}",
    )
    return int(np.clip(STEP_RANGE[0] * TARGET_SECONDS / estimate.time, *STEP_RANGE))


def fit_workers(
    resolved: Scenario, real: StoredRun, *, are_alike: bool, speeds: Sequence[float] = ()
) -> tuple[Quartiles, Quartiles | None, list[float]]:
    """Return a run's batch time, codec rate and, unless `are_alike`, the workers' speeds if not given.

    The batches and bytes processed in each step come from a simulation in which a batch or a byte takes one second.
    """
    unit = f"compute={{kind: constant, time: 1 s, rows: {_worker_batch_size(resolved)}}}"
    per_batch = _seconds_per_unit(
        real, _simulate_ideal(resolved, unit, "codec_rate=null"), "compute_s", resolved.world_size
    )
    per_byte = _seconds_per_unit(
        real, _simulate_ideal(resolved, unit, "codec_rate=1 B/s"), "encode_s", resolved.world_size
    )
    if not any(map(len, per_batch)):
        raise ScenarioError(
            f"strategy: the workers of {resolved.strategy.kind!r} computed no gradient that could be timed"
        )
    usual = np.median(np.concatenate(per_batch))
    speeds = list(speeds) or [
        1.0 if are_alike or not len(seconds) else float(usual / np.median(seconds)) for seconds in per_batch
    ]
    batches, coded = (
        np.concatenate([seconds * speed for seconds, speed in zip(times, speeds, strict=True)])
        for times in (per_batch, per_byte)
    )
    codec_rate = Quartiles.from_values(1 / coded) if len(coded) else None
    return Quartiles.from_values(batches), codec_rate, [] if are_alike else speeds


def fit_servers(resolved: Scenario, real: StoredRun, speed: float = 1.0) -> Quartiles | None:
    """Return a run's server rate, like `fit_workers`, given the server host's speed; None without servers."""
    if resolved.num_ranks == resolved.world_size:
        return None
    unit = _simulate_ideal(resolved, "compute={kind: constant, time: 1 s}", "server_rate=1 GB/s")
    slowness = np.concatenate(_seconds_per_unit(real, unit, "compute_s", resolved.num_ranks)[resolved.world_size :])
    return Quartiles.from_values(1e9 / (speed * slowness)) if len(slowness) else None


def _seconds_per_unit(real: StoredRun, unit: Outcome, column: str, num_ranks: int) -> list[np.ndarray]:
    """Return the seconds per unit of work in each step, for each of the first `num_ranks` ranks."""
    work = {(row["rank"], row["step"]): row[column] for row in unit.rows}
    ratios: list[list[float]] = [[] for _ in range(num_ranks)]
    for rank, step, seconds in zip(*(real.steps[name].tolist() for name in ("rank", "step", column)), strict=True):
        if rank < num_ranks and seconds > 0 and work.get((rank, step), 0) > 0:
            ratios[rank].append(seconds / work[rank, step])
    return [np.array(values) for values in ratios]


def this_machine() -> str:
    """Return a short description of this machine."""
    return f"{platform.system()} {platform.machine()} with {num_cores()} cores"


def today() -> str:
    """Return the date."""
    return f"{datetime.now().astimezone():%Y-%m-%d}"
