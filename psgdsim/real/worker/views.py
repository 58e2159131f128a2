"""A worker's requests to the coordinator, in a run whose workers may leave and join."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from psgdsim.base.output.log import logger
from psgdsim.core.views.protocol import COMMITTED, MembershipRequest, View
from psgdsim.real.clock import TrainingClock
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel

MembershipAnswer = View | str | None
"""The coordinator's answer to a `MembershipRequest`: a view, the verdict of a vote, or None."""

ConsultCoordinator = Callable[[MembershipRequest], Awaitable[MembershipAnswer]]


VOTE_TIMEOUT: Final = 5.0
"""How long a worker with a notice continues local steps, which may still count in a vote [s]."""


class ViewRequests:
    """Matches the coordinator's replies with this process's requests, and reports a preemption notice."""

    def __init__(self, channel: ControlChannel, clock: TrainingClock) -> None:
        self._channel = channel
        self._clock = clock
        self._replies: dict[tuple[str, int], asyncio.Future[messages.QuorumReply]] = {}
        self._notice_time: float | None = None
        self._vote = MembershipRequest("commit", 0)

    @property
    def has_notice(self) -> bool:
        """Whether this worker has received notice that the machine will be taken away."""
        return self._notice_time is not None

    def give_notice(self) -> None:
        """Ask to leave. The coordinator ends the view at the next vote, and dismisses the worker on regrouping."""
        logger.info("SIGTERM: this worker leaves the run at the next vote")
        self._notice_time = time.perf_counter()
        self._send_rows()

    def _send_rows(self) -> None:
        """Send heartbeats until the coordinator has all rows, because a worker that leaves sends no report."""
        while True:
            heartbeat = self._channel.heartbeat()
            self._channel.post(heartbeat)
            if not heartbeat.rows:
                return

    async def leave_if_due(self, view: View, step: int) -> None:
        """Stop for good after a local step, if the notice is at least `VOTE_TIMEOUT` old."""
        if self._notice_time is None:
            return
        is_due = time.perf_counter() - self._notice_time >= VOTE_TIMEOUT
        has_voted = self._vote.step == step
        if is_due and not has_voted:
            await self.consult(MembershipRequest("regroup", view.number, step))

    async def consult(self, request: MembershipRequest) -> MembershipAnswer:
        """Send a request, and return the answer."""
        if request.kind == "commit":
            self._vote = request
        elif request.kind == "regroup" and self.has_notice:
            self._send_rows()
        key = request.kind, request.view
        future: asyncio.Future[messages.QuorumReply] = asyncio.get_running_loop().create_future()
        self._replies[key] = future
        self._channel.post(messages.QuorumQuery(request))
        try:
            reply = await future
        finally:
            del self._replies[key]
        if reply.view is None:
            return reply.verdict
        is_latecomer = not request.view and reply.view.number > 1
        if is_latecomer:
            self._clock.start(reply.time)  # the members' clocks have paused for evaluations meanwhile
        return reply.view

    def on_reply(self, reply: messages.QuorumReply) -> None:
        """Handle a reply, possibly to a cancelled request."""
        future = self._replies.get((reply.kind, reply.number))
        if future is not None and not future.done():
            future.set_result(reply)


def warm_up_coordinator(rank: int, members: Sequence[int], has_lost: asyncio.Event) -> ConsultCoordinator:
    """Return a stand-in for the coordinator in a warm-up; once any member is lost, each other one warms up alone."""

    async def consult(request: MembershipRequest) -> MembershipAnswer:
        if request.kind == "commit":
            return COMMITTED
        if request.is_watch:
            # Only the first view has other members, so only it can be revoked.
            is_revoked = has_lost if request.view == 1 else asyncio.Event()
            await is_revoked.wait()
            return None
        if request.step:  # the warm-up's one step is done
            return None
        if not request.view:
            return View(1, tuple(members))
        return View(request.view + 1, (rank,))

    return consult
