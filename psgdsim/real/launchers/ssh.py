"""The machines of a hosts file: ssh starts an `agent` on each, which starts the ranks there.

Secrets, above all the token, are passed through standard input, because every user of a machine can see arguments.
"""

from __future__ import annotations

import asyncio
import random
import re
import secrets
import socket
import sys
import time
from abc import ABC, abstractmethod
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Any, Final

import msgspec

from psgdsim._version import __version__
from psgdsim.base.output.log import logger
from psgdsim.base.system import children, signals
from psgdsim.real.launchers import agent, launch, ray_cluster, reboots
from psgdsim.real.launchers.launch import PORTS_VARIABLE
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.real.net.token import TOKEN_VARIABLE
from psgdsim.scenario.cluster.hosts import SSH_PORT, Host

SSH: Final = ("ssh", "-T", "-o", "BatchMode=yes")
"""The user's own ssh, which must not prompt: several run at once, possibly unattended."""

TUNNEL_TIMEOUT: Final = 30.0
"""How long ssh may take to open a tunnel to the coordinator [s]."""

_FIRST_TUNNEL, _NUM_TUNNELS = 20_000, 10_000

SSH_FAILED: Final = 255
"""The exit code for a failure of ssh itself."""

NO_LOGINS: Final = 254
"""The exit code of ssh if an sshd without PAM finds /etc/nologin."""

CONNECT_TIMEOUT: Final = 20
"""How long a machine may take to answer [s]."""

LOGIN_PAUSES: Final = (1, 2, 4, 4, 8, 8, 8, 8)
"""The mean pause before each further attempt at a login that was dropped [s]."""

_DROPPED_LOGIN: Final = re.compile(
    r"exchange_identification|banner exchange: Connection|Connection (?:closed|reset) by"
)
_PERMANENT_FAILURE: Final = re.compile(r"open failed|Permission denied|Could not resolve|verification failed")


class AgentConnection(ABC):
    """The connection to a machine's agent: retries the login, compares the versions, and explains failures.

    Args:
        host: the machine.
        has_ssh: whether the login goes through ssh.
        known: the machines that the run has reached; logins are retried while such a machine is down.

    Attributes:
        is_given_up: whether all logins by ssh have failed.
    """

    def __init__(self, host: Host, *, has_ssh: bool = False, known: reboots.KnownMachines | None = None) -> None:
        self.is_given_up = False
        self._host = host
        self._has_ssh = has_ssh
        self._known = reboots.KnownMachines(0.0) if known is None else known
        self._is_known = has_ssh and host.name in self._known
        self._process: Process | None = None
        self._last_line = self._stderr = ""
        self._is_closing = False
        self._python = ""
        self._task = asyncio.create_task(self._run_connection())

    @abstractmethod
    async def _log_in(self) -> Process:
        """Start the command that becomes the agent."""

    @abstractmethod
    def _handle_ready(self, here: agent.AgentReady, /) -> None:
        """Send the first requests to the agent."""

    @abstractmethod
    def _handle_report(self, report: agent.AgentReport) -> None:
        """Handle any report after the first."""

    @abstractmethod
    def _mark_lost(self, reason: str) -> None:
        """Mark the machine and all its processes as gone."""

    async def close(self) -> None:
        """Disconnect from the machine, which ends the processes started there."""
        self._is_closing = True
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()
        await asyncio.wait({self._task}, timeout=launch.STOP_TIMEOUT)
        await cancel_tasks(self._task)
        if self._process is not None:
            await close_process(self._process, timeout=0.0)

    async def _run_connection(self) -> None:
        """Connect to the machine and handle reports until the connection ends."""
        try:
            code = await self._run_with_retries()
        except OSError as error:
            self._mark_lost(f"ssh cannot be started here: {error.strerror}; install the package openssh-client")
            return
        self._handle_disconnect(code)

    def _handle_disconnect(self, code: int) -> None:
        if self._has_ssh and not self._python:
            self.is_given_up = True
            self._known.forget(self._host.name)
        self._mark_lost(self._explain_disconnect(code))

    async def _run_with_retries(self) -> int:
        """Log in until that works or is hopeless, and return the last exit code."""
        deadline = time.perf_counter() + self._known.timeout
        while_down, while_up = reboots.retry_intervals(), login_pauses()
        while True:
            began = time.perf_counter()
            code = await self._run_session()
            if self._python or self._is_closing:
                return code
            if self._is_known and (cause := self._down_reason(code)):
                self._known.mark_down(self._host.name, cause)
                next_login = min(began + next(while_down), deadline)
                pause = max(0.0, next_login - time.perf_counter()) if time.perf_counter() < deadline else None
            else:
                pause = self._pause_while_up(code, while_up)
            if pause is None:
                return code
            await asyncio.sleep(pause)
            if self._is_closing:
                return code

    def _down_reason(self, code: int) -> str:
        """Return the last login's message that the machine is down; empty after any other failure."""
        reason = launch.printable_text(reboots.down_reason(self._stderr) or "").strip()
        return reason if code in (SSH_FAILED, NO_LOGINS) else ""

    def _pause_while_up(self, code: int, pauses: Iterator[float]) -> float | None:
        """Return the pause after a failed login to a machine that answers [s]; None if no other one follows."""
        if self._is_known:  # sshd may start before the home folders are mounted
            problem = f"the login has failed: {_failure_text(code, self._last_line)}"
        elif is_login_dropped(code, self._stderr):
            problem = "the login was dropped"
        else:
            return None
        pause = next(pauses, None)
        if pause is not None:
            logger.info(f"[{self._host.name}] {problem}; trying again in {pause:.0f} s")
        return pause

    async def _run_session(self) -> int:
        """Log in once, and return the exit code when the connection has ended."""
        self._last_line = self._stderr = ""
        self._process = process = await self._log_in()
        assert process.stdout is not None
        stderr_task = asyncio.create_task(self._read_stderr(process))
        try:
            while line := await process.stdout.readline():
                self._handle_line(line)
            code = await process.wait()
            await stderr_task
        finally:
            await cancel_tasks(stderr_task)
        return code

    async def _read_stderr(self, process: Process) -> None:
        assert process.stderr is not None
        while line := await process.stderr.readline():
            if not self._python:
                self._stderr += line.decode(errors="replace")
            self._log_line(line)

    def _log_line(self, line: bytes) -> None:
        text = launch.printable_text(line.decode(errors="replace")).strip()
        if text:
            self._last_line = text
            if self._python or not self._is_known:  # or every failed login would repeat its lines
                logger.info(f"[{self._host.name}] {text}")

    def _handle_line(self, line: bytes) -> None:
        try:
            report = msgspec.json.decode(line, type=agent.AgentReport)
        except msgspec.MsgspecError:
            self._log_line(line)  # what the login shell prints
            return
        if isinstance(report, agent.AgentReady):
            self._accept_agent(report)
        else:
            self._handle_report(report)

    def _accept_agent(self, here: agent.AgentReady) -> None:
        """Accept the agent, unless the machine has another version."""
        self._python = here.python
        self._known.mark_up(self._host.name)
        if here.version != __version__:
            versions = f"{here.python} there has psgdsim {here.version}, this machine {__version__}"
            self._mark_lost(f"{versions}: install the same on both")
            return
        self._handle_ready(here)

    def _send_request(self, order: agent.AgentRequest) -> None:
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.write(msgspec.json.encode(order) + b"\n")

    def _explain_disconnect(self, code: int) -> str:
        """Return why the machine is gone, and what to do."""
        if self._is_known and not self._python and (cause := self._down_reason(code)):
            return f"its machine is not back after {self._known.timeout:g} s (real.join_timeout): {cause}"
        if not self._python:
            return _explain_login_failure(self._host, code, self._last_line, self._stderr)
        message = _failure_text(code, self._last_line)
        if code == SSH_FAILED:
            return f"the connection of ssh to {self._host.address} has ended: {message}"
        return f"the process that starts its ranks has ended: {message}"


class MachineConnection(AgentConnection):
    """One machine, and the ranks that are started there.

    Args:
        host: the machine's entry in the hosts file.
        is_here: whether `host` is the local machine.
        numbers: the ranks to start.
        residents: all ranks placed on the machine.
        arguments: the Python interpreter's arguments for each rank; the coordinator's address is appended.
        token: the shared secret of the run.
        ports: where the processes of the run may listen, if that is a range.
        address: returns the coordinator's address for the machine, given ssh's source address (may be empty).
        is_restart: whether the ranks have been started there before.
        known: the machines that the run has reached; logins are retried while such a machine is down.

    Attributes:
        forks: the rank processes by number, which start once the machine is reached.
    """

    def __init__(
        self,
        host: Host,
        numbers: Sequence[int],
        residents: Sequence[int],
        arguments: Sequence[str],
        *,
        is_here: bool,
        token: str,
        ports: range,
        address: Callable[[str], str],
        is_restart: bool = False,
        known: reboots.KnownMachines | None = None,
    ) -> None:
        super().__init__(host, has_ssh=not is_here and host.ray_node is None, known=known)
        self._num_reserved = 0 if is_restart else len(numbers)
        self._is_here, self._residents = is_here, list(residents)
        self._arguments = arguments
        self._address = address
        self._variables = {
            **host.environment,
            TOKEN_VARIABLE: token,
            PORTS_VARIABLE: f"{ports[0]}..{ports[-1]}" if len(ports) > 1 else "",
        }
        self.forks = {
            number: children.AsyncProcess(0, asyncio.StreamReader(), partial(self._send_signal, number))
            for number in numbers
        }
        self._tunnel: Process | None = None
        self._tunnel_task: asyncio.Task[None] | None = None
        self._disconnected: list[int] = []  # the ranks that were running when the connection of ssh broke

    @property
    def is_awaited(self) -> bool:
        """Whether the run has reached the machine before, and the ranks are still waiting for the login."""
        return self._is_known and not self._python and bool(self._live_ranks)

    def is_cut_off(self, number: int) -> bool:
        """Return whether a lost rank has started on another machine, and is not known to have ended by itself."""
        if self._is_here or not self._python:
            return False
        return number in self._disconnected or self.forks[number].returncode in (None, launch.CUT_OFF)

    @property
    def _live_ranks(self) -> list[int]:
        return [number for number, fork in self.forks.items() if fork.returncode is None]

    def stop_waiting(self) -> None:
        """End the ranks that wait for the machine to return."""
        if self.is_awaited:
            for number in self._live_ranks:
                self._send_signal(number, signals.KILL)

    async def close(self) -> None:
        """Disconnect from the machine, and close the tunnel."""
        await super().close()
        if self._tunnel_task is not None:
            await cancel_tasks(self._tunnel_task)
        if self._tunnel is not None:
            await close_process(self._tunnel, timeout=0.0)

    async def _log_in(self) -> Process:
        return await log_in(
            self._host, agent.__name__, self._variables, is_here=self._is_here, num_reserved=self._num_reserved
        )

    def _handle_disconnect(self, code: int) -> None:
        if code in (SSH_FAILED, -signals.KILL):  # the latter by `_disconnect_if_stuck`
            self._disconnected = self._live_ranks
        super()._handle_disconnect(code)

    def _handle_report(self, report: agent.AgentReport) -> None:
        if isinstance(report, agent.CoordinatorUnreached):
            if self._tunnel_task is None and self._has_ssh:
                self._tunnel_task = asyncio.create_task(self._open_tunnel(report.cause))
            else:
                self._mark_lost(f"it cannot reach the coordinator: {report.cause}")
        elif isinstance(report, agent.ProcessPrinted):
            self.forks[report.number].stdout.feed_data(f"{report.text}\n".encode())
        elif isinstance(report, agent.ProcessEnded):
            self._end_rank(report.number, report.exit_code, report.reason)

    def _handle_ready(self, here: agent.AgentReady) -> None:
        self._send_start(self._address(here.caller), timeout=0.0)

    def _send_start(self, address: str, timeout: float) -> None:
        devices = list(self._host.devices)
        self._send_request(
            agent.StartRanks(self._live_ranks, self._residents, list(self._arguments), address, timeout, devices)
        )

    async def _open_tunnel(self, cause: str) -> None:
        """Open a port on the machine that leads to the coordinator, which cannot be reached otherwise."""
        logger.info(f"[{self._host.name}] {cause}; its ranks connect through ssh")
        port = _FIRST_TUNNEL + secrets.randbelow(_NUM_TUNNELS)
        forwarding = ["-o", "ExitOnForwardFailure=yes", "-R", f"127.0.0.1:{port}:{self._address('')}"]
        self._send_start(f"127.0.0.1:{port}", TUNNEL_TIMEOUT)
        for pause in login_pauses():
            self._tunnel = tunnel = await asyncio.create_subprocess_exec(
                *(*SSH, *forwarding, *_destination_args(self._host), "exec cat"),  # ends with its standard input
                stdin=PIPE,
                stdout=DEVNULL,
                stderr=PIPE,
                start_new_session=True,
            )
            assert tunnel.stderr is not None
            message = await tunnel.stderr.read()
            if not is_login_dropped(await tunnel.wait(), message.decode(errors="replace")):
                return
            await asyncio.sleep(pause)

    def _send_signal(self, number: int, signum: int) -> None:
        if not self._python:
            self._cancel_unstarted(number, signum)
            return
        self._send_request(agent.SignalProcess(number, signum))
        if signum == signals.KILL:
            asyncio.get_running_loop().call_later(launch.STOP_TIMEOUT, self._disconnect_if_stuck, number)

    def _cancel_unstarted(self, number: int, signum: int) -> None:
        """End a rank that has no process yet, and the logins once no rank is left."""
        self._end_rank(number, -signum, "it was stopped before its machine answered")
        if not self._live_ranks:
            self._task.cancel()
            if self._process is not None:
                with suppress(ProcessLookupError):
                    self._process.kill()

    def _disconnect_if_stuck(self, number: int) -> None:
        """Disconnect if a rank of the machine still appears to be running: the connection is broken."""
        if self.forks[number].returncode is None and self._process is not None and self._process.returncode is None:
            self._process.kill()

    def _end_rank(self, number: int, exit_code: int, reason: str) -> None:
        fork = self.forks[number]
        if fork.returncode is None:
            fork.stdout.feed_eof()
            fork.end(exit_code, reason)

    def _mark_lost(self, reason: str) -> None:
        for number in self.forks:
            self._end_rank(number, 1, reason)


def _explain_login_failure(host: Host, code: int, last_line: str, stderr: str) -> str:
    """Return why a login ended before the started module answered, with a suggested fix."""
    address, message = host.address, _failure_text(code, last_line)
    if is_login_dropped(code, stderr):
        return f"ssh {address}: {message}; every login was dropped: raise MaxStartups of its sshd, or of the gateway's"
    if code == SSH_FAILED:
        return f"ssh {address}: {message}; `{login_test_command(host)}` has to work without a password or a question"
    if "No module named" in message:
        python, advice = message.partition(":")[0], "name the Python that has it in the hosts file"
        return f"{python} there has no psgdsim {__version__}; install it, or {advice}"
    return message


def _failure_text(code: int, last_line: str) -> str:
    return last_line.removeprefix("ssh: ") or f"exit code {code}"


def is_login_dropped(exit_code: int, stderr: str) -> bool:
    """Return whether ssh's exit suggests that sshd dropped the login as one of too many (`MaxStartups`)."""
    return exit_code == SSH_FAILED and bool(_DROPPED_LOGIN.search(stderr)) and not _PERMANENT_FAILURE.search(stderr)


def login_pauses() -> Iterator[float]:
    """Yield the pauses between attempts, randomized so that dropped logins are not retried together [s]."""
    return (pause * random.SystemRandom().uniform(0.5, 1.5) for pause in LOGIN_PAUSES)


def login_test_command(host: Host) -> str:
    """Return the command with which a user can try the login."""
    return " ".join(["ssh", *_destination_args(host), "true"])


async def log_in(
    host: Host,
    module: str,
    variables: Mapping[str, str],
    *,
    is_here: bool,
    timeout: int = CONNECT_TIMEOUT,
    num_reserved: int = 0,
) -> Process:
    """Start a module's process on a machine.

    Args:
        host: the machine.
        module: the module to run, which gets the standard streams.
        variables: the environment variables of the process.
        is_here: whether `host` is the local machine.
        timeout: how long the machine may take to answer [s].
        num_reserved: the number of ranks for which a Ray node reserves cores and GPUs.

    Raises:
        OSError: there is no ssh.
    """
    command = login_command(host, module, is_here=is_here, timeout=timeout, num_reserved=num_reserved)
    return await start_login(command, encode_environment(variables))


async def start_login(command: Sequence[str], first_input: bytes, env: Mapping[str, str] | None = None) -> Process:
    """Start a command with piped standard streams, out of the reach of Ctrl-C."""
    process = await asyncio.create_subprocess_exec(
        *command, env=env, stdin=PIPE, stdout=PIPE, stderr=PIPE, limit=agent.MAX_LINE_NBYTES, start_new_session=True
    )
    assert process.stdin is not None
    process.stdin.write(first_input)
    return process


def login_command(
    host: Host,
    module: str,
    *,
    is_here: bool,
    timeout: int = CONNECT_TIMEOUT,
    num_reserved: int = 0,
    options: Sequence[str] = (),
) -> list[str]:
    """Return the command of `log_in`, with extra ssh `options`; its input begins with `encode_environment`."""
    script = shell_script(host, module)
    if host.ray_node is not None:
        return ray_cluster.node_command(host.ray_node, num_reserved, script)
    if is_here:
        return ["sh", "-c", script]
    flags = [word for option in (f"ConnectTimeout={timeout}", *options) for word in ("-o", option)]
    return [*SSH, *flags, *_destination_args(host), f"exec sh -c {quote(script)}"]


def encode_environment(variables: Mapping[str, str]) -> bytes:
    """Encode environment variables for a login's standard input."""
    return "".join(f"{name}={value}\n" for name, value in variables.items()).encode() + b"\n"


async def close_process(process: Process, *, timeout: float = launch.STOP_TIMEOUT) -> None:
    """End a process by closing standard input, and drain the output streams.

    A stream that outlives its event loop complains on standard error.

    Args:
        process: a process started with piped standard input, whose output is no longer read.
        timeout: how long to wait before killing the process [s].
    """
    try:
        async with asyncio.timeout(timeout):
            await process.communicate(b"")
    except TimeoutError:
        with suppress(ProcessLookupError):
            process.kill()
        with suppress(TimeoutError):  # a process that it started may hold them
            async with asyncio.timeout(launch.STOP_TIMEOUT):
                await process.communicate()


def _destination_args(host: Host) -> list[str]:
    """Return the arguments that name a machine to ssh, which takes IPv6 addresses without brackets."""
    port = [] if host.port is None else ["-p", str(host.port)]
    return [*port, host.address.replace("[", "").replace("]", "")]


def shell_script(host: Host, module: str) -> str:
    """Return the shell script that reads variables from standard input, and becomes a module's process."""
    here = str(Path.cwd())
    folder = f"cd {quote(here)} 2>/dev/null || cd"
    if host.workdir is not None:
        no_folder = _fail_command(f"no folder {host.workdir} there; see workdir in the hosts file")
        folder = f"cd {_quote_path(host.workdir)} 2>/dev/null || {no_folder}"
    pythons = [sys.executable, "python3"] if host.python is None else [host.python]
    missing = f"no Python at {' nor '.join(pythons)} there; see python in the hosts file"
    return (
        "echo; "  # the login shell may have printed something without ending the line
        'while IFS= read -r line && [ -n "$line" ]; do export "$line"; done; '
        f"{folder}; for python in {' '.join(map(_quote_path, pythons))}; do "
        f'command -v "$python" >/dev/null && exec "$python" -m {module}; done; '
        f"{_fail_command(missing)}"
    )


def _quote_path(path: str) -> str:
    """Quote a path for the shell of another machine, which expands a leading `~` or `~user`."""
    home, slash, rest = path.partition("/")
    if not re.fullmatch(r"~[\w.-]*", home):
        return quote(path)
    return f"{home}{slash}{quote(rest) if rest else ''}"


def _fail_command(message: str) -> str:
    return f"{{ echo {quote(message)} >&2; exit 1; }}"


def is_this_machine(host: Host) -> bool:
    """Return whether a host needs no login; another ssh port of this machine leads to a container or a tunnel."""
    return host.port in (None, SSH_PORT) and is_local_address(host.address)


def is_local_address(address: str) -> bool:
    """Whether an address belongs to this machine, so that no login is needed."""
    if address in ("localhost", socket.gethostname()):
        return True
    try:
        addresses = socket.getaddrinfo(address.strip("[]"), 0, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):  # no such name: ssh may know what it means
        return False
    return any(_can_bind(family, place) for family, _, _, _, place in addresses)


def _can_bind(family: int, place: Any) -> bool:
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        try:
            sock.bind(place)
        except OSError:
            return False
    return True
