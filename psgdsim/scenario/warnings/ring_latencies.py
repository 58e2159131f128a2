"""Warnings about collectives that pay other latencies in a simulation than on real machines."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator
from statistics import fmean
from typing import Final, NamedTuple

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.units import time_text
from psgdsim.core.trace import Outcome
from psgdsim.scenario.building.device_memory import shard_group_size
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.warnings.long_links import count_rounds
from psgdsim.strategies.sync.shard_units import unit_leaves
from psgdsim.topologies.base import Topology

MIN_LATENCY_SHARE: Final = 0.1
"""Latencies matter if they take this share of a run's time."""

CHUNK_NBYTES: Final = 2**20
"""The size of a chunk in NCCL and Gloo [byte]."""


class _Ring(NamedTuple):
    """The rings of rank 0 among `ranks`, with their phases in a round and the size of a message [byte]."""

    ranks: range
    num_phases: int
    part_nbytes: float

    def hidden_seconds(self, topology: Topology, *, is_sharded: bool) -> float:
        """Return the latencies of a round that chunks would hide behind the rest of each message [s]."""
        hosts = [topology.host_of(rank) for rank in self.ranks]
        routes = itertools.starmap(topology.route, itertools.pairwise([*hosts, hosts[0]]))
        hops = [(topology.latency(route), 8 * self.part_nbytes / topology.bandwidth(route)) for route in routes]
        rest = max(0.0, 1 - CHUNK_NBYTES / self.part_nbytes)
        hidden = max(min(latency, rest * sending) for latency, sending in hops)
        if is_sharded:  # such a ring is simulated as a stream, so its fast hops make up for a slow hop's latency
            hidden = min(hidden, max(0.0, fmean(map(sum, hops)) - max(sending for _, sending in hops)))
        return self.num_phases * hidden


def unchunked_ring_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if a scenario stands for NCCL or Gloo, but its rings wait for latencies that these libraries hide."""
    scenario = experiment.scenario
    is_sharded = experiment.strategy.models.shard is not None
    is_library = is_sharded or scenario.network.tcp in ("nccl", "gloo")
    lacks_chunk = "chunk" in scenario.strategy.parameters and scenario.strategy.parameters["chunk"] is None
    if not (outcome.engine and is_library and lacks_chunk) or experiment.has_stand_ins or scenario.network.has_queues:
        return None
    topology = experiment.topology.build(experiment.num_ranks)
    hidden = sum(ring.hidden_seconds(topology, is_sharded=is_sharded) for ring in _rings(experiment))
    num_rounds = count_rounds(experiment, outcome)
    # Latencies cost nothing while they overlap with computing.
    hidden = min(hidden, (outcome.time - outcome.reports[0].seconds["compute"]) / num_rounds)
    if hidden <= MIN_LATENCY_SHARE * outcome.time / num_rounds:
        return None
    library, channels = ("Gloo", "") if scenario.network.tcp == "gloo" else ("NCCL", "channels: 2, ")
    return Diagnostic(
        "uncertain-time",
        f"strategy.chunk: the rings wait for a latency in every phase, about {time_text(hidden)} per round, but "
        f"{library} forwards chunks meanwhile; to simulate that, add {{{channels}chunk: 1 MiB}} to the strategy",
        "strategy.chunk",
    )


def _rings(experiment: Experiment) -> Iterator[_Ring]:
    """Yield the rings within a group of `shard` and between the groups, without the effect of a codec."""
    scenario, task, shard = experiment.scenario, experiment.clock_task, experiment.strategy.models.shard
    group, nbytes = shard_group_size(scenario), sum(task.backward.leaf_nbytes)
    num_pieces = math.ceil(nbytes / (scenario.strategy.parameters.get("bucket_size") or nbytes))
    num_pieces = min(num_pieces, len(task.backward.leaf_nbytes)) if shard is None else len(unit_leaves(task))
    if shard is not None and shard.collectives and group > 1:
        num_rings = (3 if shard.stage == 3 else 2) * num_pieces * experiment.strategy.steps.period
        yield _Ring(range(group), num_rings * (group - 1), nbytes / num_pieces / group)
    peers = range(0, experiment.world_size, group)
    if len(peers) > 1 and scenario.strategy.parameters.get("algorithm") == "ring":
        yield _Ring(peers, 2 * num_pieces * (len(peers) - 1), nbytes / num_pieces / experiment.world_size)


def lv08_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn that SimGrid's `lv08` charges the start of a connection for every message of a collective."""
    scenario = experiment.scenario
    if not (outcome.engine and scenario.network.tcp == "lv08" and "algorithm" in scenario.strategy.parameters):
        return None
    links = experiment.topology.build(experiment.num_ranks).links
    if experiment.world_size < 2 or not any(link.latency for link in links):
        return None
    return Diagnostic(
        "uncertain-time",
        "network.tcp: times may be far too long: lv08 charges 13 latencies per message to start a connection, but "
        "collectives keep their connections open; write network: {tcp: linux} (or nccl, or gloo)",
        "network.tcp",
    )


def emulated_chunk_warnings(scenario: Scenario) -> Iterator[Diagnostic]:
    """Yield a warning for a real run that emulates the scenario's latencies, but cannot hide them as `chunk` does."""
    if scenario.real.emulate != "none" and scenario.strategy.parameters.get("chunk") is not None:
        yield Diagnostic(
            "emulation-differs",
            "strategy.chunk: real rings forward whole parts, so they wait for more latencies than the simulation; "
            "to compare the two, leave out chunk and channels",
            "strategy.chunk",
        )
