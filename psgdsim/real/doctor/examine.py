"""Examine the machines of a hosts file and the connections between them, within about ten seconds."""

from __future__ import annotations

import asyncio
import time
from asyncio.subprocess import Process
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

import msgspec

from psgdsim._version import __version__
from psgdsim.base.system import event_loop
from psgdsim.base.system.interfaces import resolve_interface
from psgdsim.real.control.messages import Address
from psgdsim.real.doctor import probe
from psgdsim.real.doctor.backend_ports import BackendEndpoint, BackendProbe, BackendReport, BackendUse, gloo_may_connect
from psgdsim.real.doctor.facts import Facts
from psgdsim.real.doctor.reachability import ConnectResult, ReachabilityServer
from psgdsim.real.launchers import ssh
from psgdsim.real.net import tls
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.real.net.tasks import gather
from psgdsim.real.net.tcp import TcpListener, is_loopback, is_unspecified, local_address, wildcard_address
from psgdsim.real.net.token import TOKEN_VARIABLE, new_token
from psgdsim.scenario.cluster.hosts import Host
from psgdsim.topologies.roles import RELAY

MEASURE_SECONDS: Final = 3.0
"""No further pair of machines is measured after this time [s]."""

ANSWER_SECONDS: Final = 30.0
"""The answer timeout, long enough for a busy machine or a Python on a slow disk [s]."""

SSH_SECONDS: Final = 4
"""How long a machine may take to answer ssh [s]."""

_NUM_CLOCK_READINGS: Final = 3

AnswerT = TypeVar("AnswerT")


class HostUnreachable(Exception):
    """A machine did not identify itself or stopped answering; the message quotes ssh or the remote shell."""


@dataclass
class HostReport:
    """The results for one machine.

    Attributes:
        host: the entry in the hosts file.
        is_here: whether the host is the local machine.
        trouble: why the examination failed; empty on success.
        facts: the facts that the host reported.
        clock_offset: how far the host's clock is ahead of the local clock [s].
        clock_error: the uncertainty of that offset [s].
        missing: why the scenario cannot begin there.
        home: the result of connecting to the coordinator on the local machine.
        ways: the results of connecting to the other machines, by machine number.
        rates: the bandwidth to the other machines, by machine number [bit/s].
        backend: the results for the ports of torch.distributed, if tested.
    """

    host: Host
    is_here: bool = False
    trouble: str = ""
    facts: Facts | None = None
    clock_offset: float = 0.0
    clock_error: float = 0.0
    missing: str = ""
    home: ConnectResult | None = None
    ways: dict[int, ConnectResult] = field(default_factory=dict)
    rates: dict[int, float] = field(default_factory=dict)
    backend: BackendReport | None = None


class _ProbeChannel:
    """The connection to the probe on a machine, through ssh or directly."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._stderr = asyncio.create_task(self._read_stderr())

    async def _read_stderr(self) -> str:
        assert self._process.stderr is not None
        return (await self._process.stderr.read()).decode(errors="replace").strip()

    async def receive(self, kind: type[AnswerT]) -> AnswerT:
        """Return the next answer, skipping other output such as a login banner.

        Raises:
            HostUnreachable: no answer will come.
        """
        assert self._process.stdout is not None
        while line := await self._process.stdout.readline():
            with suppress(msgspec.MsgspecError):
                return msgspec.json.decode(line, type=kind)
        errors = (await self._stderr).splitlines()
        raise HostUnreachable(errors[-1] if errors else f"exit code {await self._process.wait()}")

    async def is_dropped(self) -> bool:
        """Return whether the connection, which has ended, was dropped before the login."""
        return ssh.is_login_dropped(await self._process.wait(), await self._stderr)

    async def ask(self, request: probe.ProbeRequest, kind: type[AnswerT]) -> AnswerT:
        """Send a request and return the answer."""
        assert self._process.stdin is not None
        self._process.stdin.write(msgspec.json.encode(request) + b"\n")
        async with asyncio.timeout(ANSWER_SECONDS):
            return await self.receive(kind)

    async def close(self) -> None:
        """Disconnect from the machine."""
        await cancel_tasks(self._stderr)
        await ssh.close_process(self._process)


class ClusterExamination:
    """One examination of all machines.

    Args:
        hosts: the machines.
        address: the address and port where the coordinator will listen, as in a scenario.
        text: the scenario whose plugins and data are needed, if there is one.
        use: the backend whose ports are needed, if any.
    """

    def __init__(self, hosts: Sequence[Host], address: Address, text: str, use: BackendUse | None = None) -> None:
        self.reports = [HostReport(host) for host in hosts]
        self._host, self._port = resolve_interface(address[0]), address[1]
        self._scenario_text = text
        self._backend_use = use
        self._secret = new_token()
        self._channels: dict[int, _ProbeChannel] = {}
        self._ports: dict[int, int] = {}

    async def run(self) -> list[HostReport]:
        """Return the results for each machine."""
        are_local = await gather([asyncio.to_thread(ssh.is_this_machine, report.host) for report in self.reports])
        for report, is_local in zip(self.reports, are_local, strict=True):
            report.is_here = is_local
        if is_loopback(self._host) and not all(are_local):
            self._host = wildcard_address()
        server = ReachabilityServer(TcpListener(self._host, self._port), len(self.reports), self._secret.encode())
        try:
            await gather([self._examine_host(number, server.port) for number in range(len(self.reports))])
            addresses = self._peer_addresses(server)
            await gather([self._check_peers(number, addresses) for number in addresses])
            await self._measure_bandwidths()
            if self._backend_use is not None:
                await self._try_backend(self._backend_use)
        finally:
            for channel in self._channels.values():
                await channel.close()
            await server.close()
        return self.reports

    # --- each machine -----------------------------------------------------------------------------------------

    async def _examine_host(self, number: int, port: int) -> None:
        """Start a probe, read the host's facts, and have the probe connect to this machine."""
        report = self.reports[number]
        channel = None
        try:
            channel = await self._start_probe(report)
            self._channels[number] = channel
            await self._read_clock(report, channel)
            names = [*(other.host.name for other in self.reports), "this machine"]
            is_alone = all(other.is_here for other in self.reports)
            self._ports[number] = await channel.ask(
                probe.ListenRequest(number, names, port, is_alone, report.is_here), int
            )
            coordinator = self._coordinator_address(report)
            results = await channel.ask(
                probe.ConnectRequest({len(self.reports): (coordinator, port)}), dict[int, ConnectResult]
            )
            report.home = results[len(self.reports)]
            if self._scenario_text and report.host.role != (RELAY,):
                report.missing = await channel.ask(probe.LoadRequest(self._scenario_text), str)
        except (HostUnreachable, TimeoutError, OSError) as error:
            self._channels.pop(number, None)
            report.trouble = str(error) or "it does not answer in time"
            if channel is not None:
                await channel.close()

    def _coordinator_address(self, report: HostReport) -> str:
        """Return the address at which a machine finds the coordinator."""
        assert report.facts is not None
        caller = report.facts.caller
        return caller if caller and is_unspecified(self._host) else local_address(self._host)

    async def _start_probe(self, report: HostReport) -> _ProbeChannel:
        """Start a probe and read the host's facts; retry a login that a busy gateway drops."""
        variables = {**tls.with_certificates(report.host).environment, TOKEN_VARIABLE: self._secret}
        pauses = ssh.login_pauses()
        while True:
            process = await ssh.log_in(
                report.host, probe.__name__, variables, is_here=report.is_here, timeout=SSH_SECONDS
            )
            channel = _ProbeChannel(process)
            try:
                async with asyncio.timeout(ANSWER_SECONDS):
                    report.facts = await channel.receive(Facts)
            except BaseException as error:
                pause = (
                    next(pauses, None) if isinstance(error, HostUnreachable) and await channel.is_dropped() else None
                )
                await channel.close()
                if pause is None:
                    raise
                await asyncio.sleep(pause)
            else:
                return channel

    async def _read_clock(self, report: HostReport, channel: _ProbeChannel) -> None:
        """Estimate the clock offset, assuming that the remote clock was read halfway through the round trip."""
        readings = []
        for _ in range(_NUM_CLOCK_READINGS):
            before, remote = time.time(), await channel.ask(probe.TellTime(), float)
            after = time.time()
            readings.append(((after - before) / 2, remote - (before + after) / 2))
        report.clock_error, report.clock_offset = min(readings)

    # --- each pair --------------------------------------------------------------------------------------------

    def _peer_addresses(self, server: ReachabilityServer) -> dict[int, Address]:
        """Return the address at which peers reach each machine: the observed source address, as in a run."""
        addresses = {}
        for number in self._channels:
            facts = self.reports[number].facts
            assert facts is not None
            host = server.callers.get(number, facts.own_address)
            addresses[number] = host, self._ports[number]
        return addresses

    async def _check_peers(self, number: int, addresses: dict[int, Address]) -> None:
        """Have a machine connect to all others."""
        facts = self.reports[number].facts
        caller = "" if facts is None else facts.caller
        others = {
            other: (caller if is_loopback(host) and caller else host, port)
            for other, (host, port) in addresses.items()
            if other != number
        }
        self.reports[number].ways = (
            await self._ask_probe(number, probe.ConnectRequest(others), dict[int, ConnectResult]) or {}
        )

    async def _ask_probe(self, number: int, request: probe.ProbeRequest, kind: type[AnswerT]) -> AnswerT | None:
        """Send a request to a machine that answered earlier; return None if the machine is gone."""
        if self.reports[number].trouble:
            return None
        try:
            return await self._channels[number].ask(request, kind)
        except (HostUnreachable, TimeoutError, OSError) as error:
            self.reports[number].trouble = f"it has stopped to answer: {error}"
            return None

    async def _measure_bandwidths(self) -> None:
        """Measure each pair; a machine takes part in one measurement at a time."""
        begin = time.perf_counter()
        for pairs in round_robin(sorted(self._channels)):
            if time.perf_counter() - begin > MEASURE_SECONDS:
                return
            both = [pair for src, dst in pairs for pair in ((src, dst), (dst, src))]
            routes = list({frozenset(pair): pair for pair in both if self._can_connect(*pair)}.values())
            rates = await gather([self._ask_probe(src, probe.BandwidthRequest(dst), float) for src, dst in routes])
            for (src, dst), rate in zip(routes, rates, strict=True):
                self.reports[src].rates[dst] = rate or 0.0

    def _can_connect(self, src: int, dst: int) -> bool:
        result = self.reports[src].ways.get(dst)
        return result is not None and not result.trouble

    # --- torch.distributed ------------------------------------------------------------------------------------

    async def _try_backend(self, use: BackendUse) -> None:
        """Have the workers' machines make the connections that a backend would."""
        numbers = [number for number in self._channels if self.reports[number].host.name in use.machines]
        await gather([self._listen_as_backend(number, use) for number in numbers])
        store = BackendProbe(len(self.reports), self._secret.encode(), {})
        try:
            ports = store.listen(self._host).ports
            await gather([self._check_backend_ports(number, use, ports) for number in numbers])
        finally:
            await store.close()

    async def _listen_as_backend(self, number: int, use: BackendUse) -> None:
        report = self.reports[number]
        if report.facts is None or report.facts.versions["psgdsim"] != __version__:  # it may not know the request
            return
        host = ""
        if use.store_machine is not None:  # a script's ranks use the network of ssh
            callers = (other.facts.caller for other in self.reports if other.facts is not None)
            host = report.facts.own_address or next(filter(None, callers), "")
        endpoint = (
            await self._ask_probe(number, probe.ListenAsBackend(host), BackendEndpoint)
            if use.name == "gloo"
            else BackendEndpoint()
        )
        report.backend = None if endpoint is None else BackendReport(endpoint)

    async def _check_backend_ports(self, number: int, use: BackendUse, store_ports: list[int]) -> None:
        host_report = self.reports[number]
        report = host_report.backend
        if report is None or report.endpoint.trouble:
            return
        endpoints = {}
        for other, peer in enumerate(self.reports):
            if peer is host_report or peer.backend is None or not peer.backend.endpoint.ports:
                continue
            if peer.host.name == use.store_machine or gloo_may_connect(
                report.endpoint.host, peer.backend.endpoint.host
            ):
                endpoints[other] = peer.backend.endpoint
        if use.store_machine is None:
            endpoints[len(self.reports)] = BackendEndpoint(self._coordinator_address(host_report), store_ports)
        report.ways = await self._ask_probe(number, probe.VisitBackends(endpoints), dict[int, ConnectResult]) or {}
        report.store = report.ways.pop(len(self.reports), None)


def round_robin(numbers: Sequence[int]) -> list[list[tuple[int, int]]]:
    """Return a round-robin schedule: every pair meets once, and each machine is in at most one pair per round.

    Example:
        >>> round_robin([0, 1, 2, 3])
        [[(0, 3), (1, 2)], [(0, 2), (3, 1)], [(0, 1), (2, 3)]]
    """
    ring: list[Any] = [*numbers, *([None] if len(numbers) % 2 else [])]
    schedule = []
    for _ in range(len(ring) - 1):
        pairs = zip(ring[: len(ring) // 2], reversed(ring), strict=False)
        schedule.append([pair for pair in pairs if None not in pair])
        ring[1:] = [ring[-1], *ring[1:-1]]
    return schedule


def examine_hosts(
    hosts: Sequence[Host], address: Address, text: str = "", use: BackendUse | None = None
) -> list[HostReport]:
    """Examine the machines; see `ClusterExamination` for the arguments."""
    return event_loop.run(ClusterExamination(hosts, address, text, use).run())
