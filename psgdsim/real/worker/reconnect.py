"""Reconnect a worker to the coordinator after an outage, or detect that the run is over.

Silence may be an outage or a dead machine, so the worker waits as long as the run would wait for the worker. A refusal
comes from a machine that is up, and soon means that the coordinator has ended.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Final

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net.connection import Connection
from psgdsim.real.net.tcp import ConnectRefused, NotThere

REFUSAL_TIMEOUT: Final = 30.0
"""How long the coordinator's port may be closed, as between two attempts or while a tunnel reopens [s]."""

RETRY_INTERVAL: Final = 0.5
"""The time before each attempt to connect [s]."""


class CoordinatorLost(ProtocolError):
    """The connection to the coordinator has ended before the run has."""


class NotReconnected(ProtocolError):
    """A disconnected worker has given up rejoining the run."""


async def reconnect(connect: Callable[[], Awaitable[Connection]], timeout: float) -> Connection:
    """Call `connect` until the coordinator answers, for at most `timeout` [s].

    Raises:
        NotReconnected: the coordinator has ended, or has not answered in time.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    refused_since = math.inf
    while True:
        await asyncio.sleep(RETRY_INTERVAL)
        try:
            return await connect()
        except ConnectRefused as error:
            refused_since = min(refused_since, clock())
            if clock() >= min(deadline, refused_since + REFUSAL_TIMEOUT):
                raise NotReconnected(f"the coordinator has ended: {error}") from None
        except NotThere as error:
            refused_since = math.inf
            if clock() >= deadline:
                limit = f"{timeout:g} s (real.join_timeout)"
                raise NotReconnected(f"the coordinator is not back after {limit}: {error}") from None
        except ProtocolError as error:
            raise NotReconnected(f"another run or program has the coordinator's address: {error}") from None
