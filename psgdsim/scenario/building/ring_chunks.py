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


def with_library_chunks(scenario: Scenario) -> Scenario:
    """Return a scenario whose strategy has its library's `chunk` and `channels`, if it states neither."""
    spec, library = scenario.strategy, ring_library(scenario)
    lacks_chunk = spec.part.is_built_in and spec.parameters.get("chunk", 0) is None
    # Networks with queues and emulations move whole messages.
    if not (library and lacks_chunk) or scenario.network.has_queues or scenario.real.emulate != "none":
        return scenario
    if spec.parameters.get("shard") is None and spec.parameters["algorithm"] != "ring":
        return scenario
    chunked = with_parameters(spec, chunk=CHUNK_NBYTES, channels=CHANNELS[library])
    return scenario.model_copy(update={"strategy": chunked})
