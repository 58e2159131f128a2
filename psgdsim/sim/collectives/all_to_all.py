"""The analytic collective for an all-to-all on a star."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from psgdsim.core.fast_paths import Exchange
from psgdsim.sim.collectives.frames import Stage
from psgdsim.sim.collectives.meeting import Meeting, Member
from psgdsim.sim.collectives.routes import Routes
from psgdsim.sim.network.max_min import Bools, Ints
from psgdsim.sim.network.paths import Rest
from psgdsim.sim.network.ring_model import Course
from psgdsim.sim.ranks.services import Run


class AllToAllMeeting(Meeting):
    """One stage of a collective of `direct`. Its first member claims all links, because it sends to all others."""

    def __init__(self, run: Run, routes: Routes, exchange: Exchange, tag: str, stage: Stage) -> None:
        super().__init__(run, routes, exchange, tag)
        self._stage = stage
        self._nbits = routes.nbits(stage)
        self._has_sent = np.zeros(self._num, bool)  # before the fallback
        self._has_arrived: Bools = np.broadcast_to(False, (self._num, self._num))
        self._links: list[int] = []
        star = routes.star(exchange.ranks)
        if star is None:  # a link has changed since the first stage
            self.is_cut = True
        else:
            self._star = star
            self._links = star.links.ravel().tolist()

    def uses(self, link: int) -> bool:
        """Return whether the collective's timing depends on a link."""
        return link in self._links

    def _claim(self, place: int) -> bool:  # noqa: ARG002 - any member needs all links
        if self.members:
            return True
        return self._network.claims.claim(self, self._links, self._env.now + float(self._star.delay.min()))

    def _release(self, place: int) -> None:  # noqa: ARG002
        if self.is_cut or self.is_over:
            self._network.claims.release(self, self._links)
            self._links = []

    def _course(self) -> tuple[Course, Ints]:
        course, _ = self._star.course(self._starts(), self._nbits)
        return course, self._stage.sent

    def _hand_over(self, unfinished: Sequence[Member]) -> tuple[Course, Ints]:
        now = self._env.now
        course, left = self._star.until(self._starts(), self._nbits, now)
        self._has_sent[list(self.members)] = True
        self._has_arrived = left == 0
        for member in unfinished:
            src = member.place
            delay = max(0.0, member.start + float(self._star.delay[src]) - now)
            for dst in self._others(member):
                if left[src, dst]:
                    nbytes = int(self._stage.frames[src, dst, 0])
                    self._take_over(member, dst, self._tag_of_rest, nbytes, Rest(delay, float(left[src, dst])))
        return course, self._stage.sent

    def _others(self, member: Member) -> list[int]:
        return [place for place in range(self._num) if place != member.place]

    async def _send_rest(self, member: Member) -> None:
        node = member.node
        place = member.place
        tag = self._tag_of_rest
        if self._has_sent[place]:
            sends = [self._await_in_flight(member)]
        else:
            sends = [self._send(member, dst, tag, self._stage.frames[place, dst]) for dst in self._others(member)]
        awaited = [self.exchange.ranks[src] for src in self._others(member) if not self._has_arrived[src, place]]
        await node.gather(*sends, *(node.recv(src, tag=tag) for src in awaited))
        if node.thaw is not None:  # a kernel comes next
            await node.sleep_until(node.thaw)
