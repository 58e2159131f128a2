"""Measure the machine parameters that the simulator needs, and write them to a file that scenarios can include."""

from __future__ import annotations

import math
import os
import platform
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Final

import numpy as np

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.base.log import log_progress, messages_to, muted
from psgdsim.base.system.limits import num_cores
from psgdsim.base.units import BANDWIDTH, SIZE, THROUGHPUT, TIME, Dimension
from psgdsim.core.trace import Outcome
from psgdsim.real.launchers.launch import some_template
from psgdsim.real.launchers.ray_cluster import find_hosts
from psgdsim.report.fidelity.cluster import MeasuredCluster, measure_cluster, rounded
from psgdsim.report.fidelity.job.timing import UNDISTURBED
from psgdsim.report.fidelity.pairs import Source, folder_for
from psgdsim.report.fidelity.probe import BURST, Spread, Timings, measure, measure_machines
from psgdsim.runs.results import StoredRun
from psgdsim.runs.run import run
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import Hosts
from psgdsim.scenario.cluster.placement import fits, place
from psgdsim.scenario.experiment import build
from psgdsim.scenario.schema import NULL_IN_REAL_MODE
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.yaml.writer import write_flow
from psgdsim.sim.run import run_clock

SECONDS: Final = 2.0
"""The target duration of the calibration run, by a first estimate [s]."""

STEPS: Final = (4, 200)
"""The minimum and maximum number of steps."""

NORMAL_QUARTILES: Final = 1.349
"""How many standard deviations apart the quartiles of a normal distribution are."""

_IDEAL: Final = ("topology={kind: star, bandwidth: null, latency: 0 s}", "hosts={}", "network={}", "server_rate=null")


@dataclass(frozen=True)
class Wire:
    """The cost of messages: CPU time at each end [s], latency [s], and bandwidths [bit/s]."""

    cpu: float
    latency: float
    alone: Spread
    together: Spread

    @classmethod
    def of(cls, timings: Timings) -> Wire:
        """Fit the costs: a message takes cpu + latency + bits / bandwidth + cpu; each next one in a burst adds cpu."""
        one_way = timings.round_trip.median / 2
        cpu = min(max(0.0, timings.burst.median - 2 * one_way) / (BURST - 1), one_way / 2)

        def bandwidth(times: Spread, besides: float) -> Spread:
            # When latency dominates the transmission time, noise must not make that time negative.
            share = max(1 - besides / times.median, 0.01)
            return Spread(*(8 * timings.nbytes / (share * time) for time in reversed(times)))

        return cls(
            max(cpu, timings.handling.median / 2),
            one_way - 2 * cpu,
            bandwidth(timings.send_alone, 2 * one_way),
            bandwidth(timings.send_together, one_way),
        )


@dataclass(frozen=True)
class Calibration:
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
    """

    scenario: Scenario
    where: str
    timings: Timings
    batch: Spread
    codec_rate: Spread | None
    speeds: Sequence[float] = ()
    server_rate: Spread | None = None
    cluster: MeasuredCluster | None = None

    def __str__(self) -> str:
        found = self.scenario
        parts = f"{found.world_size} workers, {found.model.kind}, {found.strategy.kind}, codec {found.codec.kind}"
        head = [
            f"# Measured {self.where},",
            f"# with scenario {found.name}: {parts}.",
            "# Medians, and quartiles in brackets.",
        ]
        return "\n".join([*head, "", *self._machines(), "", *self._network(), ""])

    def _machines(self) -> Iterator[str]:
        batch, rows = self.batch, _rows(self.scenario)
        alone, together = self.timings.gradient_alone, self.timings.gradient_together
        yield f"# A gradient alone: {_spread(TIME, alone)}, {rounded(TIME, alone.median / rows)} per row."
        yield f"# While all compute: {_spread(TIME, together)}, {together.median / alone.median:.2f} times as long."
        yield f"# In the scenario, with sums and updates: {_spread(TIME, batch)}."
        sigma = max(0.001, math.log(batch.high / batch.low) / NORMAL_QUARTILES)
        yield f"compute: {{kind: lognormal, {self._batch_time(rows)}, sigma: {sigma:.3f}, rows: {rows}}}"
        if self.codec_rate is not None:
            yield f"# Encoding and decoding: {_spread(THROUGHPUT, self.codec_rate)}."
        yield f"codec_rate: {'null' if self.codec_rate is None else rounded(THROUGHPUT, self.codec_rate.median)}"
        if self.server_rate is not None:
            yield f"# Sums and updates of a server: {_spread(THROUGHPUT, self.server_rate)}."
            yield f"server_rate: {rounded(THROUGHPUT, self.server_rate.median)}"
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
            return f"median: {rounded(TIME, whole)}"
        growing = float(np.clip(rows * self.cluster.sample_time, whole / 100, whole))
        return f"median: {rounded(TIME, growing)}, overhead: {rounded(TIME, whole - growing)}"

    def _network(self) -> Iterator[str]:
        wire = Wire.of(self.timings)
        multicast = "unicast" if self.scenario.topology.build().multicast == "unicast" else "relay"
        if self.cluster is None:
            yield f"# Round trip of a small message: {_spread(TIME, self.timings.round_trip)}."
            yield f"# Messages of {rounded(SIZE, self.timings.nbytes)}, one alone: {_spread(BANDWIDTH, wire.alone)}."
            yield f"# While all send and receive: {_spread(BANDWIDTH, wire.together)}."
            bandwidth, latency = wire.together.median, wire.latency
        else:
            yield "# The median downlink; it holds wherever a host has no uplink or downlink of its own."
            bandwidth, latency = self.cluster.usual("downlink"), max(0.0, self.cluster.round_trip / 2 - 2 * wire.cpu)
        link = f"bandwidth: {rounded(BANDWIDTH, bandwidth)}, latency: {rounded(TIME, latency)}"
        yield f"topology: {{kind: star, {link}, multicast: {multicast}}}"
        yield f"# CPU time to send and receive a message, after a gradient: {_spread(TIME, self.timings.handling)}."
        of_sockets = {} if self.cluster is None else self.cluster.socket_keys()
        network = {"message_overhead": {"cpu": rounded(TIME, wire.cpu)}, **of_sockets}
        yield f"network: {write_flow(network)}"


def _spread(dimension: Dimension, spread: Spread) -> str:
    low, median, high = (rounded(dimension, value) for value in spread)
    return f"{median} ({low} to {high})"


def _rows(resolved: Scenario) -> int:
    return max(1, resolved.global_rows // resolved.world_size)


def calibrate(
    source: Source,
    *,
    overrides: Sequence[str] = (),
    hosts: str | os.PathLike[str] | None = None,
    announce: Callable[[str], None] = lambda _: None,
) -> Calibration:
    """Measure machines with the model and the codec of a scenario.

    Args:
        source: as for `psgdsim.run`.
        overrides: changes of settings.
        hosts: a file with the machines; by default this one.
        announce: called with messages for the user.

    Raises:
        PsgdsimError: the scenario is not valid, or cannot be run for real.
    """
    resolved = _undisturbed(scenario.read(source, overrides))
    machines = None if hosts is None else find_hosts(hosts)
    with messages_to(announce):
        return calibrate_on(resolved, machines, None if machines is None else measure_cluster(resolved, machines))


def calibrate_on(given: Scenario, hosts: Hosts | None, cluster: MeasuredCluster | None) -> Calibration:
    """Time a scenario's work on this machine or on `hosts`; `cluster` has the links of several hosts."""
    resolved = _undisturbed(given)
    if hosts is not None and resolved.real.emulate == "none":
        resolved = _fitting(scenario.read(resolved, [*_IDEAL, *_on_machines(hosts)]), hosts)
    machines = this_machine() if hosts is None else f"the machines of {hosts.source}"
    emulated = "" if resolved.real.emulate == "none" else f", emulated ({resolved.real.emulate})"
    where = f"{today()} on {machines}{emulated}"
    with some_template(), folder_for(None) as folder:
        if hosts is not None and cluster is not None:
            return _of_cluster(resolved, where, hosts, cluster, folder)
        timings = measure(resolved, hosts)
        short, real = _short_run(resolved, timings, Wire.of(timings).together.median, hosts, folder / "run")
        batch, codec_rate, speeds = fit(short, real, are_alike=hosts is None)
        return Calibration(resolved, where, timings, batch, codec_rate, speeds, fit_servers(short, real))


def _of_cluster(resolved: Scenario, where: str, hosts: Hosts, cluster: MeasuredCluster, folder: Path) -> Calibration:
    """Time all machines, and a server even if the scenario has none, so that the result serves other runs too."""
    log_progress("timing gradients and updates")
    timings, cluster = measure_machines(resolved, cluster)
    short, real = _short_run(resolved, timings, cluster.slowest, hosts, folder / "run")
    known = [cluster.speeds[host.name] for host in place(short, hosts)[: short.world_size]]
    batch, codec_rate, _ = fit(short, real, are_alike=False, speeds=known)
    if not short.num_servers and fits(served := scenario.read(resolved, _with_server(resolved)), hosts):
        short, real = _short_run(served, timings, cluster.slowest, hosts, folder / "server")
    server_rate = fit_servers(short, real, cluster.speeds[place(short, hosts)[-1].name])
    return Calibration(resolved, where, timings, batch, codec_rate, (), server_rate, cluster)


def _undisturbed(given: Scenario) -> Scenario:
    ignored = [f"{key}=null" for key in NULL_IN_REAL_MODE]
    resolved = scenario.read(given, [*UNDISTURBED, *ignored, "real.processes=local"])
    refuse_script(resolved)
    if not resolved.model.build().has_values:
        raise ScenarioError(f"model: {resolved.model.kind!r} computes nothing that could be timed")
    return resolved


def _on_machines(hosts: Hosts) -> list[str]:
    return ["compute={kind: constant, time: 0 s}", f"topology.multicast={'relay' if hosts.relay else 'unicast'}"]


def _with_server(resolved: Scenario) -> list[str]:
    plain = ["strategy={kind: parameter_server}", "codec={kind: identity}", "data.partition={kind: iid}"]
    return ["world_size=1", f"batch_size={_rows(resolved)}", *plain]


def _fitting(resolved: Scenario, hosts: Hosts) -> Scenario:
    """Return the scenario with the largest number of workers, up to its own, that fits on the hosts."""
    for size in range(min(resolved.world_size, sum(host.room for host in hosts.hosts)), 0, -1):
        with suppress(ScenarioError):  # its strategy refuses this size
            if not hosts.is_pinned and fits(smaller := scenario.read(resolved, [f"world_size={size}"]), hosts):
                return smaller
    place(resolved, hosts)  # raises the reason, if there is one
    return resolved


def _short_run(
    resolved: Scenario, timings: Timings, bandwidth: float, hosts: Hosts | None, out: Path
) -> tuple[Scenario, StoredRun]:
    short = scenario.read(resolved, [f"max_steps={_num_steps(resolved, timings, bandwidth)}"])
    with muted():
        return short, run(short, mode="real", quiet=True, out=out, hosts=hosts)


def _simulated(resolved: Scenario, *changes: str) -> Outcome:
    outcome = run_clock(build(scenario.read(resolved, [*_IDEAL, *changes])))
    if outcome.error is not None:
        raise outcome.error
    return outcome


def _num_steps(resolved: Scenario, timings: Timings, bandwidth: float) -> int:
    """Return the number of steps that fit the time budget; `max_time` would add a barrier after each step."""
    estimate = _simulated(
        resolved,
        f"max_steps={STEPS[0]}",
        f"topology.bandwidth={rounded(BANDWIDTH, bandwidth)}",
        f"topology.latency={rounded(TIME, timings.round_trip.median / 2)}",
        f"compute={{kind: constant, time: {rounded(TIME, timings.gradient_together.median)}}}",
    )
    return int(np.clip(STEPS[0] * SECONDS / estimate.time, *STEPS))


def fit(
    resolved: Scenario, real: StoredRun, *, are_alike: bool, speeds: Sequence[float] = ()
) -> tuple[Spread, Spread | None, list[float]]:
    """Return a run's batch time, codec rate and, unless `are_alike`, the speeds of its workers if not given.

    The batches and bytes processed in each step come from a simulation in which each takes one second.
    """
    unit = f"compute={{kind: constant, time: 1 s, rows: {_rows(resolved)}}}"
    per_batch = _ratios(real, _simulated(resolved, unit, "codec_rate=null"), "compute_s", resolved.world_size)
    per_byte = _ratios(real, _simulated(resolved, unit, "codec_rate=1 B/s"), "encode_s", resolved.world_size)
    if not any(map(len, per_batch)):
        raise ScenarioError(
            f"strategy: the workers of {resolved.strategy.kind!r} computed no gradient that could be timed"
        )
    usual = np.median(np.concatenate(per_batch))
    speeds = list(speeds) or [
        1.0 if are_alike or not len(each) else float(usual / np.median(each)) for each in per_batch
    ]
    batches, coded = (
        np.concatenate([each * speed for each, speed in zip(times, speeds, strict=True)])
        for times in (per_batch, per_byte)
    )
    codec_rate = Spread.of(1 / coded) if len(coded) else None
    return Spread.of(batches), codec_rate, [] if are_alike else speeds


def fit_servers(resolved: Scenario, real: StoredRun, speed: float = 1.0) -> Spread | None:
    """Return the rate of a run's servers, as `fit` does for workers, given their host's speed; None without any."""
    if resolved.num_ranks == resolved.world_size:
        return None
    unit = _simulated(resolved, "compute={kind: constant, time: 1 s}", "server_rate=1 GB/s")
    slowness = np.concatenate(_ratios(real, unit, "compute_s", resolved.num_ranks)[resolved.world_size :])
    return Spread.of(1e9 / (speed * slowness)) if len(slowness) else None


def _ratios(real: StoredRun, unit: Outcome, column: str, num_ranks: int) -> list[np.ndarray]:
    """Return the seconds per unit of work in each step, for each of the first `num_ranks` ranks."""
    work = {(row["rank"], row["step"]): row[column] for row in unit.rows}
    ratios: list[list[float]] = [[] for _ in range(num_ranks)]
    for rank, step, seconds in zip(*(real.steps[name].tolist() for name in ("rank", "step", column)), strict=True):
        if rank < num_ranks and seconds > 0 and work.get((rank, step), 0) > 0:
            ratios[rank].append(seconds / work[rank, step])
    return [np.array(each) for each in ratios]


def this_machine() -> str:
    """Return a short description of this machine."""
    return f"{platform.system()} {platform.machine()} with {num_cores()} cores"


def today() -> str:
    """Return the date."""
    return f"{datetime.now().astimezone():%Y-%m-%d}"
