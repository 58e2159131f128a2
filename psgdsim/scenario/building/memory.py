"""Reject scenarios that certainly do not fit into this machine's memory before running them."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.schema import Scenario

CONTAINER_LIMITS: Final = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")
"""The files with a container's memory limit [byte] or `max`, for cgroups v2 and v1."""

FLOAT32: Final = 4


def machine_memory() -> float:
    """Return the memory of this machine or of the current container [byte]; infinity if unknown."""
    limits = [math.inf]
    with suppress(AttributeError, OSError, ValueError):  # not every system has these
        limits.append(float(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")))
    for path in CONTAINER_LIMITS:
        with suppress(OSError, ValueError):
            limits.append(float(Path(path).read_text(encoding="ascii")))
    return min(limit for limit in limits if limit > 0)


def check_memory(scenario: Scenario, nbytes: float | None = None) -> None:
    """Reject a scenario whose model and one gradient do not fit into memory.

    Args:
        scenario: the scenario to check.
        nbytes: the size of the model's parameters; None to use a lower bound that needs no data.

    Raises:
        ScenarioError: it needs more memory than this machine has.
    """
    if nbytes is None:
        nbytes = FLOAT32 * scenario.model.build().least_values
    is_alone = scenario.strategy.build().is_replicated or scenario.real.processes == "manual"
    num = 1 if is_alone else scenario.world_size
    has = machine_memory()
    if (num + 1) * nbytes > has:
        copies = "" if num == 1 else f"{num} models of "
        raise ScenarioError(
            f"scenario {scenario.name!r}: model {scenario.model.kind!r} does not fit into this machine's memory of "
            f"{has / 1e9:.3g} GB: {copies}{nbytes / 1e9:.3g} GB, and a gradient of that size"
        )
