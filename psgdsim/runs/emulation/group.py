"""The process group of an emulated run, with the cluster's clock and optional kernel links."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.base.units import BANDWIDTH
from psgdsim.real.control import emulation, messages
from psgdsim.real.coordinator.group import ProcessGroup
from psgdsim.real.coordinator.launching import LaunchCommands
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import ProcessLayout
from psgdsim.real.net.tcp import TcpListener
from psgdsim.runs.emulation.cluster import SimulatedCluster
from psgdsim.runs.emulation.delay_line import LATENESS_TOLERANCE
from psgdsim.runs.emulation.faults import FaultInjector
from psgdsim.runs.emulation.kernel_links import COORDINATOR_ADDRESS, KernelLinks, fastest_route
from psgdsim.runs.emulation.pacer import RealTimePacer

TOO_SLOW_ADVICE: Final = (
    "its seconds are too long: ask for fewer ranks, a smaller model, slower links or a longer compute time"
)

MIN_PROBED_BANDWIDTH: Final = 5e8
"""Slower links are taken to be filled without a measurement [bit/s]."""

MIN_FILLED_SHARE: Final = 0.8
"""A link counts as filled if one connection gets this share of the bandwidth."""


class EmulatedGroup(ProcessGroup):
    """A process group on an emulated cluster; see `ProcessGroup` for the other arguments."""

    supervisor: FaultInjector

    def __init__(self, cluster: SimulatedCluster, layout: ProcessLayout, **options: Any) -> None:
        self._cluster, self._pacer = cluster, RealTimePacer(cluster, self._deliver, self._sync_bandwidths)
        self._links: KernelLinks | None = None
        self._exit_stack = contextlib.ExitStack()
        self._has_started = self._is_behind = False
        super().__init__(layout, **options)
        self.membership.on_join, self.membership.on_send = self._attach, self._sync_clock

    def _make_supervisor(self, on_heartbeat: Callable[[Member], None]) -> FaultInjector:
        return FaultInjector(self._cluster, self._pacer, self.membership, self.processes, self._proxies, on_heartbeat)

    @property
    def triggered_faults(self) -> frozenset[int]:
        """See `Outcome.triggered_faults`; the cluster of a restarted run repeats those of the earlier attempts."""
        return frozenset(self._cluster.faults.triggered)

    # --- the network of the kernel ----------------------------------------------------------------------------

    async def start(self, commands: LaunchCommands, on_wait: Callable[[int], None] = lambda _: None) -> None:
        """Create the kernel's links if `real.emulate` is `kernel`, and start the processes."""
        if self._layout.settings.emulate == "kernel":
            loop = asyncio.get_running_loop()

            def on_late(text: str) -> None:
                loop.call_soon_threadsafe(self._warn_too_slow, "the links were", text)

            self._links = KernelLinks(self._cluster.cluster.topology, self._layout.num_ranks, self._exit_stack, on_late)
            self.processes.variables = self._links.variables
            self._check_fastest_route(self._links)
            if self._cluster.cluster.topology.multicast == "native":
                self.membership.warn(
                    "emulation-differs",
                    "the kernel's links copy nothing: multicasts, if any, went as with multicast: relay",
                )
        await super().start(commands, on_wait)

    def _check_fastest_route(self, links: KernelLinks) -> None:
        """Warn if this machine cannot fill a route, unless the model is too small for that to matter."""
        bandwidth, src, dst = fastest_route(self._cluster.cluster.topology, self._layout.num_ranks)
        if bandwidth < MIN_PROBED_BANDWIDTH:
            return
        num_bits = 8 * sum(self._cluster.experiment.task.backward.leaf_nbytes)
        if num_bits / MIN_PROBED_BANDWIDTH < LATENESS_TOLERANCE:
            return
        rate = links.measure_rate(src, dst)
        if rate < MIN_FILLED_SHARE * bandwidth and num_bits * (1 / rate - 1 / bandwidth) > LATENESS_TOLERANCE:
            self._warn_too_slow("the links carry", f"{rate / 1e9:.2g} Gbit/s instead of {BANDWIDTH.format(bandwidth)}")

    async def _choose_host(self) -> str:
        return await super()._choose_host() if self._links is None else COORDINATOR_ADDRESS

    def _listen(self, host: str) -> TcpListener:
        with contextlib.nullcontext() if self._links is None else self._links.router.entered():
            return super()._listen(host)

    def _sync_bandwidths(self) -> None:
        if self._links is not None:
            self._links.set_bandwidths(self._cluster.bandwidths())

    async def stop(self, *, timeout: float, is_restart: bool = False) -> None:
        """End all processes, and take the links down."""
        self._pacer.hold()
        with self._exit_stack:
            await super().stop(timeout=timeout, is_restart=is_restart)

    # --- time -------------------------------------------------------------------------------------------------

    def _sync_clock(self, message: messages.ControlMessage) -> None:
        """Start or stop the cluster's clock when a message does so to the ranks' clocks."""
        if isinstance(message, messages.StartTraining) and not self._has_started:
            self._has_started = True
            self._pacer.start(message.time)
        elif isinstance(
            message, messages.EvalRequest | messages.HoldClock | messages.CollectResults | messages.AbortRun
        ):
            self._pacer.hold()
        elif isinstance(message, messages.ResumeAfterBarrier | messages.ReleaseClock) and self._has_started:
            self._pacer.release(message.pause)

    def _attach(self, member: Member) -> None:
        member.host = ""  # whatever its address, it is on this machine
        member.channel.on_notice = partial(self._handle_notice, member)

    def _handle_notice(self, member: Member, notice: emulation.Notice, at: float) -> None:
        if isinstance(notice, emulation.LagWarning):
            self._warn_too_slow(f"{member.name} was", notice.text)
        elif member not in self.supervisor.killed:
            self._pacer.receive(member.rank, notice, at)

    def _deliver(self, rank: int, notice: emulation.Notice, due: float) -> None:
        self.supervisor.deliver(rank, notice, due)

    def _warn_too_slow(self, who: str, text: str) -> None:
        if not self._is_behind:
            self._is_behind = True
            logger.info(Diagnostic("emulation-too-slow", f"this machine does not keep up: {who} {text}"))
            self.membership.warn(
                "emulation-too-slow", f"this machine was too slow for the scenario, so {TOO_SLOW_ADVICE}"
            )
