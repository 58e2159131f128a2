"""The agent starts a machine's ranks, and ends the ranks when the connection to the coordinator closes.

`ssh.py` starts the agent, over ssh or locally. The agent reads requests from standard input and writes reports to
standard output, one line of JSON each. When standard input closes, the agent and its ranks exit.

The ranks of a strategy (`StartRanks`) connect to the coordinator themselves. The ranks of a script (`SpawnProcess`)
have only standard streams, which the agent forwards. The messages' tags are fixed, since other versions read them.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from typing import Any, Final

import msgspec

from psgdsim._version import __version__
from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.base.system import event_loop, lifetime
from psgdsim.base.system.processes import PARENT_VARIABLE, child_environment, kill_group
from psgdsim.real.launchers import launch
from psgdsim.real.launchers.devices import device_environments
from psgdsim.real.launchers.launch import Child, Launcher
from psgdsim.real.launchers.survey import MachineSurvey, SurveyRequest, survey_machine
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tcp import connect_with_retry
from psgdsim.real.net.token import TOKEN_VARIABLE

MAX_LINE_NBYTES: Final = 2**20

DRAIN_TIME: Final = 0.1
"""How long to read an exited process's pipes, which child processes may hold open [s].

A longer wait would let the errors of a crashed rank's peers pass for the cause.
"""


class StartRanks(msgspec.Struct, tag="Start"):
    """A request to start ranks on this machine.

    Attributes:
        numbers: the ranks to start.
        residents: all ranks of this machine, so that a restarted rank gets the same device.
        arguments: the Python interpreter's arguments for every rank; the coordinator's address is appended.
        address: the coordinator's address, as `HOST:PORT`.
        timeout: how long to try to reach the coordinator before reporting a failure [s].
        devices: the devices, assigned round-robin; empty for all available devices.
    """

    numbers: list[int]
    residents: list[int]
    arguments: list[str]
    address: str
    timeout: float = msgspec.field(name="patience")  # the key that agents of other versions read
    devices: list[str]


class SpawnProcess(msgspec.Struct, tag="Spawn"):
    """A request to start a Python process with the given arguments and forwarded standard streams."""

    number: int
    arguments: list[str]


class StreamData(msgspec.Struct, tag=True):
    """Bytes of a spawned process's standard input, output or error, identified by file descriptor."""

    number: int
    descriptor: int
    data: bytes


class KillGroup(msgspec.Struct, tag=True):
    """Asks to kill a spawned process and all its descendants."""

    number: int


class SignalProcess(msgspec.Struct, tag="Signal"):
    """A request to signal a process, if still running."""

    number: int
    signum: int


class AgentReady(msgspec.Struct, tag="Here"):
    """The agent's first report.

    Attributes:
        version: the psgdsim version on this machine.
        python: the path of the interpreter.
        caller: the source address of the ssh connection; empty without ssh.
    """

    version: str
    python: str
    caller: str


class CoordinatorUnreached(msgspec.Struct, tag="Unreached"):
    """The coordinator cannot be reached, so that nothing was started."""

    cause: str


class ProcessSpawned(msgspec.Struct, tag="Spawned"):
    """The answer to `SpawnProcess`."""

    number: int
    pid: int


class ProcessPrinted(msgspec.Struct, tag="Printed"):
    """A process has printed a line."""

    number: int
    text: str


class ProcessEnded(msgspec.Struct, tag="Ended"):
    """A process has ended, or could not be started; `reason` gives any details beyond the exit code."""

    number: int
    exit_code: int
    reason: str = ""


AgentRequest = StartRanks | SignalProcess | SpawnProcess | StreamData | KillGroup | SurveyRequest
AgentReport = (
    AgentReady | CoordinatorUnreached | ProcessPrinted | ProcessEnded | ProcessSpawned | StreamData | MachineSurvey
)


class _ForwardedProcess(asyncio.SubprocessProtocol):
    """Reports the output and then the exit of a spawned process."""

    def __init__(self, number: int, report: Callable[[AgentReport], None]) -> None:
        self._number = number
        self._report = report
        self._has_ended = asyncio.Event()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._report(ProcessSpawned(self._number, transport.get_pid()))

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self._report(StreamData(self._number, fd, data))

    def process_exited(self) -> None:
        asyncio.get_running_loop().call_later(DRAIN_TIME, self.connection_lost, None)

    def connection_lost(self, _error: Exception | None) -> None:
        if not self._has_ended.is_set():
            self._has_ended.set()
            self._report(ProcessEnded(self._number, self._transport.get_returncode()))

    def write(self, data: bytes) -> None:
        self._transport.get_pipe_transport(0).write(data)

    def kill(self) -> None:
        kill_group(self._transport.get_pid())

    async def close(self) -> None:
        await self._has_ended.wait()
        self._transport.close()


class Agent:
    """The agent that runs the ranks of this machine."""

    def __init__(self, report: Callable[[AgentReport], None]) -> None:
        self._report = report
        self._children: dict[int, Child] = {}
        self._spawned: dict[int, _ForwardedProcess] = {}
        self._killed: list[_ForwardedProcess] = []
        self._are_started = False
        self._has_ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._token = os.environ.get(TOKEN_VARIABLE, "")
        self._launcher = Launcher(
            self._token, lambda child, text: report(ProcessPrinted(child.number, text)), self._report_exit
        )

    async def serve(self, requests: asyncio.StreamReader) -> None:
        """Handle requests until the input closes or all ranks have ended; then end the remaining processes."""
        caller = os.environ.get("SSH_CONNECTION", "").partition(" ")[0]
        self._report(AgentReady(__version__, sys.executable, caller))
        queue: asyncio.Queue[AgentRequest] = asyncio.Queue()
        tasks = [
            asyncio.create_task(self._queue_requests(requests, queue)),
            asyncio.create_task(self._process_requests(queue)),
        ]
        try:
            await asyncio.wait({*tasks, self._has_ended}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_tasks(*tasks)
            for number in list(self._spawned):  # a process that has crashed or hangs cannot end its own children
                self._kill_group(number)
            for process in self._killed:
                await process.close()
            await launch.stop(self._children.values(), timeout=0.0, grace=lifetime.FINAL_SAVE_TIMEOUT)
            self._launcher.close()

    async def _queue_requests(self, requests: asyncio.StreamReader, queue: asyncio.Queue[AgentRequest]) -> None:
        """Queue requests until the input closes, which must be noticed immediately even during a request."""
        while line := await requests.readline():
            queue.put_nowait(msgspec.json.decode(line, type=AgentRequest))

    async def _process_requests(self, queue: asyncio.Queue[AgentRequest]) -> None:
        """Handle the requests in order."""
        while True:
            await self._handle_request(await queue.get())

    async def _handle_request(self, request: AgentRequest) -> None:
        match request:
            case StartRanks():
                await self._start_ranks(request)
            case SignalProcess(number, signum) if number in self._children:
                self._children[number].send_signal(signum)
            case SurveyRequest():
                self._report(survey_machine(request))
            case SpawnProcess():
                await self._spawn(request)
            case StreamData(number, _, data) if number in self._spawned:
                self._spawned[number].write(data)
            case KillGroup(number) if number in self._spawned:
                self._kill_group(number)

    async def _spawn(self, request: SpawnProcess) -> None:
        loop = asyncio.get_running_loop()
        for signum in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):  # they do not reach another session
            loop.add_signal_handler(signum, self._finish)
        environment = child_environment()
        del environment[PARENT_VARIABLE]
        process = _ForwardedProcess(request.number, self._report)
        try:
            await loop.subprocess_exec(
                lambda: process, sys.executable, *request.arguments, env=environment, start_new_session=True
            )
        except OSError as error:
            self._report(ProcessEnded(request.number, 1, f"its process cannot be started: {error.strerror}"))
        else:
            self._spawned[request.number] = process

    def _kill_group(self, number: int) -> None:
        process = self._spawned.pop(number)
        process.kill()
        self._killed.append(process)

    async def _start_ranks(self, request: StartRanks) -> None:
        try:
            await self._probe_coordinator(request)
        except ProtocolError as error:
            self._report(CoordinatorUnreached(str(error)))
            return
        command = [sys.executable, *request.arguments, request.address]
        try:
            envs = device_environments(request.devices, len(request.residents))
            for number in request.numbers:
                variables = envs[request.residents.index(number)]
                self._children[number] = await self._launcher.start(number, str(number), command, variables)
        except PsgdsimError as error:
            for number in request.numbers:
                if number not in self._children:
                    self._report(ProcessEnded(number, 1, str(error)))
        self._are_started = True
        self._finish_if_idle()

    async def _probe_coordinator(self, request: StartRanks) -> None:
        """Raise `ProtocolError` if the coordinator cannot be reached, or another program is there."""
        host, _, port = request.address.rpartition(":")
        secret, anonymous = self._token.encode(), IdentityClaim(ConnectionRole.PROXY)
        connection = await connect_with_retry(host.strip("[]"), int(port), secret, anonymous, timeout=request.timeout)
        await connection.close()

    def _report_exit(self, child: Child) -> None:
        self._report(ProcessEnded(child.number, child.exit_code))
        self._finish_if_idle()

    def _finish_if_idle(self) -> None:
        """Finish once all started ranks have ended."""
        if self._are_started and not any(child.is_running for child in self._children.values()):
            self._finish()

    def _finish(self) -> None:
        if not self._has_ended.done():
            self._has_ended.set_result(None)


async def _serve() -> None:
    loop, requests = asyncio.get_running_loop(), asyncio.StreamReader(MAX_LINE_NBYTES)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(requests), sys.stdin)
    reports, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, sys.stdout)
    await Agent(lambda report: reports.write(msgspec.json.encode(report) + b"\n")).serve(requests)
    end = loop.time() + launch.STOP_TIMEOUT
    while reports.get_write_buffer_size() and loop.time() < end:
        await asyncio.sleep(0.01)


if __name__ == "__main__":
    event_loop.run(_serve())
