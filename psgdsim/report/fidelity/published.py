"""Published measurements from real networks, each with a scenario that should take equally long.

Each library is described once for all of its measurements; nothing is fitted to a single measurement.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.report.fidelity.job import fit_steps
from psgdsim.report.fidelity.measurement import (
    LINUX_TCP,
    NCCL,
    Measurement,
    Outcome,
    one_step_scenario,
    read_bundled_table,
)
from psgdsim.report.fidelity.training_steps import training_steps
from psgdsim.runs.run import run

COLLECTIVES_SOURCE: Final = "github.com/BinhangYuan/tc_cluster_setting"
"""All-reduces and sends between AWS nodes, by Binhang Yuan; each node sends through `tc netem delay D rate B`."""

LONG_LINKS_SOURCE: Final = f"{COLLECTIVES_SOURCE}, Simulate_DP.md"
"""A second series by the same author, which goes up to 50 ms: all-reduces, and all-to-alls with an all-gather."""

EXCHANGES_SOURCE: Final = "github.com/Adnan082/diloco-measured"
"""Exchanges of 30,846,720 parameters in 45 tensors, one after the other, between 4 AWS nodes behind one switch; their
links are limited by `tc tbf`."""

EPOCHS_SOURCE: Final = "Erben et al., arXiv 2306.03163"
"""Hivemind on T4 nodes of up to four continents: epochs of 32,768 samples, after each of which 560.1 million parameters
are exchanged in half precision."""

AWS_STREAM_LIMIT: Final = "5"
"""AWS's bandwidth limit for a single stream [Gbit/s]."""

LIBRARIES: Final[Mapping[tuple[str, str], Mapping[str, Any]]] = {
    ("all_reduce", "nccl"): NCCL,
    ("all_to_all_and_all_gather", "nccl"): {**NCCL, "strategy": {"kind": "all_reduce", "algorithm": "direct"}},
    ("all_reduce", "gloo"): {
        "strategy": {"kind": "all_reduce", "algorithm": "ring", "chunk": "1 MiB"},
        "network": {"tcp": {**LINUX_TCP, "pause_every": "2.7 MiB"}},
    },
    ("send", "gloo"): {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}, "network": {"tcp": LINUX_TCP}},
}
"""The settings that model each operation of a library. Two ranks that send to each other take as long as one sender."""

HIVEMIND: Final[Mapping[str, Any]] = {
    "strategy": {"kind": "all_reduce", "algorithm": "direct", "round_time": "22 s"},
    "network": {"tcp": "linux"},
}
ONE_NODE_EPOCH_TIME: Final = 263.4
"""The compute time of an epoch on one node [s]."""

SITES: Final = ("us", "eu", "asia", "australia")
ROUND_TRIPS: Final = ((0, 103, 157, 176), (103, 0, 253, 272), (157, 253, 0, 131), (176, 272, 131, 0))
"""Round-trip times between the sites [ms]."""


def published() -> list[Measurement]:
    """Return all measurements that come with psgdsim."""
    return [
        *(_collective_measurement(row, COLLECTIVES_SOURCE) for row in read_bundled_table("collectives")),
        *(_collective_measurement(row, LONG_LINKS_SOURCE) for row in read_bundled_table("long_links")),
        *map(_exchange_measurement, read_bundled_table("diloco_4_gpus")),
        *map(_epoch_measurement, read_bundled_table("hivemind_continents")),
        *training_steps(),
    ]


def simulate(measurements: Iterable[Measurement]) -> Iterator[Outcome]:
    """Simulate the scenario of each measurement."""
    with tempfile.TemporaryDirectory() as folder:
        for i, measurement in enumerate(_fit_scenarios(measurements)):
            summary = run(measurement.scenario, quiet=True, out=Path(folder, str(i))).summary
            yield Outcome(measurement, summary["time_s"])


def _fit_scenarios(measurements: Iterable[Measurement]) -> Iterator[Measurement]:
    """Fit the scenarios that have `steps`; scenarios that differ only in world size share one fit."""
    fits: dict[str, Mapping[str, Any]] = {}
    for measurement in measurements:
        if measurement.steps is None:
            yield measurement
            continue
        if (key := repr((measurement.scenario | {"world_size": None}, measurement.steps))) not in fits:
            fits[key] = fit_steps(measurement.scenario, measurement.steps, leave_out=False).settings
        yield measurement._replace(scenario={**measurement.scenario, **fits[key]}, steps=None)


def _collective_measurement(row: Mapping[str, str], source: str) -> Measurement:
    operation, library, nodes, size = row["operation"], row["library"], int(row["nodes"]), int(row["mebibytes"])
    rate, latency = row["gbit_per_s"], f"{row['delay_ms']} ms"
    name = f"{library} {operation.replace('_and_', ' and ').replace('_', '-')}"
    topology = {"kind": "star", "bandwidth": f"{rate or AWS_STREAM_LIMIT} Gbit/s", "latency": latency}
    scenario = one_step_scenario(name, nodes, size * 2**20 // 4, topology, LIBRARIES[operation, library])
    label = f"{name}, {nodes} nodes, {size} MiB, {latency}, {f'{rate} Gbit/s' if rate else 'no limit'}"
    if source == LONG_LINKS_SOURCE:
        label += ", second series"
    return Measurement(label, float(row["seconds"]), source, scenario)


def _exchange_measurement(row: Mapping[str, str]) -> Measurement:
    bandwidth = f"{row['mbit_per_s']} Mbit/s"
    topology = {"kind": "star", "bandwidth": bandwidth, "latency": "50 us"}
    scenario = one_step_scenario(f"{row['method']} exchange", 4, 30_846_720, topology, NCCL)
    scenario["model"]["layers"] = 45
    scenario["strategy"] = {**NCCL["strategy"], "bucket_size": "1 B"}  # a tensor each
    if row["method"] == "ddp":
        # Probably DDP broadcasts 50 MB of buffers; a ring of 4 that sums two thirds of that loads its links as much.
        scenario["strategy"]["extra_bytes"] = "33.3 MB"
    return Measurement(
        f"{row['method']} exchange, 4 nodes, {bandwidth}", float(row["seconds_of_a_sync"]), EXCHANGES_SOURCE, scenario
    )


def _epoch_measurement(row: Mapping[str, str]) -> Measurement:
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
    scenario = one_step_scenario("hivemind epoch", nodes, 560_100_000, topology, HIVEMIND)
    scenario["model"]["dtype"] = "float16"
    scenario["compute"]["time"] = f"{ONE_NODE_EPOCH_TIME / nodes} s"
    where = ", ".join(f"{count} in {site}" for count, site in zip(counts, SITES, strict=False))
    seconds = float(row["seconds_of_an_epoch"])
    return Measurement(f"hivemind epoch, {where}", seconds, EPOCHS_SOURCE, scenario, ONE_NODE_EPOCH_TIME / nodes)
