"""The analytic collective for an all-to-all on a star."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.sim.collectives.analytic import AnalyticCollective, CollectiveMember
from psgdsim.sim.collectives.frames import AllToAllStage
from psgdsim.sim.collectives.routes import GroupRouteCache
from psgdsim.sim.network.max_min import Bools, Ints
from psgdsim.sim.network.paths import MessageRemainder
from psgdsim.sim.network.ring_model import RingTiming
from psgdsim.sim.ranks.services import SimContext


class AnalyticAllToAll(AnalyticCollective):
    """One stage of a `direct` collective. The first member sends to all others, and so claims all links."""

    def __init__(
        self, run: SimContext, routes: GroupRouteCache, exchange: CollectiveSpec, tag: str, stage: AllToAllStage
    ) -> None:
        super().__init__(run, routes, exchange, tag)
        self._stage = stage
        self._nbits = routes.nbits(stage)
        self._has_sent = np.zeros(self._num_members, bool)  # before the fallback
        self._has_arrived: Bools = np.broadcast_to(False, (self._num_members, self._num_members))
        self._links: list[int] = []
        star = routes.star(exchange.ranks)
        if star is None:  # a link has changed since the first stage
            self.has_fallen_back = True
        else:
            self._star = star
            self._links = star.links.ravel().tolist()

    def uses_link(self, link: int) -> bool:
        """Return whether the collective's timing depends on a link."""
        return link in self._links

    def _claim_links(self, position: int) -> bool:  # noqa: ARG002 - any member needs all links
        if self.members:
            return True
        return self._network.claims.claim(self, self._links, self._env.now + float(self._star.delay.min()))

    def _release_links(self, position: int) -> None:  # noqa: ARG002
        if self.has_fallen_back or self.is_over:
            self._network.claims.release(self, self._links)
            self._links = []

    def _timing_and_sizes(self) -> tuple[RingTiming, Ints]:
        return self._star.timing(self._start_times(), self._nbits), self._stage.sent

    def _hand_over(self, unfinished: Sequence[CollectiveMember]) -> tuple[RingTiming, Ints]:
        now = self._env.now
        timing, left = self._star.timing_until(self._start_times(), self._nbits, now)
        self._has_sent[list(self.members)] = True
        self._has_arrived = left == 0
        for member in unfinished:
            src = member.position
            delay = max(0.0, member.start + float(self._star.delay[src]) - now)
            for dst in self._other_positions(member):
                if left[src, dst]:
                    nbytes = int(self._stage.frames[src, dst, 0])
                    self._send_remainder(
                        member, dst, self._fallback_tag, nbytes, MessageRemainder(delay, float(left[src, dst]))
                    )
        return timing, self._stage.sent

    def _other_positions(self, member: CollectiveMember) -> list[int]:
        return [position for position in range(self._num_members) if position != member.position]

    async def _finish_with_messages(self, member: CollectiveMember) -> None:
        node = member.node
        position = member.position
        tag = self._fallback_tag
        others = self._other_positions(member)
        if self._has_sent[position]:
            sends = [self._await_in_flight(member)]
        else:
            sends = [self._send(member, dst, tag, self._stage.frames[position, dst]) for dst in others]
        awaited = [self.exchange.ranks[src] for src in others if not self._has_arrived[src, position]]
        await node.gather(*sends, *(node.recv(src, tag=tag) for src in awaited))
        if node.thaw is not None:  # a kernel comes next
            await node.sleep_until(node.thaw)
