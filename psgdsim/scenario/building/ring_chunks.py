"""NCCL and Gloo forward chunks while more are in flight, so a ring that stands for one of them does so by default."""

from __future__ import annotations

from typing import Final

from psgdsim.scenario.fitting.nesting import with_parameters
from psgdsim.scenario.schema import Scenario

CHUNK_NBYTES: Final = 2**20

CHANNELS: Final = {"nccl": 2, "gloo": 1}
"""The rings that each library runs side by side."""


def ring_library(scenario: Scenario) -> str | None:
    """Return the library whose rings a strategy stands for; None for psgdsim's own sockets."""
    for name in (scenario.network.tcp, scenario.real.collectives):
        if name in ("nccl", "gloo"):
            return name
    return "nccl" if scenario.strategy.parameters.get("shard") is not None else None  # as FSDP and DeepSpeed


def _implied_library(scenario: Scenario) -> str | None:
    """Return the library whose chunks a simulated ring takes, because the scenario states none."""
    spec = scenario.strategy
    lacks_chunk = spec.part.is_built_in and spec.parameters.get("chunk", 0) is None
    if not lacks_chunk or scenario.network.has_queues:  # queues move whole messages
        return None
    is_ring = spec.parameters.get("shard") is not None or spec.parameters.get("algorithm") == "ring"
    return ring_library(scenario) if is_ring else None


def has_simulated_chunks(scenario: Scenario) -> bool:
    """Whether a simulation's rings forward chunks, which those of an emulation cannot."""
    return scenario.strategy.parameters.get("chunk") is not None or _implied_library(scenario) is not None


def with_library_chunks(scenario: Scenario) -> Scenario:
    """Return a scenario whose strategy has its library's `chunk` and `channels`, if it states neither."""
    library = _implied_library(scenario)
    if library is None or scenario.real.emulate != "none":
        return scenario
    chunked = with_parameters(scenario.strategy, chunk=CHUNK_NBYTES, channels=CHANNELS[library])
    return scenario.model_copy(update={"strategy": chunked})
