"""A published measurement, and the pieces that the scenarios of all sources share."""

from __future__ import annotations

import csv
from collections.abc import Mapping
from importlib.resources import files
from typing import Any, Final, NamedTuple

LINUX_TCP: Final[Mapping[str, Any]] = {"window": "3 MiB", "slow_start": True, "mtu": 9001}
"""A connection with Linux defaults and the packet size of AWS, where NCCL opens 16 connections."""

NCCL: Final[Mapping[str, Any]] = {
    "strategy": {"kind": "all_reduce", "algorithm": "ring", "channels": 2, "chunk": "1 MiB"},
    "network": {"tcp": {**LINUX_TCP, "streams": 16, "chunks_in_flight": 2}},
}


class Measurement(NamedTuple):
    """A published measurement.

    Args:
        what: a short description.
        seconds: the measured time.
        source: the publication.
        scenario: a scenario that should take equally long.
        perfect: the time with perfect scaling, where communication is free [s]; None for a bare exchange.
        steps: measured step times of smaller clusters by workers [s], to which `simulate` first fits the scenario.
    """

    what: str
    seconds: float
    source: str
    scenario: dict[str, Any]
    perfect: float | None = None
    steps: Mapping[int, float] | None = None


class Outcome(NamedTuple):
    """A measurement beside its simulation.

    Args:
        measurement: the given measurement, with the fitted scenario substituted if `steps` is set.
        simulated: how long the scenario takes [s].
    """

    measurement: Measurement
    simulated: float

    @property
    def error(self) -> float:
        """The relative error: positive if the simulation is too slow, negative if it is too fast."""
        return self.simulated / self.measurement.seconds - 1

    @property
    def perfect_error(self) -> float | None:
        """The relative error of assuming perfect scaling; None for a bare exchange."""
        perfect = self.measurement.perfect
        return None if perfect is None else perfect / self.measurement.seconds - 1


def read_bundled_table(name: str) -> list[dict[str, str]]:
    """Return the rows of a table that comes with psgdsim."""
    with files("psgdsim.report.fidelity").joinpath(f"{name}.csv").open(encoding="utf-8") as file:
        return list(csv.DictReader(file))


def one_step_scenario(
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
