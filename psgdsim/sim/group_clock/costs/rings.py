"""Cost models of rings. A hop's rate is the mean rate when all members of all groups send together."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Final, NamedTuple

import numpy as np

from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.network_model import IDLE_TIMEOUT
from psgdsim.sim.collectives.frames import ring_sent_sizes
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming, GroupLayout, LinkDemand
from psgdsim.sim.group_clock.costs.disturbed import CoarseRing, QueuedMessages
from psgdsim.sim.group_clock.costs.flows import FlowArrays
from psgdsim.sim.group_clock.costs.longest_path import (
    LongestPath,
    distinct_stay_times,
    uniform_ring_arrivals,
    uniform_ring_gaps,
)
from psgdsim.sim.group_clock.costs.windows import CongestionWindows
from psgdsim.sim.network.chunked_ring import chunked_phases, critical_path, streams_critical_path
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.network import SimNetwork
from psgdsim.sim.network.ring_model import Gaps, phase_gaps, phase_sizes, predecessor_values, transfer_between

PHASES_PER_PATH: Final = 8
"""One longest path costs about as much as this many phases of the recurrence."""

MANY_PHASES: Final = 256
MAX_UNEVENNESS: Final = 4e-6
"""The closed form ignores that parts differ by one value. Up to `MANY_PHASES`, that must be this small a share."""

IDLE_TOLERANCE: Final = 0.003
"""The share of a ring's time that the closed form may miss if connections fall idle during the ring."""


class RingHops(NamedTuple):
    """The connections of rings: from each member to its successor, in the order of `GroupLayout.members`.

    With `is_precise`, a ring's times are those of its messages up to rounding, even if each phase takes a pass.
    """

    groups: GroupLayout
    flows: FlowArrays
    windows: CongestionWindows | None
    is_precise: bool = False


class _BaseRingCost(CollectiveCostModel):
    """A ring in each group, whose members begin with messages of the sizes `frames`."""

    def __init__(self, network: SimNetwork, exchange: CollectiveSpec, hops: RingHops, frames: Ints) -> None:
        groups, flows, self._windows, self._is_precise = hops
        shape = groups.members.shape
        self._exchange = exchange
        self._model = network.model.for_ring(has_tcp=bool(flows.is_tcp.any()))
        self._num_phases = exchange.num_phases
        self._frames = frames
        self._nbits = network.nbits(frames[..., 0])
        self._sent = ring_sent_sizes(frames, self._num_phases)
        self._delay = flows.delay.reshape(shape)
        self._solo_bit_time = flows.solo_bit_time.reshape(shape)
        self._hop_nbits = self._total_nbits(network)
        bit_time = flows.mean_bit_time(np.full(groups.members.size, self._message_nbits))
        self._bit_time = bit_time.reshape(shape)
        self._flows = flows
        self.groups = groups
        self.sent = groups.by_worker(self._sent)
        self.load = flows.load(self._hop_nbits, bit_time)
        self.flow_sets = [flows]
        self.demand = LinkDemand(
            group=groups.group_of[flows.src[flows.flow]],
            link=flows.link,
            busy=flows.cost * self._hop_nbits.ravel()[flows.flow],
            nbits=float(self._hop_nbits.mean()),
        )
        self._is_uncontended = not flows.cpu and (flows.are_disjoint or not flows.has_sharing)
        self.peers = groups.by_worker(flows.dst.reshape(shape))
        self.peer_seconds = groups.by_worker(self._delay + self._hop_nbits * self._bit_time)

    @property
    def _message_nbits(self) -> float:
        return float(self._nbits.mean())

    def _total_nbits(self, network: SimNetwork) -> Floats:
        overhead = network.model.message_overhead.nbytes
        total: Floats = 8.0 * (self._sent[..., 0] + self._num_phases * overhead)
        return total

    def is_exact(self, _starts: Floats, /) -> bool:
        """Return whether the model gives the same times as simulated messages."""
        return self._windows is None and self._is_uncontended

    def _chunked_seconds(self, streams: Floats, delays: Floats) -> Floats:
        """Return each worker's time in a chunked ring, given each hop's stream time and latency [s]."""
        hops = streams_critical_path(self._exchange, self._model, self._sent[0, 0], delays, streams)
        return self.groups.broadcast(np.maximum(streams.max(axis=0), hops))

    @cached_property
    def _queued_messages(self) -> QueuedMessages:
        return QueuedMessages.on_links(self._flows, self._hop_nbits.ravel())

    def _stream_ends(self, begins: Floats, conditions: CollectiveConditions, shares: Floats | float = 1.0) -> Floats:
        """Return each worker's end time if the hops start to carry `shares` of the streams at `begins` [s]."""
        groups = self.groups
        is_new = np.equal(shares, 1)  # a frozen worker begins no stream, but one that has begun continues
        sends = np.where(
            is_new, conditions.ready_times(groups.by_worker(begins))[groups.members].ravel(), begins.ravel()
        )
        arrivals = self._queued_messages.arrivals(sends, conditions, shares).reshape(begins.shape)
        # As in `AnalyticChunkedRing`, a chunk's hops have the final latencies, unless the ring fell back midway.
        hops_at = np.where(is_new, arrivals.ravel(), begins.ravel())
        delays = conditions.values_at(hops_at, self._queued_messages.delay).reshape(begins.shape)
        return groups.by_worker(begins) + self._chunked_seconds(arrivals - begins, delays)

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return the sizes sent before `stops`; a chunked ring's bytes count once all members have entered."""
        return self.sent * (self.groups.latest_in_group(starts) < stops)[:, None]


class StreamRingCost(_BaseRingCost):
    """A ring in chunks as one long message of each member; see `collectives.rings.AnalyticChunkedRing`."""

    def __init__(self, network: SimNetwork, exchange: CollectiveSpec, hops: RingHops, frames: Ints) -> None:
        super().__init__(network, exchange, hops, frames)
        self._stream_seconds = self._delay + self._hop_nbits * self._bit_time
        self._warm_seconds = self._chunked_seconds(self._stream_seconds, self._delay)
        self.seconds = self._warm_seconds[self.groups.members[0]]

    @property
    def _message_nbits(self) -> float:
        return float(self._hop_nbits.mean())

    def _total_nbits(self, network: SimNetwork) -> Floats:
        return network.nbits(self._sent[..., 0])

    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the times match simulated streams; on shared links, all groups must begin together."""
        if self._windows is not None:
            return False
        return self._is_uncontended or bool(np.ptp(self.groups.group_max(starts)) <= 1e-7 * self.seconds.max())

    def timing(self, starts: Floats) -> CollectiveTiming:
        """Return the collective's timing, given when each worker enters [s]."""
        begins = self.groups.latest_in_group(starts)
        seconds = self._warm_seconds
        if self._windows is not None:
            lost = self._windows.extra_delay(
                begins[self.groups.members], self._hop_nbits, self._delay, self._solo_bit_time
            )
            if lost.any():
                seconds = self._chunked_seconds(self._stream_seconds + lost, self._delay)
        return CollectiveTiming(begins + seconds, seconds)

    def rough_ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        return self._stream_ends(self.groups.latest_in_group(starts)[self.groups.members], conditions)


class _RecurrenceRingCost(_BaseRingCost):
    """A ring whose members begin on entry; `_visit` and `_stay` are as in `longest_path`."""

    _visit: Floats
    _stay: Floats
    _rest_of_part = 0.0  # the share of a stay that a path spends once more

    @cached_property
    def _longest_paths(self) -> list[LongestPath]:
        """The closed form; empty where the recurrence is cheaper, or noticeably more exact."""
        kinds = distinct_stay_times(self._stay)
        unevenness = (np.ptp(self._nbits, axis=0) * self._bit_time).max()
        is_uneven = self._num_phases <= MANY_PHASES and unevenness > MAX_UNEVENNESS * self._stay.max()
        if self._is_precise or is_uneven or PHASES_PER_PATH * len(kinds) > self._num_phases:
            return []
        return [LongestPath(self._visit, self._stay, self._num_phases, kind) for kind in kinds.tolist()]

    @cached_property
    def _busy_seconds(self) -> Floats:
        """The time for which each member sends or receives, if sending and receiving overlap [s]."""
        per_phase = np.maximum(self._stay, self._visit)
        return self._num_phases * np.maximum(per_phase, predecessor_values(per_phase))

    def _closed_form(self, starts: Floats) -> CollectiveTiming:
        arrivals = np.max(
            [path.arrivals(starts) + self._rest_of_part * path.slowest for path in self._longest_paths], axis=0
        )
        ends = np.maximum(arrivals, predecessor_values(arrivals))
        return CollectiveTiming(ends, np.minimum(self._busy_seconds, ends - starts))

    def _phase_by_phase(self, starts: Floats, phases: Iterator[tuple[Floats, Floats]]) -> CollectiveTiming:
        gaps = np.zeros_like(starts)
        for arrivals, next_begins in phase_gaps(phases):
            gaps += np.maximum(next_begins - arrivals, 0.0)
        ends = np.maximum(arrivals, predecessor_values(arrivals))
        return CollectiveTiming(ends, ends - starts - gaps)

    def _by_worker(self, starts: Floats, timing: CollectiveTiming, gaps: Callable[[], Gaps]) -> CollectiveTiming:
        """Return a timing with an entry for each worker; the arguments have the shape of `GroupLayout.members`."""
        groups = self.groups

        def transfer_after(times: Floats) -> Floats:
            times = np.clip(times[groups.members], starts, timing.ends)
            hidden = transfer_between(starts, times, gaps() if (times > starts).any() else ())
            return groups.by_worker(np.maximum(timing.transfer - hidden, 0.0))

        return CollectiveTiming(groups.by_worker(timing.ends), groups.by_worker(timing.transfer), transfer_after)


class PlainRingCost(_RecurrenceRingCost):
    """A ring that forwards whole parts; see `network.ring_model`."""

    def __init__(self, network: SimNetwork, exchange: CollectiveSpec, hops: RingHops, frames: Ints) -> None:
        super().__init__(network, exchange, hops, frames)
        # A path that moves follows one part, at best the longest; one that stays meets all parts in turn.
        self._visit = self._delay + self._nbits.max(axis=0) * self._bit_time
        self._stay = self._delay + self._nbits.mean(axis=0) * self._bit_time
        self.seconds = self._num_phases * self._stay.max(axis=0)
        self._coarse = CoarseRing(self.groups, hops.flows, hops.windows, self._nbits.mean(axis=0), self._num_phases)

    def is_exact(self, _starts: Floats, /) -> bool:
        """Return whether the model gives the same times as simulated messages."""
        if self._windows is None:
            return self._is_uncontended
        return self._is_precise and self._is_uncontended and self._flows.are_disjoint

    @cached_property
    def _is_long_and_uniform(self) -> bool:
        """Whether `uniform_ring_arrivals` applies, and saves time."""
        if self._windows is not None and not self._windows.always_fit(self._nbits):
            return False
        is_long = self._exchange.pattern.is_all_reduce and self._num_phases > MANY_PHASES
        return is_long and not np.ptp(self._delay) and not np.ptp(self._bit_time)

    def _phase_times(
        self, starts: Floats, windows: CongestionWindows | None, stops: Floats | None = None
    ) -> Iterator[tuple[Floats, Floats]]:
        for nbits in phase_sizes(self._nbits, self._num_phases):
            arrivals = starts + self._delay + nbits * self._bit_time
            if windows is not None:
                arrivals += windows.extra_delay(starts, nbits, self._delay, self._solo_bit_time)
            if stops is not None:  # a message that is never sent holds up its receiver
                arrivals = np.where(starts < stops, arrivals, np.maximum(arrivals, stops.max()))
            yield starts, arrivals
            starts = np.maximum(arrivals, predecessor_values(arrivals))

    def timing(self, starts: Floats) -> CollectiveTiming:
        """Return the collective's timing, given when each worker enters [s]."""
        starts = starts[self.groups.members]
        if self._is_precise and self._is_long_and_uniform:
            return self._uniform_timing(starts)
        windows = copy.copy(self._windows)
        if not self._longest_paths or self._may_fall_idle(starts):
            timing = self._phase_by_phase(starts, self._phase_times(starts, self._windows))
        elif self._windows is None:
            timing = self._closed_form(starts)
        else:
            timing = self._closed_form(starts + self._slow_start_delay(self._windows, starts))
            self._windows.last_used = timing.ends
        return self._by_worker(starts, timing, lambda: phase_gaps(self._phase_times(starts, windows)))

    def _uniform_timing(self, starts: Floats) -> CollectiveTiming:
        seconds = self._delay + self._nbits * self._bit_time
        arrivals = uniform_ring_arrivals(starts, seconds)
        if self._windows is not None:
            self._windows.last_used = arrivals
        ends = np.maximum(arrivals, predecessor_values(arrivals))
        gaps = partial(uniform_ring_gaps, starts, seconds)
        return self._by_worker(starts, CollectiveTiming(ends, transfer_between(starts, ends, gaps())), gaps)

    def rough_ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        return self._coarse.ends(starts, conditions)

    def _slow_start_delay(self, windows: CongestionWindows, starts: Floats) -> Floats:
        """Return each connection's time lost over two messages, after which the window fits a message [s]."""
        first = windows.extra_delay(starts, self._nbits, self._delay, self._solo_bit_time)
        return first + windows.extra_delay(windows.last_used, self._nbits, self._delay, self._solo_bit_time)

    @cached_property
    def _cold_start_delay(self) -> Floats:
        assert self._windows is not None
        return self._slow_start_delay(self._windows.idle_copy(), np.zeros_like(self._delay))

    def _may_fall_idle(self, starts: Floats) -> bool:
        """Return whether connections wait so long within the ring that further slow starts matter."""
        if self._windows is None:
            return False
        ready = starts + self._slow_start_delay(copy.copy(self._windows), starts)
        limit = ready.max(axis=0) + IDLE_TOLERANCE * (self.seconds + np.ptp(starts))
        # Follow each member's first part while it finds idle connections, each of which delays it further.
        # A member runs out of parts when the latest member between it and that part's origin does.
        position, ring = np.indices(ready.shape).reshape(2, -1)
        front: Floats = ready.ravel()
        dry = np.zeros_like(front)
        for _ in range(len(ready) - 1):
            position = (position + 1) % len(ready)
            dry = np.maximum(dry, ready[position, ring])
            is_idle = front - dry > IDLE_TIMEOUT
            position, ring, dry = position[is_idle], ring[is_idle], dry[is_idle]
            front = front[is_idle] + self._cold_start_delay[position, ring]
            if not len(front) or (front > limit[ring]).any():
                break
        return bool((front > limit[ring]).any())

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent`, counting only messages begun before the sender's time in `stops` [s]."""
        members = self.groups.members
        stops = stops[members]
        num_begun = np.zeros_like(members)
        for begins, _ in self._phase_times(starts[members], self._windows and self._windows.idle_copy(), stops):
            has_begun = begins < stops
            if not has_begun.any():
                break
            num_begun += has_begun
        sent = [ring_sent_sizes(self._frames[:, ring], num_begun[:, ring]) for ring in range(members.shape[1])]
        return self.groups.by_worker(np.stack(sent, axis=1))


class ChunkedRingCost(_RecurrenceRingCost):
    """A chunked ring on links without other traffic; see `network.chunked_ring`."""

    def __init__(self, network: SimNetwork, exchange: CollectiveSpec, hops: RingHops, frames: Ints) -> None:
        super().__init__(network, exchange, hops, frames)
        assert exchange.chunk is not None
        self._chunk = 8.0 * exchange.chunk * self._bit_time
        longest = self._nbits.max(axis=0) * self._bit_time
        self._visit = self._delay + np.minimum(longest, self._chunk)
        self._stay = self._nbits.mean(axis=0) * self._bit_time
        self._rest_of_part = max(0.0, 1 - 8.0 * exchange.chunk / float(self._nbits.mean()))
        self._min_duration = np.zeros(1)
        if (num_laps := self._model.num_laps(float(frames[..., 1].max()), exchange.chunk)) > 1:
            self._min_duration = critical_path(self._delay, self._chunk, longest, self._num_phases, num_laps)
        self.seconds = self._grouped_timing(np.zeros_like(self._delay)).ends.max(axis=0)

    def _phase_times(self, starts: Floats) -> Iterator[tuple[Floats, Floats]]:
        lengths = (nbits * self._bit_time for nbits in phase_sizes(self._nbits, self._num_phases))
        return chunked_phases(starts, self._delay, self._chunk, lengths)

    def _grouped_timing(self, starts: Floats) -> CollectiveTiming:
        if self._longest_paths:
            ends, transfer, *_ = self._closed_form(starts)
        else:
            ends, transfer, *_ = self._phase_by_phase(starts, self._phase_times(starts))
        laps = np.maximum(starts.max(axis=0) + self._min_duration - ends, 0.0)
        return CollectiveTiming(ends + laps, transfer + laps)

    def timing(self, starts: Floats) -> CollectiveTiming:
        """Return the collective's timing, given when each worker enters [s]."""
        starts = starts[self.groups.members]
        lost = np.zeros(1)
        if self._windows is not None:
            lost = self._windows.extra_delay(starts, self._hop_nbits, self._delay, self._solo_bit_time)
        ends, transfer, *_ = self._grouped_timing(starts + lost)
        timing = CollectiveTiming(ends, transfer + lost)
        return self._by_worker(starts, timing, lambda: phase_gaps(self._phase_times(starts + lost)))

    def rough_ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s].

        A ring continues as streams from the first disturbance on, or from the last member's entry if that is later.
        """
        groups = self.groups
        entries = starts[groups.members]
        ends = self._grouped_timing(entries).ends
        firsts = np.broadcast_to(entries.min(axis=0), entries.shape)
        changes = conditions.first_change(
            firsts.ravel(), ends.ravel(), self._queued_messages.signature, self._flows.state
        )
        freezes = conditions.first_freeze(groups.by_worker(firsts), groups.by_worker(ends))[groups.members]
        cuts = np.minimum(changes.reshape(entries.shape), freezes).min(axis=0)
        if conditions.stretch is not None:
            cuts = np.minimum(cuts, entries.max(axis=0))
        is_cut = cuts < np.inf
        if not is_cut.any():
            return groups.by_worker(ends)
        # The streams begin just before a change, because they keep the paths of the ring.
        begins = np.maximum(np.where(is_cut, np.nextafter(cuts, 0.0), 0.0), entries.max(axis=0))
        left = np.clip((ends - begins) / np.maximum(self.seconds, 1e-30), 1e-9, 1.0)
        shares = np.where(begins > entries.max(axis=0), left, 1.0)
        streams = self._stream_ends(np.broadcast_to(begins, entries.shape), conditions, shares.ravel())
        return np.where(groups.by_worker(ends > cuts), streams, groups.by_worker(ends))
