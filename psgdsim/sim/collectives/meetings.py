"""Decide which collectives of a run are analytic, and track the ranks in each of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Coroutine, Hashable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, cast

from psgdsim.base.errors import ProgramError
from psgdsim.base.types import Payload
from psgdsim.core.fast_paths import Exchange, Pattern
from psgdsim.core.node import snapshot
from psgdsim.core.wire import MAX_TAG_BYTES
from psgdsim.sim import ways
from psgdsim.sim.collectives.all_to_all import AllToAllMeeting
from psgdsim.sim.collectives.frames import ALL_TO_ALLS, Stage, stages_of
from psgdsim.sim.collectives.meeting import REST, Meeting, Sender
from psgdsim.sim.collectives.rings import ChunkedRingMeeting, RingMeeting
from psgdsim.sim.collectives.routes import Routes
from psgdsim.sim.ranks.process import Process
from psgdsim.sim.ranks.services import Run

FEW_MEMBERS: Final = 16
"""Groups up to this size simulate their messages, which is cheap, if ranks overlap other work or links change."""


class _Call:
    """One collective call of a group: the callers' positions so far, and an analytic collective per stage."""

    def __init__(self, stages: Sequence[Callable[[], Meeting]]) -> None:
        self.stages = stages  # none if the members send its messages
        self.places: set[int] = set()
        self.meetings: list[Meeting] = []

    def meeting(self, stage: int) -> Meeting:
        if stage == len(self.meetings):
            self.meetings.append(self.stages[stage]())
            self.meetings[stage].has_results = stage == len(self.stages) - 1
        return self.meetings[stage]


class Meetings:
    """The matcher of each collective's members; without `has_shortcuts`, it handles only chunked rings."""

    def __init__(self, run: Run, *, has_shortcuts: bool) -> None:
        self._run = run
        self._network = run.cluster.network
        self._network.claims.on_change = self._cut_on_link
        self.routes = Routes(self._network)
        self._is_enabled = has_shortcuts and ways.SHORTCUTS.applies(run.experiment)
        self._has_steady_links = ways.has_steady_links(run.experiment)
        self._calls: dict[Hashable, _Call] = {}  # the calls that still lack a member
        self._attended: dict[int, dict[Meeting, int]] = defaultdict(dict)  # by rank: its positions
        self._whole: dict[Meeting, None] = {}  # includes all that still run analytically
        self._undivided: set[int] = set()  # the ranks within `Node.collective`
        self._of_all: Meeting | None = None  # the latest collective of such ranks

    @contextmanager
    def undivided(self, rank: int) -> Iterator[None]:
        """Record that a rank does nothing beside its collective within a `with` block."""
        self._undivided.add(rank)
        try:
            yield
        finally:
            self._undivided.discard(rank)

    def shortcut(self, node: Process, exchange: Exchange, value: Payload, tag: str) -> Coroutine[Any, Any, Any] | None:
        """Return a rank's part in a collective; None if it must send the messages. The first member decides for all."""
        has_model = exchange.pattern.is_ring or exchange.pattern in ALL_TO_ALLS
        if exchange.chunk is None and not (self._is_enabled and has_model):
            return None
        ranks = exchange.ranks
        # Groups that agree in all this would also confuse their messages, and hashing all ranks would be quadratic.
        key = (exchange.pattern, tag, ranks[0], ranks[1], len(ranks))
        if key not in self._calls:
            self._calls[key] = _Call(self._stages(node, exchange, value, tag))
        call = self._calls[key]
        place = ranks.index(node.rank)
        if call.stages and place in call.places:
            raise ProgramError(
                f"rank {node.rank}: collective {tag!r}: expected a worker that is in no other collective"
            )
        call.places.add(place)
        if len(call.places) == len(ranks):
            del self._calls[key]
        return self._attend(call, node, place, snapshot(value)) if call.stages else None

    def _is_of_all(self, node: Process, exchange: Exchange) -> bool:
        return node.rank in self._undivided and len(exchange.ranks) >= len(self._run.members.workers)

    def _stages(self, node: Process, exchange: Exchange, value: Payload, tag: str) -> list[Callable[[], Meeting]]:
        """Return a factory for each stage's analytic collective; empty if no model is exact or worthwhile."""
        num = len(exchange.ranks)
        if exchange.chunk is not None:
            return [partial(self._in_chunks, exchange, tag)]
        least = 3 if self._has_steady_links and self._is_of_all(node, exchange) else FEW_MEMBERS + 1
        if num < least or node.log.has_timeline or self._network.slow_start is not None:
            return []
        if len((REST + tag).encode()) > MAX_TAG_BYTES:  # the messages tell whether their own tags fit
            return []
        if exchange.pattern.is_ring:
            return [partial(self._ring, exchange, tag)] if self.routes.ways(exchange.ranks) else []
        stages = stages_of(cast(Sender, node).frame_sizes, exchange.pattern, value, num)
        if not self._fit_star(exchange, stages):
            return []
        return [partial(AllToAllMeeting, self._run, self.routes, exchange, tag, stage) for stage in stages]

    def _fit_star(self, exchange: Exchange, stages: Sequence[Stage]) -> bool:
        star = self.routes.star(exchange.ranks)
        return star is not None and all(star.ends_together(self.routes.nbits(stage)) for stage in stages)

    def _ring(self, exchange: Exchange, tag: str) -> Meeting:
        return RingMeeting(self._run, self.routes, exchange, tag, self.routes.ways(exchange.ranks))

    def _in_chunks(self, exchange: Exchange, tag: str) -> Meeting:
        is_stream = exchange.pattern is Pattern.RING_PASS or ways.has_only_streams(self._run.experiment)
        paths = None if is_stream else self.routes.ways(exchange.ranks)
        return ChunkedRingMeeting(self._run, self.routes, exchange, tag, paths)

    async def _attend(self, call: _Call, node: Process, place: int, value: Payload) -> Any:
        for stage in range(len(call.stages)):
            if node.thaw is not None:
                await node.sleep_until(node.thaw)
            meeting = call.meeting(stage)
            self._check(meeting, node, value)
            if not meeting.is_cut:
                self._whole[meeting] = None
                self._run.ways_used.add(ways.SHORTCUTS)
            self._attended[node.rank][meeting] = place
            try:
                value = await meeting.attend(node, place, value)
            finally:
                del self._attended[node.rank][meeting]
                if meeting.is_cut or meeting.is_over:
                    self._whole.pop(meeting, None)
        return value

    def _check(self, meeting: Meeting, node: Process, value: Payload) -> None:
        """Raise if a call differs from the other members' calls, which would otherwise wait forever."""
        expected = meeting
        if self._is_of_all(node, meeting.exchange):
            if self._of_all is None or self._of_all.is_full or self._of_all.is_cut:
                self._of_all = meeting
            if self._of_all not in self._attended[node.rank]:  # a user's operation may have several rings at once
                expected = meeting if meeting.members else self._of_all
        if expected.members:
            expected.check(node, value, meeting.tag)

    # --- disturbances -----------------------------------------------------------------------------------------

    def cut(self, rank: int) -> None:
        """Make the collectives of a rank that is about to crash or freeze fall back to messages."""
        for meeting in list(self._whole):
            if rank in meeting.exchange.ranks:
                meeting.cut()

    def _cut_on_link(self, link: int) -> None:
        for meeting in list(self._whole):
            if meeting.uses(link):
                meeting.cut()

    def lose(self, rank: int, peer: int, cause: str) -> None:
        """Fail the collectives in which a rank waits for a lost peer."""
        for meeting, place in self._attended[rank].items():
            if peer in meeting.exchange.ranks:
                meeting.cut()
                meeting.lose(place, peer, cause)

    def forget(self) -> None:
        """Forget incomplete calls, because steps are repeated with the same tags."""
        self._calls.clear()

    # --- deadlocks --------------------------------------------------------------------------------------------

    @property
    def is_busy(self) -> bool:
        """Whether a collective that all members have entered is yet to end."""
        return any(meeting.is_full and not meeting.is_cut for meeting in self._whole)

    def waits_of(self, node: Process) -> list[str]:
        """Describe the collectives in which a rank waits for others to enter."""
        tags = [meeting.tag for meeting in self._attended[node.rank] if not meeting.is_full]
        return [f"the other workers in collective(tag={tag!r})" for tag in tags]
