"""Cost models of rings. Each hop has the mean rate that it gets if all members of all groups send together."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from functools import cached_property
from typing import Final, NamedTuple

import numpy as np

from psgdsim.core.fast_paths import Exchange
from psgdsim.sim.arrays.conditions import Conditions
from psgdsim.sim.arrays.prices.base import Demand, Groups, Passage, Price
from psgdsim.sim.arrays.prices.disturbed import CoarseRing, QueuedMessages
from psgdsim.sim.arrays.prices.flows import Flows
from psgdsim.sim.arrays.prices.longest_path import LongestPath, kinds_of
from psgdsim.sim.arrays.prices.windows import Windows
from psgdsim.sim.collectives.frames import sent_around
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.network import Network
from psgdsim.sim.network.ring_in_chunks import chain, chain_of_streams, chunked_phases
from psgdsim.sim.network.ring_model import from_predecessors
from psgdsim.sim.network.slow_start import IDLE

PHASES_PER_PATH: Final = 8
"""One longest path costs about as much as this many phases of the recurrence."""

MANY_PHASES: Final = 256
UNEVEN: Final = 4e-6
"""The closed form ignores that parts differ by one value. Up to `MANY_PHASES`, that must be this small a share."""

NEGLIGIBLE: Final = 0.003
"""The share of a ring's time that the closed form may miss where connections fall idle within it."""


class Hops(NamedTuple):
    """The connections of rings: from each member to its successor, in the order of `Groups.places`."""

    groups: Groups
    flows: Flows
    windows: Windows | None


class _RingPrice(Price):
    """A ring in each group, whose members begin with messages of the sizes `frames`."""

    def __init__(self, network: Network, exchange: Exchange, hops: Hops, frames: Ints) -> None:
        groups, flows, self._windows = hops
        shape = groups.places.shape
        self._exchange = exchange
        self._model = network.model
        self._num_phases = exchange.num_phases
        self._frames = frames
        self._nbits = network.nbits(frames[..., 0])
        self._sent = sent_around(frames, self._num_phases)
        self._delay = flows.delay.reshape(shape)
        self._pace_alone = flows.pace_alone.reshape(shape)
        self._total = self._total_nbits(network)
        pace = flows.pace(np.full(groups.places.size, self._message_nbits))
        self._pace = pace.reshape(shape)
        self._flows = flows
        self.groups = groups
        self.sent = groups.flat(self._sent)
        self.load = flows.load(self._total, pace)
        self.demand = Demand(
            group=groups.of_worker[flows.src[flows.flow]],
            link=flows.link,
            busy=flows.cost * self._total.ravel()[flows.flow],
            nbits=float(self._total.mean()),
        )
        self._are_apart = not flows.cpu and (flows.are_apart or not flows.has_sharing)
        self.peers = groups.flat(flows.dst.reshape(shape))
        self.peer_seconds = groups.flat(self._delay + self._total * self._pace)

    @property
    def _message_nbits(self) -> float:
        return float(self._nbits.mean())

    def _total_nbits(self, network: Network) -> Floats:
        overhead = network.model.message_overhead.nbytes
        total: Floats = 8.0 * (self._sent[..., 0] + self._num_phases * overhead)
        return total

    def is_exact(self, _starts: Floats, /) -> bool:
        """Return whether the model's times equal those of simulated messages."""
        return self._windows is None and self._are_apart

    def _seconds_of(self, streams: Floats, delays: Floats) -> Floats:
        """Return each worker's time in a ring in chunks, given those of the hops' streams, and their latencies [s]."""
        hops = chain_of_streams(self._exchange, self._model, self._sent[0, 0], delays, streams)
        return self.groups.spread(np.maximum(streams.max(axis=0), hops))

    @cached_property
    def _streams(self) -> QueuedMessages:
        return QueuedMessages.on_links(self._flows, self._total.ravel())

    def _ends_of_streams(self, begins: Floats, conditions: Conditions, shares: Floats | float = 1.0) -> Floats:
        """Return when each worker ends if the hops begin to carry these shares of their streams at these times [s]."""
        groups = self.groups
        is_new = np.equal(shares, 1)  # a frozen worker begins no stream, but one that has begun continues
        sends = np.where(is_new, conditions.ready(groups.flat(begins))[groups.places].ravel(), begins.ravel())
        arrivals = self._streams.arrivals(sends, conditions, shares).reshape(begins.shape)
        # As in `AnalyticChunkedRing`, a chunk's hops have the final latencies, unless the ring fell back midway.
        hops_at = np.where(is_new, arrivals.ravel(), begins.ravel())
        delays = conditions.at(hops_at, self._streams.delay).reshape(begins.shape)
        return groups.flat(begins) + self._seconds_of(arrivals - begins, delays)

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return the sizes sent before `stops`; a chunked ring's bytes count once all members have entered."""
        return self.sent * (self.groups.latest(starts) < stops)[:, None]


class Streams(_RingPrice):
    """A ring in chunks as one long message of each member; see `collectives.rings.ChunkedRingMeeting`."""

    def __init__(self, network: Network, exchange: Exchange, hops: Hops, frames: Ints) -> None:
        super().__init__(network, exchange, hops, frames)
        self._stream_seconds = self._delay + self._total * self._pace
        self._warm_seconds = self._seconds_of(self._stream_seconds, self._delay)
        self.seconds = self._warm_seconds[self.groups.places[0]]

    @property
    def _message_nbits(self) -> float:
        return float(self._total.mean())

    def _total_nbits(self, network: Network) -> Floats:
        return network.nbits(self._sent[..., 0])

    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the times equal those of simulated streams; on shared links, all must begin together."""
        if self._windows is not None:
            return False
        return self._are_apart or bool(np.ptp(self.groups.largest(starts)) <= 1e-7 * self.seconds.max())

    def passage(self, starts: Floats) -> Passage:
        """Return the collective's timing, given when each worker enters [s]."""
        begins = self.groups.latest(starts)
        seconds = self._warm_seconds
        if self._windows is not None:
            lost = self._windows.wait(begins[self.groups.places], self._total, self._delay, self._pace_alone)
            if lost.any():
                seconds = self._seconds_of(self._stream_seconds + lost, self._delay)
        return Passage(begins + seconds, seconds)

    def course(self, starts: Floats, conditions: Conditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        return self._ends_of_streams(self.groups.latest(starts)[self.groups.places], conditions)


class _Recurrence(_RingPrice):
    """A ring whose members begin when they enter; `_visit` and `_stay` are as in `longest_path`."""

    _visit: Floats
    _stay: Floats
    _rest_of_part = 0.0  # the share of a stay that a path spends once more

    def _parts(self) -> Iterator[Floats]:
        """Yield each member's message in each phase [bit]."""
        num = self.groups.size
        twice = np.concatenate([self._nbits] * 2)
        for phase in range(self._num_phases):
            first = -phase % num
            yield twice[first : first + num]

    @cached_property
    def _paths(self) -> list[LongestPath]:
        """The closed form; empty where the recurrence is cheaper, or noticeably more exact."""
        kinds = kinds_of(self._stay)
        unevenness = (np.ptp(self._nbits, axis=0) * self._pace).max()
        is_uneven = self._num_phases <= MANY_PHASES and unevenness > UNEVEN * self._stay.max()
        if is_uneven or PHASES_PER_PATH * len(kinds) > self._num_phases:
            return []
        return [LongestPath(self._visit, self._stay, self._num_phases, kind) for kind in kinds.tolist()]

    @cached_property
    def _busy(self) -> Floats:
        """How long each member sends or receives, if it does both at once [s]."""
        per_phase = np.maximum(self._stay, self._visit)
        return self._num_phases * np.maximum(per_phase, from_predecessors(per_phase))

    def _closed_form(self, starts: Floats) -> Passage:
        arrivals = np.max([path.arrivals(starts) + self._rest_of_part * path.slowest for path in self._paths], axis=0)
        ends = np.maximum(arrivals, from_predecessors(arrivals))
        return Passage(ends, np.minimum(self._busy, ends - starts))

    def _phase_by_phase(self, starts: Floats, phases: Iterator[tuple[Floats, Floats]]) -> Passage:
        gaps = np.zeros_like(starts)
        for begins, arrivals in phases:
            gaps += np.maximum(from_predecessors(begins) - arrivals, 0.0)
        ends = np.maximum(arrivals, from_predecessors(arrivals))
        return Passage(ends, ends - starts - gaps)


class PlainRing(_Recurrence):
    """A ring that forwards whole parts; see `network.ring_model`."""

    def __init__(self, network: Network, exchange: Exchange, hops: Hops, frames: Ints) -> None:
        super().__init__(network, exchange, hops, frames)
        # A path that moves follows one part, at best the longest; one that stays meets all parts in turn.
        self._visit = self._delay + self._nbits.max(axis=0) * self._pace
        self._stay = self._delay + self._nbits.mean(axis=0) * self._pace
        self.seconds = self._num_phases * self._stay.max(axis=0)
        self._coarse = CoarseRing(self.groups, hops.flows, self._nbits.mean(axis=0), self._num_phases)

    def _phases(
        self, starts: Floats, windows: Windows | None, stops: Floats | None = None
    ) -> Iterator[tuple[Floats, Floats]]:
        for nbits in self._parts():
            arrivals = starts + self._delay + nbits * self._pace
            if windows is not None:
                arrivals += windows.wait(starts, nbits, self._delay, self._pace_alone)
            if stops is not None:  # a message that is never sent holds up its receiver
                arrivals = np.where(starts < stops, arrivals, np.maximum(arrivals, stops.max()))
            yield starts, arrivals
            starts = np.maximum(arrivals, from_predecessors(arrivals))

    def passage(self, starts: Floats) -> Passage:
        """Return the collective's timing, given when each worker enters [s]."""
        starts = starts[self.groups.places]
        if not self._paths or self._may_fall_idle(starts):
            passage = self._phase_by_phase(starts, self._phases(starts, self._windows))
        elif self._windows is None:
            passage = self._closed_form(starts)
        else:
            passage = self._closed_form(starts + self._ramp(self._windows, starts))
            self._windows.used = passage.ends
        return Passage(*map(self.groups.flat, passage))

    def course(self, starts: Floats, conditions: Conditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        return self._coarse.ends(starts, conditions)

    def _ramp(self, windows: Windows, starts: Floats) -> Floats:
        """Return the time that each connection loses until its window fits its messages, after two of them [s]."""
        first = windows.wait(starts, self._nbits, self._delay, self._pace_alone)
        return first + windows.wait(windows.used, self._nbits, self._delay, self._pace_alone)

    @cached_property
    def _cold_ramp(self) -> Floats:
        assert self._windows is not None
        return self._ramp(self._windows.idle(), np.zeros_like(self._delay))

    def _may_fall_idle(self, starts: Floats) -> bool:
        """Return whether connections wait so long within the ring that their further slow starts matter."""
        if self._windows is None:
            return False
        ready = starts + self._ramp(copy.copy(self._windows), starts)
        bearable = ready.max(axis=0) + NEGLIGIBLE * (self.seconds + np.ptp(starts))
        # Follow each member's first part while it finds idle connections, each of which delays it further.
        # A member runs out of parts when the latest member between it and that part's origin does.
        place, ring = np.indices(ready.shape).reshape(2, -1)
        front: Floats = ready.ravel()
        dry = np.zeros_like(front)
        for _ in range(len(ready) - 1):
            place = (place + 1) % len(ready)
            dry = np.maximum(dry, ready[place, ring])
            is_idle = front - dry > IDLE
            place, ring, dry = place[is_idle], ring[is_idle], dry[is_idle]
            front = front[is_idle] + self._cold_ramp[place, ring]
            if not len(front) or (front > bearable[ring]).any():
                break
        return bool((front > bearable[ring]).any())

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent` if each worker begins no further message from its time in `stops` on [s]."""
        places = self.groups.places
        stops = stops[places]
        num_begun = np.zeros_like(places)
        for begins, _ in self._phases(starts[places], self._windows and self._windows.idle(), stops):
            has_begun = begins < stops
            if not has_begun.any():
                break
            num_begun += has_begun
        sent = [sent_around(self._frames[:, ring], num_begun[:, ring]) for ring in range(places.shape[1])]
        return self.groups.flat(np.stack(sent, axis=1))


class RingInChunks(_Recurrence):
    """A ring in chunks that has its links to itself; see `network.ring_in_chunks`."""

    def __init__(self, network: Network, exchange: Exchange, hops: Hops, frames: Ints) -> None:
        super().__init__(network, exchange, hops, frames)
        assert exchange.chunk is not None
        self._chunk = 8.0 * exchange.chunk * self._pace
        longest = self._nbits.max(axis=0) * self._pace
        self._visit = self._delay + np.minimum(longest, self._chunk)
        self._stay = self._nbits.mean(axis=0) * self._pace
        self._rest_of_part = max(0.0, 1 - 8.0 * exchange.chunk / float(self._nbits.mean()))
        self._shortest = np.zeros(1)
        if (num_laps := network.model.num_laps(float(frames[..., 1].max()), exchange.chunk)) > 1:
            self._shortest = chain(self._delay, self._chunk, longest, self._num_phases, num_laps)
        self.seconds = self._grouped_passage(np.zeros_like(self._delay)).ends.max(axis=0)

    def _grouped_passage(self, starts: Floats) -> Passage:
        if self._paths:
            ends, transfer = self._closed_form(starts)
        else:
            lengths = (nbits * self._pace for nbits in self._parts())
            ends, transfer = self._phase_by_phase(starts, chunked_phases(starts, self._delay, self._chunk, lengths))
        laps = np.maximum(starts.max(axis=0) + self._shortest - ends, 0.0)
        return Passage(ends + laps, transfer + laps)

    def passage(self, starts: Floats) -> Passage:
        """Return the collective's timing, given when each worker enters [s]."""
        starts = starts[self.groups.places]
        lost = np.zeros(1)
        if self._windows is not None:
            lost = self._windows.wait(starts, self._total, self._delay, self._pace_alone)
        ends, transfer = self._grouped_passage(starts + lost)
        return Passage(self.groups.flat(ends), self.groups.flat(transfer + lost))

    def course(self, starts: Floats, conditions: Conditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s].

        A ring continues as streams from its first disturbance on, or from its last entry if that is later.
        """
        groups = self.groups
        entries = starts[groups.places]
        ends = self._grouped_passage(entries).ends
        firsts = np.broadcast_to(entries.min(axis=0), entries.shape)
        changes = conditions.first_change(firsts.ravel(), ends.ravel(), self._streams.signature, self._flows.state)
        freezes = conditions.first_freeze(groups.flat(firsts), groups.flat(ends))[groups.places]
        cuts = np.minimum(changes.reshape(entries.shape), freezes).min(axis=0)
        if conditions.stretch is not None:
            cuts = np.minimum(cuts, entries.max(axis=0))
        is_cut = cuts < np.inf
        if not is_cut.any():
            return groups.flat(ends)
        # The streams begin just before a change, because they keep the paths of the ring.
        begins = np.maximum(np.where(is_cut, np.nextafter(cuts, 0.0), 0.0), entries.max(axis=0))
        left = np.clip((ends - begins) / np.maximum(self.seconds, 1e-30), 1e-9, 1.0)
        shares = np.where(begins > entries.max(axis=0), left, 1.0)
        streams = self._ends_of_streams(np.broadcast_to(begins, entries.shape), conditions, shares.ravel())
        return np.where(groups.flat(ends > cuts), streams, groups.flat(ends))
