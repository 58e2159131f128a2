"""The process group of a run: membership, launching, rendezvous and failure handling, from start to shutdown."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from psgdsim.base.output.log import logger
from psgdsim.real.control import messages
from psgdsim.real.control.peering import listen_within
from psgdsim.real.coordinator.launching import LaunchCommands, ProcessManager
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import Membership, ProcessLayout
from psgdsim.real.coordinator.proxy import ConnectionProxy, ProxyCallbacks
from psgdsim.real.coordinator.rendezvous import Rendezvous
from psgdsim.real.coordinator.supervisor import Supervisor
from psgdsim.real.engine.backends import RendezvousStore
from psgdsim.real.launchers import launch
from psgdsim.real.launchers.reboots import KnownMachines
from psgdsim.real.net.tcp import TcpListener, is_loopback
from psgdsim.real.net.token import TOKEN_FILE, is_own_token_used

OWN_TOKEN_NOTE: Final = f"machines that do not share this home directory need a copy of {TOKEN_FILE}"


class ProcessGroup:
    """Builds, starts and stops, in order, the components that manage the processes of a run.

    Args:
        token: the secret that every process must know.
        output: a folder for one file of output per rank.
        on_heartbeat: called with the sender of each heartbeat.
        known: the machines that earlier attempts of the run have reached.

    Attributes:
        membership: the processes that have joined.
        processes: the processes that the coordinator has started.
        supervisor: handles process failures.
    """

    def __init__(
        self,
        layout: ProcessLayout,
        *,
        token: str,
        output: Path | None = None,
        on_heartbeat: Callable[[Member], None],
        known: KnownMachines | None = None,
    ) -> None:
        self._layout = layout
        self._token = token
        self.membership = Membership(layout)
        self.processes = ProcessManager(layout, self.membership.events, token, output, known)
        notices = ProxyCallbacks(self.membership)
        self._proxies = ConnectionProxy(notices.send, notices.warn)
        self.supervisor = self._make_supervisor(on_heartbeat)
        self._rendezvous = Rendezvous(self.membership, self._proxies)
        self._listener: TcpListener | None = None
        self._store: RendezvousStore | None = None

    def _make_supervisor(self, on_heartbeat: Callable[[Member], None]) -> Supervisor:
        return Supervisor(self.membership, self.processes, self._proxies, on_heartbeat)

    async def start(self, commands: LaunchCommands, on_wait: Callable[[int], None] = lambda _: None) -> None:
        """Listen, start or invite the processes, and wait for the rendezvous (see `Rendezvous.wait`)."""
        layout, host = self._layout, await self._choose_host()
        self._listener = listener = self._listen(host)
        listener.serve(self._token.encode(), self._rendezvous.admit)
        self.processes.start(commands, host, listener.port)
        if layout.settings.collectives != "tcp":
            self._store = await asyncio.to_thread(RendezvousStore, listener.host)
        if not layout.is_launched:
            num_servers = layout.num_servers - len(layout.local_servers)
            sites = layout.sites if layout.needs_site_names else ()
            logger.info(launch.join_instructions(layout.world_size, host, listener.port, num_servers, sites))
            if not listener.is_local and is_own_token_used():
                logger.info(OWN_TOKEN_NOTE)
            if layout.local_servers:
                logger.info("the parameter server starts on this machine, and needs no client")
            if listener.is_local and not is_loopback(host):
                logger.info(
                    f"real.host: {host} stands for an address that only this machine reaches; 0.0.0.0 is for all"
                )
        await self._rendezvous.wait(self.processes, self.supervisor, on_wait)

    @property
    def port(self) -> int | None:
        """The coordinator's listening port; None before listening starts."""
        return None if self._listener is None else self._listener.port

    @property
    def store_port(self) -> int:
        """The port of the store for `real.collectives`; 0 if there is none."""
        return 0 if self._store is None else self._store.port

    @property
    def triggered_faults(self) -> frozenset[int] | None:
        """See `Outcome.triggered_faults`."""
        return None

    async def _choose_host(self) -> str:
        return await self.processes.choose_host()

    def _listen(self, host: str) -> TcpListener:
        return listen_within(host, self._layout.settings.ports, level=self._layout.log_level)

    async def stop(self, *, timeout: float, is_restart: bool = False) -> None:
        """End all processes, close all connections and stop listening.

        Args:
            timeout: how long the processes may take to exit on their own [s].
            is_restart: whether the workers that were started by hand should join again.
        """
        membership = self.membership
        membership.send_all(membership.members, messages.Shutdown(is_restart))
        for channel in membership.spares:
            channel.post(messages.Shutdown(is_restart))
        if self._listener is not None:
            await self._listener.close()
        await self._proxies.close()
        await self.processes.stop(
            [rank for rank, member in membership.workers.items() if member.is_disconnected], timeout=timeout
        )
        await self._rendezvous.close()
        if self._store is not None:
            self._store.close()
