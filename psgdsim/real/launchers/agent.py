"""The agent: it starts a machine's ranks, and ends them when its connection to the coordinator closes.

`ssh.py` starts it, over ssh or locally. It reads requests from standard input and writes reports to standard output,
one line of JSON each. When standard input closes, the agent and its ranks exit.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from typing import Final

import msgspec

from psgdsim._version import __version__
from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.base.system import event_loop, lifetime
from psgdsim.real.launchers import launch
from psgdsim.real.launchers.devices import environments
from psgdsim.real.launchers.launch import Child, Launcher
from psgdsim.real.net.connection import cancel
from psgdsim.real.net.handshake import Claim, Role
from psgdsim.real.net.tcp import wait_for

MAX_LINE_NBYTES: Final = 2**20


class Start(msgspec.Struct, tag=True):
    """Asks for the ranks of this machine.

    Attributes:
        numbers: which ranks.
        residents: all ranks that live here, so that one that is started again gets its device.
        arguments: of the Python interpreter, the same for all but for the coordinator's address, which is added.
        address: where the coordinator is found, as `HOST:PORT`.
        timeout: how long to try to reach it before that is reported [s].
        devices: what they compute on, in turn; nothing for whatever there is.
    """

    numbers: list[int]
    residents: list[int]
    arguments: list[str]
    address: str
    timeout: float = msgspec.field(name="patience")  # the key that agents of other versions read
    devices: list[str]


class Signal(msgspec.Struct, tag=True):
    """Asks to send a process a signal unless it has ended."""

    number: int
    signum: int


class Here(msgspec.Struct, tag=True):
    """The first report.

    Attributes:
        version: the psgdsim of this machine.
        python: the interpreter that runs it.
        caller: from which address the connection of ssh comes; empty if there is none.
    """

    version: str
    python: str
    caller: str


class Unreached(msgspec.Struct, tag=True):
    """The coordinator cannot be reached, so that nothing was started."""

    cause: str


class Printed(msgspec.Struct, tag=True):
    """A process has printed a line."""

    number: int
    text: str


class Ended(msgspec.Struct, tag=True):
    """A process has ended, or could not be started; `reason` says why if more is known than its exit code."""

    number: int
    exit_code: int
    reason: str = ""


Order = Start | Signal
Report = Here | Unreached | Printed | Ended


class Agent:
    """The agent that runs the ranks of this machine."""

    def __init__(self, report: Callable[[Report], None]) -> None:
        self._report = report
        self._children: dict[int, Child] = {}
        self._are_started = False
        self._has_ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._token = os.environ.get(launch.TOKEN_VARIABLE, "")
        self._launcher = Launcher(self._token, lambda child, text: report(Printed(child.number, text)), self._note_end)

    async def serve(self, orders: asyncio.StreamReader) -> None:
        """Handle requests until the input closes or all ranks have ended; then end the remaining processes."""
        caller = os.environ.get("SSH_CONNECTION", "").partition(" ")[0]
        self._report(Here(__version__, sys.executable, caller))
        queue: asyncio.Queue[Order] = asyncio.Queue()
        tasks = [asyncio.create_task(self._listen(orders, queue)), asyncio.create_task(self._follow(queue))]
        try:
            await asyncio.wait({*tasks, self._has_ended}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel(*tasks)
            await launch.stop(self._children.values(), timeout=0.0, grace=lifetime.LAST_WILL_TIMEOUT)
            self._launcher.close()

    async def _listen(self, orders: asyncio.StreamReader, queue: asyncio.Queue[Order]) -> None:
        """Queue requests until the input closes, which must be noticed immediately even during a request."""
        while line := await orders.readline():
            queue.put_nowait(msgspec.json.decode(line, type=Order))

    async def _follow(self, queue: asyncio.Queue[Order]) -> None:
        """Handle the requests in order."""
        while True:
            await self._obey(await queue.get())

    async def _obey(self, order: Order) -> None:
        if isinstance(order, Signal):
            if order.number in self._children:
                self._children[order.number].send_signal(order.signum)
            return
        try:
            await self._try_way(order)
        except ProtocolError as error:
            self._report(Unreached(str(error)))
            return
        command = [sys.executable, *order.arguments, order.address]
        try:
            found = environments(order.devices, len(order.residents))
            for number in order.numbers:
                variables = found[order.residents.index(number)]
                self._children[number] = await self._launcher.start(number, str(number), command, variables)
        except PsgdsimError as error:
            for number in order.numbers:
                if number not in self._children:
                    self._report(Ended(number, 1, str(error)))
        self._are_started = True
        self._look()

    async def _try_way(self, order: Start) -> None:
        """Raise `ProtocolError` if the coordinator cannot be reached, or another program is there."""
        host, _, port = order.address.rpartition(":")
        secret, anonymous = self._token.encode(), Claim(Role.PROXY)
        connection = await wait_for(host.strip("[]"), int(port), secret, anonymous, timeout=order.timeout)
        await connection.close()

    def _note_end(self, child: Child) -> None:
        self._report(Ended(child.number, child.exit_code))
        self._look()

    def _look(self) -> None:
        """See whether anything is left to do here."""
        is_over = self._are_started and not any(child.is_running for child in self._children.values())
        if is_over and not self._has_ended.done():
            self._has_ended.set_result(None)


async def _serve() -> None:
    loop, orders = asyncio.get_running_loop(), asyncio.StreamReader(MAX_LINE_NBYTES)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
    reports, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, sys.stdout)
    await Agent(lambda report: reports.write(msgspec.json.encode(report) + b"\n")).serve(orders)
    end = loop.time() + launch.STOP_TIMEOUT
    while reports.get_write_buffer_size() and loop.time() < end:
        await asyncio.sleep(0.01)


if __name__ == "__main__":
    event_loop.run(_serve())
