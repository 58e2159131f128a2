"""The analytic collective for an all-to-all on a star."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any, cast

import numpy as np

from psgdsim.base.types import Payload
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.sim.collectives.analytic import AnalyticCollective, CollectiveMember, SizedSender
from psgdsim.sim.collectives.frames import AllToAllStage
from psgdsim.sim.collectives.routes import GroupRouteCache
from psgdsim.sim.network.max_min import Bools, Ints
from psgdsim.sim.network.paths import MessageRemainder
from psgdsim.sim.network.ring_model import RingTiming
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext


class AnalyticAllToAll(AnalyticCollective):
    """An all-gather, or a stage of `direct`. The first member sends to all others, and so claims all links."""

    def __init__(
        self, run: SimContext, routes: GroupRouteCache, exchange: CollectiveSpec, tag: str, stage: AllToAllStage
    ) -> None:
        super().__init__(run, routes, exchange, tag)
        self._stage = stage
        self._has_own_sizes = exchange.pattern is CollectivePattern.ALL_GATHER
        if self._has_own_sizes:  # each member fills in its row
            self._stage = stage._replace(sizes=stage.sizes.repeat(self._num_members, axis=0))
        self._has_sent = np.zeros(self._num_members, bool)  # before the fallback
        self._has_arrived: Bools = np.broadcast_to(False, (self._num_members, self._num_members))
        self._links: list[int] = []
        star = routes.star(exchange.ranks)
        if star is None:  # a link has changed since the first stage
            self.has_fallen_back = True
        else:
            self._star = star
            self._links = star.links.ravel().tolist()

    async def participate(self, node: RankProcess, position: int, value: Payload) -> Any:
        """Take part, and return this member's result."""
        if self._has_own_sizes:
            self._stage.sizes[position, 0] = cast(SizedSender, node).frame_sizes(value)
        return await super().participate(node, position, value)

    async def _wait_for_wake(self, member: CollectiveMember) -> None:
        member.node.log.count_sent(*self._sent_by(member.position))  # all its messages begin now
        await super()._wait_for_wake(member)

    def _sent_by(self, position: int) -> list[int]:
        sent = self._stage.sizes[position, 0] * (self._num_members - 1) if self._has_own_sizes else self._sent[position]
        return cast(list[int], sent.tolist())

    @cached_property
    def _sent(self) -> Ints:
        return self._stage.sent

    def _add_events(self, member: CollectiveMember, _sent: Ints, /) -> None:
        super()._add_events(member, self._sent)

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
        return self._star.timing(self._start_times(), self._routes.nbits(self._stage)), np.zeros_like(self._sent)

    def _hand_over(self, unfinished: Sequence[CollectiveMember]) -> tuple[RingTiming, Ints]:
        now = self._env.now
        timing, left = self._star.timing_until(self._start_times(), self._routes.nbits(self._stage), now)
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
        return timing, np.zeros_like(self._sent)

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
        if node.thaw is not None and not self._has_own_sizes:  # the other patterns end with a kernel
            await node.sleep_until(node.thaw)
