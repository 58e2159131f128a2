"""Run a program that measures machines, in place of a scenario's strategy."""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

from psgdsim import scenario
from psgdsim.base.system.processes import module_command
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.real.coordinator.run import run_real
from psgdsim.real.worker import main
from psgdsim.runs.emulation import group_factory
from psgdsim.runs.strategy_workload import device_context
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import Host, HostsFile
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.reading.user_parts import with_all_plugins
from psgdsim.strategies.base import Strategy
from psgdsim.topologies.roles import WORKER

ProbeProgram = Callable[[Node, Task], Coroutine[Any, Any, None]]


def as_worker_host(host: Host, num: int) -> Host:
    """Return a copy of a host that takes `num` workers, whatever its role in the hosts file."""
    return host.model_copy(update={"ranks": num, "role": (WORKER,), "stands_for": ()})


def run_probe(
    program: ProbeProgram, command: Sequence[str], plain: Scenario, hosts: HostsFile | None
) -> list[dict[str, Any]]:
    """Run a probe in real mode, and return the last recorded row of each rank.

    Args:
        program: the program of each rank.
        command: a module that calls `serve_probe` with that program, followed by the module's arguments.
        plain: the scenario.
        hosts: the machines; None for this machine.

    Raises:
        PsgdsimError: the run failed.
    """
    with device_context(plain, "real"):
        experiment = _with_program(program, build(plain, time.perf_counter, is_timed=plain.real.emulate != "none"))
    commands = module_command(*command), module_command("psgdsim", "relay", "--connect")
    make_group = group_factory(experiment, has_hosts=hosts is not None)
    text = scenario.dump(with_all_plugins(plain))
    outcome = run_real(experiment, text, hosts=hosts, commands=commands, make_group=make_group)
    if outcome.error is not None:
        raise outcome.error
    return [report.rows[-1] for report in outcome.reports]


def serve_probe(program: ProbeProgram, address: str) -> int:
    """Run one rank of `run_probe`, whose coordinator is at `HOST:PORT`; return the exit code."""
    host, _, port = address.rpartition(":")
    return main.main(
        host.strip("[]"), int(port), build=lambda welcome: _with_program(program, main.build_experiment(welcome))
    )


def _with_program(program: ProbeProgram, experiment: Experiment) -> Experiment:
    return replace(experiment, strategy=Strategy(program))
