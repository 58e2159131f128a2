"""Decide which collectives of a run are analytic, and track the ranks in each collective."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Coroutine, Hashable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, cast

from psgdsim.base.errors import ProgramError
from psgdsim.base.types import Payload
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.core.node import snapshot
from psgdsim.core.wire import MAX_TAG_BYTES
from psgdsim.sim import fast_paths
from psgdsim.sim.collectives.all_to_all import AnalyticAllToAll
from psgdsim.sim.collectives.analytic import FALLBACK_TAG_PREFIX, AnalyticCollective, SizedSender
from psgdsim.sim.collectives.frames import ALL_TO_ALLS, AllToAllStage, all_to_all_stages
from psgdsim.sim.collectives.rings import AnalyticChunkedRing, AnalyticRing
from psgdsim.sim.collectives.routes import GroupRouteCache
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext

FEW_MEMBERS: Final = 16
"""Groups up to this size simulate each message, which is cheap, for a timeline, overlaps or changing links."""


class _StagedCollective:
    """One collective call of a group: the callers' positions so far, and an analytic collective per stage."""

    def __init__(self, stages: Sequence[Callable[[], AnalyticCollective]]) -> None:
        self.stages = stages  # none if the members send its messages
        self.positions: set[int] = set()
        self.collectives: list[AnalyticCollective] = []

    def collective_for(self, stage: int) -> AnalyticCollective:
        if stage == len(self.collectives):
            self.collectives.append(self.stages[stage]())
            self.collectives[stage].has_results = stage == len(self.stages) - 1
        return self.collectives[stage]


class CollectiveDispatcher:
    """The matcher of each collective's members; without `has_shortcuts`, only chunked rings are handled."""

    def __init__(self, run: SimContext, *, has_shortcuts: bool) -> None:
        self._run = run
        self._network = run.cluster.network
        self._network.claims.on_change = self._fall_back_for_link
        self.routes = GroupRouteCache(self._network)
        self._is_enabled = has_shortcuts and fast_paths.SHORTCUTS.applies(run.experiment)
        self._has_steady_links = fast_paths.has_steady_links(run.experiment)
        self._calls: dict[Hashable, _StagedCollective] = {}  # the calls that still lack a member
        self._joined: dict[int, dict[AnalyticCollective, int]] = defaultdict(dict)  # by rank: its positions
        self._undisturbed: dict[AnalyticCollective, None] = {}  # includes all that still run analytically
        self._blocking_ranks: set[int] = set()  # the ranks within `Node.collective`
        self._global: AnalyticCollective | None = None  # the latest collective of such ranks

    @contextmanager
    def blocking(self, rank: int) -> Iterator[None]:
        """Record that a rank does nothing but run a collective within a `with` block."""
        self._blocking_ranks.add(rank)
        try:
            yield
        finally:
            self._blocking_ranks.discard(rank)

    def shortcut(
        self, node: RankProcess, exchange: CollectiveSpec, value: Payload, tag: str
    ) -> Coroutine[Any, Any, Any] | None:
        """Return a rank's part in a collective; None if messages must be sent. The first member decides for all."""
        has_model = exchange.pattern.is_ring or exchange.pattern in ALL_TO_ALLS
        if exchange.chunk is None and not (self._is_enabled and has_model):
            return None
        ranks = exchange.ranks
        # Groups that agree in all this would also confuse their messages, and hashing all ranks would be quadratic.
        key = (exchange.pattern, tag, ranks[0], ranks[1], len(ranks))
        if key not in self._calls:
            self._calls[key] = _StagedCollective(self._stage_factories(node, exchange, value, tag))
        call = self._calls[key]
        position = ranks.index(node.rank)
        if call.stages and position in call.positions:
            raise ProgramError(
                f"rank {node.rank}: collective {tag!r}: expected a worker that is in no other collective"
            )
        call.positions.add(position)
        if len(call.positions) == len(ranks):
            del self._calls[key]
        return self._run_stages(call, node, position, snapshot(value)) if call.stages else None

    def _is_global(self, node: RankProcess, exchange: CollectiveSpec) -> bool:
        return node.rank in self._blocking_ranks and self._has_all_workers(exchange)

    def _has_all_workers(self, exchange: CollectiveSpec) -> bool:
        return len(exchange.ranks) >= len(self._run.members.workers)

    def _stage_factories(
        self, node: RankProcess, exchange: CollectiveSpec, value: Payload, tag: str
    ) -> list[Callable[[], AnalyticCollective]]:
        """Return a factory for each stage's analytic collective; empty if no model is exact or worthwhile."""
        num = len(exchange.ranks)
        if exchange.chunk is not None:
            return [partial(self._create_chunked_ring, exchange, tag)]
        is_alone = node.rank in self._blocking_ranks or not node.jobs
        is_plain = self._has_steady_links and is_alone and self._has_all_workers(exchange) and not node.log.has_timeline
        min_members = 3 if is_plain else FEW_MEMBERS + 1
        if num < min_members or self._network.slow_start is not None:
            return []
        if len((FALLBACK_TAG_PREFIX + tag).encode()) > MAX_TAG_BYTES:  # the messages tell whether their own tags fit
            return []
        if exchange.pattern.is_ring:
            return [partial(self._create_ring, exchange, tag)] if self.routes.ring_routes(exchange.ranks) else []
        stages = all_to_all_stages(cast(SizedSender, node).frame_sizes, exchange.pattern, value, num)
        if not self._fit_star(exchange, stages):
            return []
        return [partial(AnalyticAllToAll, self._run, self.routes, exchange, tag, stage) for stage in stages]

    def _fit_star(self, exchange: CollectiveSpec, stages: Sequence[AllToAllStage]) -> bool:
        if self.routes.shares_copies(exchange):
            return False
        star = self.routes.star(exchange.ranks)
        return star is not None and all(star.ends_together(self.routes.nbits(stage)) for stage in stages)

    def _create_ring(self, exchange: CollectiveSpec, tag: str) -> AnalyticCollective:
        return AnalyticRing(self._run, self.routes, exchange, tag, self.routes.ring_routes(exchange.ranks))

    def _create_chunked_ring(self, exchange: CollectiveSpec, tag: str) -> AnalyticCollective:
        is_stream = exchange.pattern is CollectivePattern.RING_PASS or fast_paths.has_only_streams(self._run.experiment)
        paths = None if is_stream else self.routes.ring_routes(exchange.ranks)
        return AnalyticChunkedRing(self._run, self.routes, exchange, tag, paths)

    async def _run_stages(self, call: _StagedCollective, node: RankProcess, position: int, value: Payload) -> Any:
        for stage in range(len(call.stages)):
            if node.thaw is not None:
                await node.sleep_until(node.thaw)
            collective = call.collective_for(stage)
            self._check_matches(collective, node, value)
            if not collective.has_fallen_back:
                self._undisturbed[collective] = None
                self._run.ways_used.add(fast_paths.SHORTCUTS)
            self._joined[node.rank][collective] = position
            try:
                value = await collective.participate(node, position, value)
            finally:
                del self._joined[node.rank][collective]
                if collective.has_fallen_back or collective.is_over:
                    self._undisturbed.pop(collective, None)
        return value

    def _check_matches(self, collective: AnalyticCollective, node: RankProcess, value: Payload) -> None:
        """Raise if a call differs from the other members' calls, which would otherwise wait forever."""
        expected = collective
        if self._is_global(node, collective.exchange):
            if self._global is None or self._global.is_full or self._global.has_fallen_back:
                self._global = collective
            if self._global not in self._joined[node.rank]:  # a user's operation may have several rings at once
                expected = collective if collective.members else self._global
        if expected.members:
            expected.check_matches(node, value, collective.tag)

    # --- disturbances -----------------------------------------------------------------------------------------

    def fall_back_for_rank(self, rank: int) -> None:
        """Make the collectives of a rank that is about to crash or freeze fall back to messages."""
        for collective in list(self._undisturbed):
            if rank in collective.exchange.ranks:
                collective.fall_back()

    def _fall_back_for_link(self, link: int) -> None:
        for collective in list(self._undisturbed):
            if collective.uses_link(link):
                collective.fall_back()

    def lose_peer(self, rank: int, peer: int, cause: str) -> None:
        """Fail the collectives in which a rank waits for a lost peer."""
        for collective, position in self._joined[rank].items():
            if peer in collective.exchange.ranks:
                collective.fall_back()
                collective.lose_peer(position, peer, cause)

    def forget(self) -> None:
        """Forget incomplete calls, because steps are repeated with the same tags."""
        self._calls.clear()

    # --- deadlocks --------------------------------------------------------------------------------------------

    @property
    def is_busy(self) -> bool:
        """Whether a collective that all members have entered is yet to end."""
        return any(collective.is_full and not collective.has_fallen_back for collective in self._undisturbed)

    def describe_waits(self, node: RankProcess) -> list[str]:
        """Describe the collectives in which a rank waits for others to enter."""
        tags = [collective.tag for collective in self._joined[node.rank] if not collective.is_full]
        return [f"the other workers in collective(tag={tag!r})" for tag in tags]
