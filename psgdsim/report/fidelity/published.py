"""Published measurements from real networks, each with a scenario that should take equally long.

Each library is described once for all of its measurements; nothing is fitted to a single measurement.
"""

from __future__ import annotations

import csv
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from importlib.resources import files
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.runs.run import run

COLLECTIVES: Final = "github.com/BinhangYuan/tc_cluster_setting"
"""All-reduces and sends between AWS nodes, by Binhang Yuan; each node sends through `tc netem delay D rate B`."""

EXCHANGES: Final = "github.com/Adnan082/diloco-measured"
"""Exchanges of 30,846,720 parameters in 45 tensors, one after the other, between 4 AWS nodes behind one switch; their
links are limited by `tc tbf`."""

EPOCHS: Final = "Erben et al., arXiv 2306.03163"
"""Hivemind on T4 nodes of up to four continents: epochs of 32,768 samples, after each of which 560.1 million parameters
are exchanged in half precision."""

STREAM: Final = "5"
"""AWS's bandwidth limit for a single stream [Gbit/s]."""

LINUX: Final[Mapping[str, Any]] = {"window": "3 MiB", "slow_start": True, "mtu": 9001}
"""A connection with the defaults of Linux and the packets of AWS; NCCL opens 16 of them there."""

NCCL: Final[Mapping[str, Any]] = {
    "strategy": {"kind": "all_reduce", "algorithm": "ring", "channels": 2, "chunk": "1 MiB"},
    "network": {"tcp": {**LINUX, "streams": 16}},
}

LIBRARIES: Final[Mapping[tuple[str, str], Mapping[str, Any]]] = {
    ("all_reduce", "nccl"): NCCL,
    ("all_reduce", "gloo"): {
        "strategy": {"kind": "all_reduce", "algorithm": "ring", "chunk": "1 MiB"},
        "network": {"tcp": {**LINUX, "pause_every": "2.7 MiB"}},
    },
    ("send", "gloo"): {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}, "network": {"tcp": LINUX}},
}
"""The settings that model each operation of a library. Two ranks that send to each other take as long as one sender."""

HIVEMIND: Final[Mapping[str, Any]] = {
    "strategy": {"kind": "all_reduce", "algorithm": "direct", "round_time": "22 s"},
    "network": {"tcp": "linux"},
}
ALONE: Final = 263.4
"""The compute time of an epoch on one node [s]."""

SITES: Final = ("us", "eu", "asia", "australia")
ROUND_TRIPS: Final = ((0, 103, 157, 176), (103, 0, 253, 272), (157, 253, 0, 131), (176, 272, 131, 0))
"""Round-trip times between the sites [ms]."""


class Measurement(NamedTuple):
    """A published measurement.

    Args:
        what: a short description.
        seconds: how long it took.
        source: where it was published.
        scenario: a scenario that should take equally long.
    """

    what: str
    seconds: float
    source: str
    scenario: dict[str, Any]


class Outcome(NamedTuple):
    """A measurement beside its simulation.

    Args:
        measurement: as given.
        simulated: how long the scenario takes [s].
    """

    measurement: Measurement
    simulated: float

    @property
    def error(self) -> float:
        """The relative error: positive if the simulation is too slow, negative if it is too fast."""
        return self.simulated / self.measurement.seconds - 1


def published() -> list[Measurement]:
    """Return all measurements that come with psgdsim."""
    tables = {"collectives": _collective, "diloco_4_gpus": _exchange, "hivemind_continents": _epoch}
    return [measurement(row) for name, measurement in tables.items() for row in _rows(f"{name}.csv")]


def simulate(measurements: Iterable[Measurement]) -> Iterator[Outcome]:
    """Simulate the scenario of each measurement."""
    with tempfile.TemporaryDirectory() as folder:
        for i, measurement in enumerate(measurements):
            summary = run(measurement.scenario, out=Path(folder, str(i))).summary
            yield Outcome(measurement, summary["time_s"])


def _rows(name: str) -> list[dict[str, str]]:
    with files("psgdsim.report.fidelity").joinpath(name).open(encoding="utf-8") as file:
        return list(csv.DictReader(file))


def _collective(row: Mapping[str, str]) -> Measurement:
    operation, library, nodes, size = row["operation"], row["library"], int(row["nodes"]), int(row["mebibytes"])
    rate, latency = row["gbit_per_s"], f"{row['delay_ms']} ms"
    name = f"{library} {operation.replace('_', '-')}"
    topology = {"kind": "star", "bandwidth": f"{rate or STREAM} Gbit/s", "latency": latency}
    scenario = _step(name, nodes, size * 2**20 // 4, topology, LIBRARIES[operation, library])
    what = f"{name}, {nodes} nodes, {size} MiB, {latency}, {f'{rate} Gbit/s' if rate else 'no limit'}"
    return Measurement(what, float(row["seconds"]), COLLECTIVES, scenario)


def _exchange(row: Mapping[str, str]) -> Measurement:
    bandwidth = f"{row['mbit_per_s']} Mbit/s"
    topology = {"kind": "star", "bandwidth": bandwidth, "latency": "50 us"}
    scenario = _step(f"{row['method']} exchange", 4, 30_846_720, topology, NCCL)
    scenario["model"]["layers"] = 45
    scenario["strategy"] = {**NCCL["strategy"], "bucket_size": "1 B"}  # a tensor each
    if row["method"] == "ddp":
        # Probably DDP broadcasts 50 MB of buffers; a ring of 4 that sums two thirds of that loads its links as much.
        scenario["strategy"]["extra_bytes"] = "33.3 MB"
    return Measurement(
        f"{row['method']} exchange, 4 nodes, {bandwidth}", float(row["seconds_of_a_sync"]), EXCHANGES, scenario
    )


def _epoch(row: Mapping[str, str]) -> Measurement:
    counts = [int(count) for count in row["nodes_in_us_eu_asia_australia"].split()]
    used, nodes = range(len(counts)), sum(counts)
    topology = {
        "kind": "wan",
        "sites": list(SITES[: len(counts)]),
        "hosts_per_site": counts,
        "bandwidth": [[None] * len(counts)] * len(counts),
        "latency": [[f"{ROUND_TRIPS[i][j] / 2} ms" for j in used] for i in used],
        "local_bandwidth": "7 Gbit/s",
        "local_latency": "175 us",
    }
    scenario = _step("hivemind epoch", nodes, 560_100_000, topology, HIVEMIND)
    scenario["model"]["dtype"] = "float16"
    scenario["compute"]["time"] = f"{ALONE / nodes} s"
    where = ", ".join(f"{count} in {site}" for count, site in zip(counts, SITES, strict=False))
    return Measurement(f"hivemind epoch, {where}", float(row["seconds_of_an_epoch"]), EPOCHS, scenario)


def _step(
    name: str, nodes: int, parameters: int, topology: Mapping[str, Any], settings: Mapping[str, Any]
) -> dict[str, Any]:
    """Return a one-step scenario that exchanges `parameters` parameters."""
    return {
        "name": name.replace(" ", "-"),
        "world_size": nodes,
        "batch_size": 1,
        "max_steps": 1,
        "model": {"kind": "sized", "parameters": parameters},
        "data": {"kind": "none"},
        "evaluate": {"every": None},
        "optimizer": {"kind": "sgd", "learning_rate": 0.1},
        "compute": {"kind": "constant", "time": "0 s"},
        "topology": topology,
        **settings,
    }
