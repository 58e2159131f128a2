"""Agents for a caller without an event loop, such as script recording, which simulates while waiting."""

from __future__ import annotations

import asyncio
import itertools
import sys
from asyncio.subprocess import Process
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import closing, contextmanager
from threading import Thread
from typing import Final, NamedTuple

from psgdsim.base.system.processes import child_environment
from psgdsim.real.launchers import agent, ssh
from psgdsim.real.launchers.survey import MachineSurvey, SurveyRequest
from psgdsim.real.net.tasks import gather
from psgdsim.scenario.cluster.hosts import Host

SURVEY_TIMEOUT: Final = 120
"""How long a machine may take to describe itself, the login included [s]."""

ProcessListener = Callable[[agent.ProcessSpawned | agent.StreamData | agent.ProcessEnded], None]
"""Receives the reports about one process, in the thread of the event loop."""


class AgentLogin(NamedTuple):
    """The command, first input and environment that start a machine's agent, and the survey to request."""

    host: Host
    command: Sequence[str]
    first_input: bytes = b""
    environment: Mapping[str, str] | None = None
    survey_request: SurveyRequest | None = None


def local_login() -> AgentLogin:
    """Return the login for this machine; with `-P`, a file of the working directory cannot hide an import."""
    command = [sys.executable, "-P", "-m", agent.__name__]
    return AgentLogin(Host(name="localhost"), command, environment=child_environment())


class AgentClient(ssh.AgentConnection):
    """A connection to an agent; another thread may send requests once `survey` is done.

    Attributes:
        survey: the machine's answer, or the reason why the machine is lost; an empty survey if none was requested.
    """

    def __init__(self, login: AgentLogin) -> None:
        super().__init__(login.host)
        self.survey = Future[MachineSurvey]()
        self._login = login
        self._loop = asyncio.get_running_loop()
        self._numbers = itertools.count()
        self._listeners: dict[int, ProcessListener] = {}
        self._loss_reason = ""

    def spawn(self, arguments: Sequence[str], listener: ProcessListener) -> int:
        """Start a Python process on the machine, and return the process number for later requests."""
        number = next(self._numbers)
        self._listeners[number] = listener
        self.send(agent.SpawnProcess(number, list(arguments)))
        return number

    def send(self, order: agent.AgentRequest) -> None:
        """Pass an order to the agent, without waiting."""
        self._loop.call_soon_threadsafe(self._send_request, order)

    def _send_request(self, order: agent.AgentRequest) -> None:
        if self._loss_reason:
            self._mark_lost(self._loss_reason)
        else:
            super()._send_request(order)

    async def _log_in(self) -> Process:
        return await ssh.start_login(self._login.command, self._login.first_input, self._login.environment)

    def _handle_ready(self, _here: agent.AgentReady, /) -> None:
        if self._login.survey_request is None:
            self.survey.set_result(MachineSurvey())
        else:
            self._send_request(self._login.survey_request)

    def _handle_report(self, report: agent.AgentReport) -> None:
        if isinstance(report, MachineSurvey):
            self.survey.set_result(report)
        elif isinstance(report, agent.ProcessSpawned | agent.StreamData | agent.ProcessEnded):
            self._listeners[report.number](report)

    def _mark_lost(self, reason: str) -> None:
        self._loss_reason = reason
        if not self.survey.done():
            self.survey.set_result(MachineSurvey(problem=reason))
        for number in list(self._listeners):
            self._listeners.pop(number)(agent.ProcessEnded(number, 1, reason))


@contextmanager
def connected_agents(logins: Sequence[AgentLogin]) -> Iterator[dict[str, AgentClient]]:
    """Keep an agent on each machine for a block, by the machine's name; no spawned process outlives the block."""
    clients: dict[str, AgentClient] = {}

    async def connect() -> None:
        clients.update({login.host.name: AgentClient(login) for login in logins})

    async def disconnect() -> None:
        await gather([client.close() for client in clients.values()])

    with _background_loop() as loop:
        try:
            asyncio.run_coroutine_threadsafe(connect(), loop).result()
            yield clients
        finally:
            asyncio.run_coroutine_threadsafe(disconnect(), loop).result()


def await_surveys(clients: Mapping[str, AgentClient]) -> dict[str, MachineSurvey]:
    """Wait until each agent takes orders or is lost, and return the surveys."""
    wait([client.survey for client in clients.values()], SURVEY_TIMEOUT)
    silent = MachineSurvey(problem=f"no answer in {SURVEY_TIMEOUT} s")
    return {name: client.survey.result() if client.survey.done() else silent for name, client in clients.items()}


@contextmanager
def _background_loop() -> Iterator[asyncio.AbstractEventLoop]:
    with closing(asyncio.new_event_loop()) as loop:
        thread = Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            yield loop
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
