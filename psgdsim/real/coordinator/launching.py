"""Starting, restarting and stopping the processes of a run, locally or on the machines of a hosts file."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from psgdsim.base.output.log import logger
from psgdsim.base.system import signals
from psgdsim.real.coordinator.members import ChildExited, CoordinatorEvent, LaunchFinished
from psgdsim.real.coordinator.membership import ProcessLayout
from psgdsim.real.launchers import launch
from psgdsim.real.launchers.devices import device_environments
from psgdsim.real.launchers.launch import Child, Launcher
from psgdsim.real.launchers.reboots import KnownMachines
from psgdsim.real.launchers.ssh import MachineConnection, is_this_machine
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.real.net.tasks import gather
from psgdsim.real.net.tcp import format_address, is_loopback, is_unspecified, local_address, wildcard_address
from psgdsim.scenario.cluster.hosts import Host

LaunchCommands = tuple[Sequence[str], Sequence[str]]
"""The commands that start a worker and the relay; the coordinator's address is appended."""


class ProcessManager:
    """The processes that the coordinator starts.

    Args:
        events: receives `LaunchFinished` and `ChildExited`.
        token: the secret that every process must know.
        output: a folder for one file of output per rank.
        known: the machines that earlier attempts of the run have reached.

    Attributes:
        children: all processes started so far, whether running or ended.
        variables: returns extra environment variables for a local process, given the process number.
    """

    def __init__(
        self,
        layout: ProcessLayout,
        events: asyncio.Queue[CoordinatorEvent],
        token: str,
        output: Path | None,
        known: KnownMachines | None = None,
    ) -> None:
        self._known_machines = KnownMachines(layout.settings.join_timeout) if known is None else known
        self.children: list[Child] = []
        self.variables: Callable[[int], dict[str, str]] = lambda _: {}
        self._layout = layout
        self._events = events
        self._token = token
        self._output = output
        self._hosts = {place.name: place for place in (layout.relay_host, *layout.placement) if place is not None}
        self._local_hosts: set[str] = set()
        self._machines: list[MachineConnection] = []
        self._launcher = Launcher(token, self._write_output, self._report_exit)
        self._commands: LaunchCommands = (), ()
        self._listen_host, self._port = "", 0
        self._launch_task: asyncio.Task[None] | None = None
        self._restart_tasks: set[asyncio.Task[None]] = set()
        self._restart_lock = asyncio.Lock()

    async def choose_host(self) -> str:
        """Return the address to listen on: all addresses if ranks start elsewhere, unless the scenario names one."""
        are_local = await gather([asyncio.to_thread(is_this_machine, host) for host in self._hosts.values()])
        self._local_hosts = {name for name, is_local in zip(self._hosts, are_local, strict=True) if is_local}
        if is_loopback(self._layout.settings.host) and not all(are_local):
            return wildcard_address()
        return self._layout.settings.host

    def start(self, commands: LaunchCommands, host: str, port: int) -> None:
        """Start all processes in the background, so that a signal or a failure can interrupt the launch.

        Args:
            commands: how to start a worker and the relay.
            host: the address that the coordinator listens on.
            port: the coordinator's port.
        """
        self._commands = commands
        self._listen_host = host
        self._port = port
        for place in self._hosts.values():
            if ranks := self._ranks_on_host(place):
                self._start_on_host(place, ranks)
        if self._layout.relay_host is not None:
            self._start_on_host(self._layout.relay_host, [self._layout.num_ranks])
        self._launch_task = asyncio.create_task(self._start_all_local())

    async def wait_until_started(self) -> None:
        """Wait until the local processes have started; raise the launch error, if any."""
        assert self._launch_task is not None
        await self._launch_task

    def restart(self, rank: int) -> None:
        """Start a new process for a rank in the background."""
        self._restart_tasks.add(asyncio.create_task(self._restart_rank(rank)))

    def awaits_login(self, rank: int) -> bool:
        """Return whether a rank waits for the login to a machine that the run has reached before."""
        machine = self._machine_of_rank(rank)
        return machine is not None and machine.is_awaited

    def has_login_failed(self, rank: int) -> bool:
        """Return whether a rank has not started because all logins to its machine have failed."""
        machine = self._machine_of_rank(rank)
        return machine is not None and machine.is_given_up

    async def is_cut_off(self, rank: int, timeout: float) -> bool:
        """Return whether an outage explains the loss of a rank; the news of a crash may take `timeout` [s]."""
        machine = self._machine_of_rank(rank)
        if machine is None or not machine.is_cut_off(rank):
            return False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await machine.forks[rank].wait()
        return machine.is_cut_off(rank)

    def _machine_of_rank(self, rank: int) -> MachineConnection | None:
        return next((machine for machine in reversed(self._machines) if rank in machine.forks), None)

    def kill(self, number: int, signum: int = signals.KILL) -> None:
        """Signal the processes of a rank; the default is SIGKILL, because a process may be frozen."""
        for child in self.children:
            if child.number == number:
                child.send_signal(signum)

    async def stop(self, unresponsive: Iterable[int], *, timeout: float) -> None:
        """End all processes.

        Args:
            unresponsive: the ranks to kill at once.
            timeout: how long the others may take to exit on their own [s].
        """
        if self._restart_tasks:  # a fork server that is interrupted cannot serve another run
            await asyncio.wait(self._restart_tasks, timeout=launch.STOP_TIMEOUT)
        if self._launch_task is not None:
            await cancel_tasks(self._launch_task, *self._restart_tasks)
        for machine in self._machines:
            machine.stop_waiting()
        for rank in unresponsive:
            self.kill(rank)
        await launch.stop(self.children, timeout=timeout)
        self._launcher.close()
        await gather([machine.close() for machine in self._machines])

    async def _start_all_local(self) -> None:
        layout, (worker, relay) = self._layout, self._commands
        try:
            for rank, devices in enumerate(
                device_environments([], layout.num_ranks if layout.is_launched_locally else 0)
            ):
                await self._start_local(rank, worker, devices)
            for rank in layout.local_servers:  # even if empty, the variable tells a rank that there are other machines
                await self._start_local(
                    rank, worker, {launch.PORTS_VARIABLE: os.environ.get(launch.PORTS_VARIABLE, "")}
                )
            if layout.has_relay and layout.relay_host is None:
                await self._start_local(layout.num_ranks, relay, {})
        finally:
            self._events.put_nowait(LaunchFinished())

    async def _restart_rank(self, rank: int) -> None:
        if self._layout.placement:
            self._start_on_host(self._layout.placement[rank], [rank])
            return
        async with self._restart_lock:
            await self._start_local(rank, self._commands[0], device_environments([], self._layout.num_ranks)[rank])

    async def _start_local(self, number: int, command: Sequence[str], devices: dict[str, str]) -> None:
        command, variables = [*command, self._coordinator_address()], {**devices, **self.variables(number)}
        self.children.append(await self._launcher.start(number, self._layout.name(number), command, variables))

    def _start_on_host(self, host: Host, ranks: Sequence[int]) -> None:
        is_relay = self._layout.num_ranks in ranks
        worker, relay = self._commands
        machine = MachineConnection(
            host,
            ranks,
            ranks if is_relay else self._ranks_on_host(host),
            (relay if is_relay else worker)[1:],
            is_here=host.name in self._local_hosts,
            token=self._token,
            ports=self._layout.settings.ports,
            address=self._coordinator_address,
            is_restart=self._machine_of_rank(ranks[0]) is not None,
            known=self._known_machines,
        )
        self._machines.append(machine)
        for rank, fork in machine.forks.items():
            self.children.append(Child(rank, self._layout.name(rank), fork, self._write_output, self._report_exit))

    def _ranks_on_host(self, host: Host) -> list[int]:
        return [rank for rank, other in enumerate(self._layout.placement) if other.name == host.name]

    def _coordinator_address(self, caller: str = "") -> str:
        """Return the coordinator's address, for a machine that sees this one as `caller`."""
        return format_address(
            caller if caller and is_unspecified(self._listen_host) else local_address(self._listen_host), self._port
        )

    def _write_output(self, child: Child, text: str) -> None:
        logger.log(self._layout.log_level, f"[{child.name}] {text}")
        if self._output is not None and child.number < self._layout.num_ranks:
            with contextlib.suppress(OSError):  # a full disk, which the log reports
                self._output.mkdir(exist_ok=True)
                with (self._output / f"rank_{child.number}.txt").open("a", encoding="utf-8") as file:
                    file.write(f"{text}\n")

    def _report_exit(self, child: Child) -> None:
        self._events.put_nowait(ChildExited(child))
