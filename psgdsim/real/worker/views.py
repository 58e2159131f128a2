"""A worker's requests to the coordinator, in a run whose workers may leave and join."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from psgdsim.base.log import logger
from psgdsim.core.views.protocol import COMMITTED, Request, View
from psgdsim.real.clock import Clock
from psgdsim.real.control import messages
from psgdsim.real.control.channel import Channel

Consult = Callable[[Request], Awaitable[Any]]


VOTE_TIMEOUT: Final = 5.0
"""How long a worker with a notice continues its local steps, so that they may still count in a vote [s]."""


class ViewRequests:
    """Matches the coordinator's replies with the requests of this process, and tells it of a notice."""

    def __init__(self, channel: Channel, clock: Clock) -> None:
        self._channel, self._clock = channel, clock
        self._replies: dict[tuple[str, int], asyncio.Future[messages.Reply]] = {}
        self._notice_time: float | None = None
        self._vote = Request("commit", 0)

    @property
    def has_notice(self) -> bool:
        """Whether this worker has been told that its machine will be taken away."""
        return self._notice_time is not None

    def give_notice(self) -> None:
        """Ask to leave. The coordinator ends the view at the next vote, and dismisses the worker when it regroups."""
        logger.info("SIGTERM: this worker leaves the run at the next vote")
        self._notice_time = time.monotonic()
        self._send_rows()

    def _send_rows(self) -> None:
        """Send heartbeats until the coordinator has all rows, because a worker that leaves sends no report."""
        while (heartbeat := self._channel.heartbeat()).rows:
            self._channel.post(heartbeat)
        self._channel.post(heartbeat)

    async def leave_if_due(self, view: View, step: int) -> None:
        """Stop for good after a local step, if the worker has had its notice for `VOTE_TIMEOUT`."""
        is_due = self._notice_time is not None and time.monotonic() - self._notice_time >= VOTE_TIMEOUT
        if is_due and self._vote.step != step:
            await self.consult(Request("regroup", view.number, step))

    async def consult(self, request: Request) -> Any:
        """Send a request, and return the answer."""
        if request.kind == "commit":
            self._vote = request
        elif request.kind == "regroup" and self.has_notice:
            self._send_rows()
        key = request.kind, request.view
        future = self._replies[key] = asyncio.get_running_loop().create_future()
        self._channel.post(messages.Ask(request))
        try:
            reply = await future
        finally:
            del self._replies[key]
        if reply.view is not None and not request.view and reply.view.number > 1:
            self._clock.start(reply.time)  # the members' clocks have paused for evaluations meanwhile
        return reply.view or reply.verdict

    def on_reply(self, reply: messages.Reply) -> None:
        """Take a reply; its request may have been cancelled."""
        future = self._replies.get((reply.kind, reply.number))
        if future is not None and not future.done():
            future.set_result(reply)


def rehearsal(rank: int, members: Sequence[int], has_lost: asyncio.Event) -> Consult:
    """Return the coordinator of a warm-up; after the loss of any member, each of the others warms up alone."""

    async def consult(request: Request) -> Any:
        if request.kind == "commit":
            return COMMITTED
        if request.kind == "watch":
            await (has_lost if request.view == 1 else asyncio.Event()).wait()
            return None
        return None if request.step else View(request.view + 1, (rank,) if request.view else tuple(members))

    return consult
