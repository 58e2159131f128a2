"""What a simulation charges besides gradients and messages; a key left at `auto` follows from the machine."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.task import Task
from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.placement import Hosts

SERVER_RATE: Final = 10e9
"""The assumed speed at which a server reads gradients and models in its host's memory [byte/s]."""

STORAGE_RATE: Final = 250e6
"""Per rank [byte/s]; Llama 3's storage gave each of 16,384 GPUs 120 to 430 MB/s (arXiv 2407.21783)."""

MIN_STORAGE_TIME: Final = 0.01
"""A model that is written faster is saved beside the training, which does not pause [s]."""

STARTUP_TIME: Final = 10.0
"""The assumed time in which the processes of a restart import their libraries, connect and compile [s]."""

Stated = float | Literal["auto"] | None


class MachineCosts(NamedTuple):
    """The scenario's keys of these names without `auto`; a rate of None takes no time [byte/s]."""

    server_rate: float | None
    write_rate: float | None
    read_rate: float | None
    startup_time: float


def machine_costs(scenario: Scenario, compute: ComputeTime, task: Task, *, may_restart: bool) -> MachineCosts:
    """Return the costs for the task that sets the clock."""
    checkpoint = scenario.checkpoint
    write_rate = read_rate = None
    if checkpoint is not None:
        is_large = sum(task.backward.leaf_nbytes) >= MIN_STORAGE_TIME * STORAGE_RATE
        storage_rate = STORAGE_RATE if is_large and not compute.is_free else None
        write_rate = stated_or(checkpoint.write_rate, storage_rate)
        read_rate = stated_or(checkpoint.read_rate, storage_rate)
    # Without a restart of the whole run, a fault's own length says how long its rank is away.
    startup_time = STARTUP_TIME if may_restart and not compute.is_free else 0.0
    is_timing_server = scenario.script is None and not compute.is_free
    return MachineCosts(
        server_rate=stated_or(scenario.server_rate, SERVER_RATE if is_timing_server else None),
        write_rate=write_rate,
        read_rate=read_rate,
        startup_time=stated_or(scenario.real.startup_time, startup_time) or 0.0,
    )


def stated_or(stated: Stated, assumed: float | None) -> float | None:
    """Return the value of a key, with `assumed` in place of `auto`."""
    return assumed if stated == "auto" else stated


def simulated_hosts(scenario: Scenario) -> Hosts:
    """Return the scenario's hosts; without a stated bandwidth, their ranks have the links of the device."""
    if not scenario.hosts.takes_device_link:
        return scenario.hosts
    return scenario.hosts.with_device_link(scenario.compute.build().device_link)
