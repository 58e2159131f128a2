"""A worker's requests to the coordinator, in a run whose workers may leave and join."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from psgdsim.core.views.protocol import COMMITTED, Request, View
from psgdsim.real.clock import Clock
from psgdsim.real.control import messages
from psgdsim.real.control.channel import Channel

Consult = Callable[[Request], Awaitable[Any]]


class ViewRequests:
    """Matches the coordinator's replies with the requests of this process."""

    def __init__(self, channel: Channel, clock: Clock) -> None:
        self._channel, self._clock = channel, clock
        self._replies: dict[tuple[str, int], asyncio.Future[messages.Reply]] = {}

    async def consult(self, request: Request) -> Any:
        """Send a request, and return the answer."""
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


def rehearsal(members: Sequence[int]) -> Consult:
    """Return the coordinator of a warm-up, whose members never change."""

    async def consult(request: Request) -> Any:
        if request.kind == "watch":
            await asyncio.Event().wait()
        return View(1, tuple(members)) if request.kind == "regroup" else COMMITTED

    return consult
