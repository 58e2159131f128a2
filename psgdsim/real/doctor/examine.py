"""Examine the machines of a hosts file and the connections between them, within about ten seconds."""

from __future__ import annotations

import asyncio
import secrets
import time
from asyncio.subprocess import Process
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

import msgspec

from psgdsim._version import __version__
from psgdsim.base.system import event_loop
from psgdsim.base.system.interfaces import address_of
from psgdsim.real.control.messages import Address
from psgdsim.real.doctor import probe
from psgdsim.real.doctor.backend_ports import BackendEndpoint, BackendProbe, BackendReport, BackendUse, is_caller
from psgdsim.real.doctor.facts import Facts
from psgdsim.real.doctor.visits import EVERYWHERE, Reception, Way
from psgdsim.real.launchers import launch, ssh
from psgdsim.real.net import tls
from psgdsim.real.net.connection import cancel
from psgdsim.real.net.tasks import gather
from psgdsim.real.net.tcp import Listener, address_here, is_loopback, is_unspecified
from psgdsim.scenario.cluster.hosts import Host
from psgdsim.topologies.roles import RELAY

MEASURE_SECONDS: Final = 3.0
"""No further pair of machines is measured after this time [s]."""

ANSWER_SECONDS: Final = 30.0
"""The answer timeout, long enough for a busy machine or a Python on a slow disk [s]."""

SSH_SECONDS: Final = 4
"""How long a machine may take to answer ssh [s]."""

_NUM_CLOCK_READINGS: Final = 3

Answer = TypeVar("Answer")


class Unreachable(Exception):
    """A machine did not identify itself or stopped answering; the message quotes its ssh or shell."""


@dataclass
class HostReport:
    """The results for one machine.

    Attributes:
        host: as the hosts file has it.
        is_here: whether it is this machine.
        trouble: why it could not be examined; empty on success.
        facts: the facts that it reported.
        clock_offset: how far its clock is ahead of this machine's [s].
        clock_error: the uncertainty of that offset [s].
        missing: why the scenario cannot begin there.
        home: how it reaches the coordinator, here.
        ways: how it reaches the others, by their numbers.
        rates: the bandwidth to the others, by their numbers [bit/s].
        backend: the results for the ports of torch.distributed, if they were tested.
    """

    host: Host
    is_here: bool = False
    trouble: str = ""
    facts: Facts | None = None
    clock_offset: float = 0.0
    clock_error: float = 0.0
    missing: str = ""
    home: Way | None = None
    ways: dict[int, Way] = field(default_factory=dict)
    rates: dict[int, float] = field(default_factory=dict)
    backend: BackendReport | None = None


class _Line:
    """The connection to the probe on a machine, through ssh or directly."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._complaints = asyncio.create_task(self._read_complaints())

    async def _read_complaints(self) -> str:
        assert self._process.stderr is not None
        return (await self._process.stderr.read()).decode(errors="replace").strip()

    async def receive(self, kind: type[Answer]) -> Answer:
        """Return the next answer, skipping other output such as a login banner.

        Raises:
            Unreachable: no answer will come.
        """
        assert self._process.stdout is not None
        while line := await self._process.stdout.readline():
            try:
                return msgspec.json.decode(line, type=kind)
            except msgspec.MsgspecError:
                continue
        said = (await self._complaints).splitlines()
        raise Unreachable(said[-1] if said else f"exit code {await self._process.wait()}")

    async def is_dropped(self) -> bool:
        """Return whether the connection, which has ended, was dropped before the login."""
        return ssh.is_dropped(await self._process.wait(), await self._complaints)

    async def ask(self, order: probe.Order, kind: type[Answer]) -> Answer:
        """Send a request and return the answer."""
        assert self._process.stdin is not None
        self._process.stdin.write(msgspec.json.encode(order) + b"\n")
        async with asyncio.timeout(ANSWER_SECONDS):
            return await self.receive(kind)

    async def close(self) -> None:
        """Disconnect from the machine."""
        await cancel(self._complaints)
        await ssh.let_go(self._process)


class Examination:
    """One examination of all machines.

    Args:
        hosts: the machines.
        place: the address and port where the coordinator will listen, as in a scenario.
        text: the scenario whose plugins and data are needed, if there is one.
        use: the backend whose ports are needed, if any.
    """

    def __init__(self, hosts: Sequence[Host], place: Address, text: str, use: BackendUse | None = None) -> None:
        self.patients = [HostReport(host) for host in hosts]
        self._host, self._port = address_of(place[0]), place[1]
        self._text = text
        self._use = use
        self._secret = secrets.token_hex(32)
        self._lines: dict[int, _Line] = {}
        self._ports: dict[int, int] = {}

    async def run(self) -> list[HostReport]:
        """Return the results for each machine."""
        here = await gather([asyncio.to_thread(ssh.is_this_machine, patient.host) for patient in self.patients])
        for patient, is_near in zip(self.patients, here, strict=True):
            patient.is_here = is_near
        if is_loopback(self._host) and not all(here):
            self._host = EVERYWHERE
        reception = Reception(Listener(self._host, self._port), len(self.patients), self._secret.encode())
        try:
            await gather([self._reach(number, reception.port) for number in range(len(self.patients))])
            addresses = self._addresses(reception)
            await gather([self._visit(number, addresses) for number in addresses])
            await self._measure()
            if self._use is not None:
                await self._try_backend(self._use)
        finally:
            for line in self._lines.values():
                await line.close()
            await reception.close()
        return self.patients

    # --- each machine -----------------------------------------------------------------------------------------

    async def _reach(self, number: int, port: int) -> None:
        """Start a probe, read its facts, and have it connect to this machine."""
        patient = self.patients[number]
        line = None
        try:
            line = await self._log_in(patient)
            self._lines[number] = line
            await self._read_clock(patient, line)
            names = [*(each.host.name for each in self.patients), "this machine"]
            is_alone = all(each.is_here for each in self.patients)
            self._ports[number] = await line.ask(probe.Begin(number, names, port, is_alone, patient.is_here), int)
            home = self._home_of(patient)
            ways = await line.ask(probe.Visit({len(self.patients): (home, port)}), dict[int, Way])
            patient.home = ways[len(self.patients)]
            if self._text and patient.host.role != (RELAY,):
                patient.missing = await line.ask(probe.Load(self._text), str)
        except (Unreachable, TimeoutError, OSError) as error:
            self._lines.pop(number, None)
            patient.trouble = str(error) or "it does not answer in time"
            if line is not None:
                await line.close()

    def _home_of(self, patient: HostReport) -> str:
        """Return the address at which a machine finds the coordinator."""
        assert patient.facts is not None
        caller = patient.facts.caller
        return caller if caller and is_unspecified(self._host) else address_here(self._host)

    async def _log_in(self, patient: HostReport) -> _Line:
        """Start a probe and read its facts; retry a login that a busy gateway drops."""
        variables = {**tls.with_certificates(patient.host).environment, launch.TOKEN_VARIABLE: self._secret}
        pauses = ssh.login_pauses()
        while True:
            process = await ssh.log_in(
                patient.host, probe.__name__, variables, is_here=patient.is_here, timeout=SSH_SECONDS
            )
            line = _Line(process)
            try:
                async with asyncio.timeout(ANSWER_SECONDS):
                    patient.facts = await line.receive(Facts)
            except BaseException as error:
                pause = next(pauses, None) if isinstance(error, Unreachable) and await line.is_dropped() else None
                await line.close()
                if pause is None:
                    raise
                await asyncio.sleep(pause)
            else:
                return line

    async def _read_clock(self, patient: HostReport, line: _Line) -> None:
        """Estimate the clock offset, assuming that the remote clock was read halfway through the round trip."""
        readings = []
        for _ in range(_NUM_CLOCK_READINGS):
            before, there = time.time(), await line.ask(probe.TellTime(), float)
            after = time.time()
            readings.append(((after - before) / 2, there - (before + after) / 2))
        patient.clock_error, patient.clock_offset = min(readings)

    # --- each pair --------------------------------------------------------------------------------------------

    def _addresses(self, reception: Reception) -> dict[int, Address]:
        """Return each machine's address for the others: the source address of its connection, as in a run."""
        addresses = {}
        for number in self._lines:
            facts = self.patients[number].facts
            assert facts is not None
            host = reception.callers.get(number, facts.own_address)
            addresses[number] = host, self._ports[number]
        return addresses

    async def _visit(self, number: int, addresses: dict[int, Address]) -> None:
        """Have a machine connect to all others."""
        facts = self.patients[number].facts
        caller = "" if facts is None else facts.caller
        others = {
            other: (caller if is_loopback(host) and caller else host, port)
            for other, (host, port) in addresses.items()
            if other != number
        }
        self.patients[number].ways = await self._ask(number, probe.Visit(others), dict[int, Way]) or {}

    async def _ask(self, number: int, order: probe.Order, kind: type[Answer]) -> Answer | None:
        """Send a request to a machine that answered earlier; return None if it is gone."""
        if self.patients[number].trouble:
            return None
        try:
            return await self._lines[number].ask(order, kind)
        except (Unreachable, TimeoutError, OSError) as error:
            self.patients[number].trouble = f"it has stopped to answer: {error}"
            return None

    async def _measure(self) -> None:
        """Measure each pair; a machine takes part in one measurement at a time."""
        begin = time.perf_counter()
        for pairs in rounds(sorted(self._lines)):
            if time.perf_counter() - begin > MEASURE_SECONDS:
                return
            both = [pair for one, other in pairs for pair in ((one, other), (other, one))]
            ways = list({frozenset(pair): pair for pair in both if self._is_open(*pair)}.values())
            rates = await gather([self._ask(one, probe.Measure(other), float) for one, other in ways])
            for (one, other), rate in zip(ways, rates, strict=True):
                self.patients[one].rates[other] = rate or 0.0

    def _is_open(self, src: int, dst: int) -> bool:
        way = self.patients[src].ways.get(dst)
        return way is not None and not way.trouble

    # --- torch.distributed ------------------------------------------------------------------------------------

    async def _try_backend(self, use: BackendUse) -> None:
        """Have the workers' machines make the connections that a backend would."""
        numbers = [number for number in self._lines if self.patients[number].host.name in use.machines]
        await gather([self._listen_as_backend(number, use) for number in numbers])
        store = BackendProbe(len(self.patients), self._secret.encode(), {})
        try:
            ports = store.listen(self._host).ports
            await gather([self._visit_backends(number, use, ports) for number in numbers])
        finally:
            await store.close()

    async def _listen_as_backend(self, number: int, use: BackendUse) -> None:
        patient = self.patients[number]
        if patient.facts is None or patient.facts.versions["psgdsim"] != __version__:  # it may not know the request
            return
        host = ""
        if use.store_machine is not None:  # a script's ranks use the network of ssh
            callers = (other.facts.caller for other in self.patients if other.facts is not None)
            host = patient.facts.own_address or next(filter(None, callers), "")
        endpoint = (
            await self._ask(number, probe.ListenAsBackend(host), BackendEndpoint)
            if use.name == "gloo"
            else BackendEndpoint()
        )
        patient.backend = None if endpoint is None else BackendReport(endpoint)

    async def _visit_backends(self, number: int, use: BackendUse, store_ports: list[int]) -> None:
        patient = self.patients[number]
        report = patient.backend
        if report is None or report.endpoint.trouble:
            return
        endpoints = {}
        for other, peer in enumerate(self.patients):
            if peer is patient or peer.backend is None or not peer.backend.endpoint.ports:
                continue
            if peer.host.name == use.store_machine or is_caller(report.endpoint.host, peer.backend.endpoint.host):
                endpoints[other] = peer.backend.endpoint
        if use.store_machine is None:
            endpoints[len(self.patients)] = BackendEndpoint(self._home_of(patient), store_ports)
        report.ways = await self._ask(number, probe.VisitBackends(endpoints), dict[int, Way]) or {}
        report.store = report.ways.pop(len(self.patients), None)


def rounds(numbers: Sequence[int]) -> list[list[tuple[int, int]]]:
    """Return a round-robin schedule: every pair meets once, and each machine is in at most one pair per round.

    Example:
        >>> rounds([0, 1, 2, 3])
        [[(0, 3), (1, 2)], [(0, 2), (3, 1)], [(0, 1), (2, 3)]]
    """
    ring: list[Any] = [*numbers, *([None] if len(numbers) % 2 else [])]
    found = []
    for _ in range(len(ring) - 1):
        pairs = zip(ring[: len(ring) // 2], reversed(ring), strict=False)
        found.append([pair for pair in pairs if None not in pair])
        ring[1:] = [ring[-1], *ring[1:-1]]
    return found


def examine(hosts: Sequence[Host], place: Address, text: str = "", use: BackendUse | None = None) -> list[HostReport]:
    """Examine the machines; see `Examination` for the arguments."""
    return event_loop.run(Examination(hosts, place, text, use).run())
