"""The process group of an emulated run: the cluster's clock, and the kernel's links if the scenario uses them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.log import logger
from psgdsim.real.control import emulation, messages
from psgdsim.real.coordinator.group import ProcessGroup
from psgdsim.real.coordinator.launching import Commands
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import Layout
from psgdsim.real.net.tcp import Listener
from psgdsim.runs.emulation.cluster import SimulatedCluster
from psgdsim.runs.emulation.faults import FaultInjector
from psgdsim.runs.emulation.kernel_links import COORDINATOR, KernelLinks
from psgdsim.runs.emulation.pacer import Pacer

ADVICE: Final = "its seconds are too long: ask for fewer ranks, a smaller model, slower links or a longer compute time"


class EmulatedGroup(ProcessGroup):
    """A process group on an emulated cluster; the other arguments are those of `ProcessGroup`."""

    supervisor: FaultInjector

    def __init__(self, cluster: SimulatedCluster, layout: Layout, **options: Any) -> None:
        self._cluster, self._pacer = cluster, Pacer(cluster, self._deliver, self._follow_links)
        self._links: KernelLinks | None = None
        self._closing = contextlib.ExitStack()
        self._has_started = self._is_behind = False
        super().__init__(layout, **options)
        self.membership.on_join, self.membership.on_send = self._attach, self._follow_clocks

    def _make_supervisor(self, on_heartbeat: Callable[[Member], None]) -> FaultInjector:
        return FaultInjector(self._cluster, self._pacer, self.membership, self.processes, self._proxies, on_heartbeat)

    # --- the network of the kernel ----------------------------------------------------------------------------

    async def start(self, commands: Commands, on_wait: Callable[[int], None] = lambda _: None) -> None:
        """Create the kernel's links if the scenario uses them, and start the processes."""
        if self._layout.settings.emulate == "kernel":
            loop = asyncio.get_running_loop()

            def on_late(text: str) -> None:
                loop.call_soon_threadsafe(self._fall_behind, "the links were", text)

            self._links = KernelLinks(self._cluster.cluster.topology, self._layout.num_ranks, self._closing, on_late)
            self.processes.variables = self._links.variables
            if self._cluster.cluster.topology.multicast == "native":
                self.membership.warnings.append(
                    Diagnostic(
                        "emulation-differs",
                        "the kernel's links copy nothing: multicasts, if any, went as with multicast: relay",
                    )
                )
        await super().start(commands, on_wait)

    async def _choose_host(self) -> str:
        return await super()._choose_host() if self._links is None else COORDINATOR

    def _listen(self, host: str) -> Listener:
        with contextlib.nullcontext() if self._links is None else self._links.router.entered():
            return super()._listen(host)

    def _follow_links(self) -> None:
        if self._links is not None:
            self._links.set_bandwidths(self._cluster.bandwidths())

    async def stop(self, *, timeout: float, is_restart: bool = False) -> None:
        """End all processes, and take the links down."""
        self._pacer.hold()
        with self._closing:
            await super().stop(timeout=timeout, is_restart=is_restart)

    # --- time -------------------------------------------------------------------------------------------------

    def _follow_clocks(self, message: messages.Message) -> None:
        """Start or stop the cluster's clock when a message does so to the ranks' clocks."""
        if isinstance(message, messages.Start) and not self._has_started:
            self._has_started = True
            self._pacer.start(message.time)
        elif isinstance(message, messages.Evaluate | messages.Collect | messages.Abort):
            self._pacer.hold()
        elif isinstance(message, messages.Resume) and self._has_started:
            self._pacer.release(message.pause)

    def _attach(self, member: Member) -> None:
        member.host = ""  # whatever its address, it is on this machine
        member.channel.on_notice = partial(self._handle_notice, member)

    def _handle_notice(self, member: Member, notice: emulation.Notice, at: float) -> None:
        if isinstance(notice, emulation.Behind):
            self._fall_behind(f"{member.name} was", notice.text)
        elif member not in self.supervisor.killed:
            self._pacer.receive(member.rank, notice, at)

    def _deliver(self, rank: int, notice: emulation.Notice, due: float) -> None:
        self.supervisor.deliver(rank, notice, due)

    def _fall_behind(self, who: str, text: str) -> None:
        if not self._is_behind:
            self._is_behind = True
            logger.info(Diagnostic("emulation-too-slow", f"this machine does not keep up: {who} {text}"))
            self.membership.warnings.append(
                Diagnostic("emulation-too-slow", f"this machine was too slow for the scenario, so {ADVICE}")
            )
