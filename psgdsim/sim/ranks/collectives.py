"""Shortcuts for collectives whose end times the simulator computes without sending their messages.

Once the last worker has entered a collective, each worker's end time is known, and it is woken at that time. Any other
message in that period would share links with messages that are not simulated, so it raises `Crowded`, and the
simulation restarts without shortcuts. So does a fault that stops a rank meanwhile; to avoid that, a ring that might
last until such a fault is simulated message by message.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NoReturn

import numpy as np
import simpy

from psgdsim.base.errors import ProgramError, ScenarioError, SimulationError
from psgdsim.base.lazy import jax
from psgdsim.base.units import horizon
from psgdsim.core import wire
from psgdsim.core.collectives import RingInChunks, ring_all_reduce
from psgdsim.core.collectives.base import offsets
from psgdsim.core.node import Collective
from psgdsim.core.views.protocol import View
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.faults import Disconnect
from psgdsim.sim.disturbances.faults import Faults
from psgdsim.sim.network import ring_model
from psgdsim.sim.network.link_stats import LinkStats
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import Paths
from psgdsim.sim.network.ring_in_chunks import ChunkedRing
from psgdsim.sim.network.slow_start import SlowStart
from psgdsim.sim.network.transport import Transport
from psgdsim.sim.network.virtual_links import with_virtual_links
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.values import Computed
from psgdsim.topologies.base import Topology

_NO_PLAIN_RING: Final = (
    "strategy.chunk: expected a ring whose messages never share a link, as in a star, and no changes, "
    "faults, model: fifo or message_overhead.cpu; leave chunk out, and each message is simulated"
)


class Crowded(SimulationError):
    """A message shares the network with a collective that was computed by a shortcut."""


class _End(simpy.Event):
    """The event that fires when a rank has finished the collective."""

    def fire_at(self, time: float, value: Any) -> None:
        """Fire at a future time [s]."""
        self._ok, self._value = True, value
        self.env.schedule(self, delay=max(0.0, time - self.env.now))


@dataclass(frozen=True)
class _Call:
    """The arguments and the time of one rank's call.

    `end` fires when the rank has finished. Its value holds the sum, the seconds spent sending or receiving, and the
    sizes of the frames sent and of the tensors in them [byte].
    """

    time: float
    tag: str
    vector: Any
    end: _End


def _are_alike(call: _Call, tag: str, vector: Any) -> bool:
    """Whether two ranks' calls have the same tag, shape and dtype."""
    return call.tag == tag and call.vector.shape == vector.shape and bool(call.vector.dtype == vector.dtype)


def _what(tag: str, vector: Any) -> str:
    """Describe the tag, dtype and shape on which ranks must agree."""
    return f"{tag!r} of {vector.dtype}{list(vector.shape)}"


def ring_ways(experiment: Experiment, topology: Topology, members: Sequence[int]) -> ring_model.Ways | None:
    """Return the paths of a ring's messages; None if they must be simulated one by one."""
    model, has_cuts = experiment.scenario.network, any(fault.effect(Disconnect) for fault in experiment.faults)
    if len(members) < 2 or experiment.changes or has_cuts or model.message_overhead.cpu or model.model == "fifo":
        return None
    bandwidth = [link.bandwidth for link in topology.links]
    paths = Paths(bandwidth, [link.latency for link in topology.links], model.tcp_model)
    hosts = [topology.host_of(rank) for rank in members]
    ways = [paths.between(topology, src, dst) for src, dst in zip(hosts, [*hosts[1:], hosts[0]], strict=True)]
    return ring_model.Ways(ways, bandwidth) if ring_model.Ways.are_apart(ways) else None


def check_ring(experiment: Experiment) -> None:
    """Raise `ScenarioError` if the strategy needs the ring shortcut and the network does not allow it."""
    is_needed = experiment.strategy.needs.plain_ring and experiment.world_size > 1
    if not is_needed:
        return
    topology = with_virtual_links(experiment).topology
    if experiment.faults or ring_ways(experiment, topology, range(experiment.world_size)) is None:
        raise ScenarioError(_NO_PLAIN_RING)


class Collectives:
    """The shortcuts of one run; the only one is for a ring all-reduce of all workers, or of all members of a view.

    Times, bytes and link statistics equal those of simulating each message. So does each rank's time breakdown, if the
    rank computes until it enters the collective. If it only waits, messages already in flight to it count as transfer
    time only in a message-by-message simulation.
    """

    def __init__(
        self,
        env: simpy.Environment,
        experiment: Experiment,
        topology: Topology,
        transport: Transport,
        link_stats: LinkStats,
        nodes: Sequence[Rank],
        faults: Faults,
        *,
        is_enabled: bool,
    ) -> None:
        self._env, self._experiment, self._topology = env, experiment, topology
        self._transport, self._link_stats, self._nodes, self._faults = transport, link_stats, nodes, faults
        self._is_enabled, self._sizes = is_enabled, FrameSizes()
        self._view: View | None = None
        self._members: Sequence[int] = range(experiment.world_size)
        self._by_messages: tuple[View | None, str] | None = None  # the latest ring, if it takes no shortcut
        self.has_served = False
        self._rings: dict[Any, tuple[ring_model.Ring, Ints, Ints]] = {}  # keyed by shape, dtype and chunk size
        self._seconds: dict[Any, float] = {}  # the rings' durations, keyed by shape and dtype
        self._calls: dict[int, _Call] = {}  # the calls of ranks that wait for the others
        self._inside: dict[int, str] = {}  # the tags of ranks that have entered and not finished

    @property
    def _num(self) -> int:
        return len(self._members)

    @property
    def is_busy(self) -> bool:
        """Whether a ring that all ranks have entered is yet to end."""
        return len(self._inside) > len(self._calls)

    def covers(self, operation: Collective) -> bool:
        """Return whether an operation has a shortcut."""
        if isinstance(operation, RingInChunks) and self._num > 1:
            if self._ways is None:
                raise SimulationError(_NO_PLAIN_RING)
            return True
        is_ring = operation is ring_all_reduce and self._num >= 3
        return is_ring and self._is_enabled and self.slow_start is None and self._ways is not None

    def shortcut(
        self, node: Rank, operation: Collective, view: View | None, vector: Any, tag: str
    ) -> Coroutine[Any, Any, Any] | None:
        """Return the shortcut of a rank's call, or None; the first rank to call decides for all."""
        if view is not None and self._is_enabled and view != self._view:
            self._enter(view)
        if not self.covers(operation) or self._by_messages == (view, tag):
            return None
        if not self._calls and (view is not None or self._experiment.faults):
            self._by_messages = None if self._is_undisturbed(node, vector) else (view, tag)
            if self._by_messages is not None:
                return None
        return self._take(node, vector, tag, operation.nbytes if isinstance(operation, RingInChunks) else None)

    def _enter(self, view: View) -> None:
        if tuple(self._members) != view.members:
            self._rings, self._seconds = {}, {}
            vars(self).pop("_ways", None)
        self._view, self._members = view, view.members

    def _is_undisturbed(self, first: Rank, vector: Any) -> bool:
        """Whether a ring that a rank enters first has the network to itself, and should end before any fault."""
        step, seconds, key = first.log.step, first.step_seconds, (vector.shape, vector.dtype)
        is_voted = self._view is not None  # otherwise a rank may begin the next step while others are in the ring
        if self._transport.is_busy or self._faults.next_step(self._members) <= step + (not is_voted):
            return False
        if key not in self._seconds:
            self._seconds[key] = float(self.ring(vector, None)[0].course(np.zeros(self._num)).ends.max())
        entry = max(self._nodes[rank].ready_by(step, seconds) for rank in self._members)
        return horizon(horizon(entry + self._seconds[key])) < self._faults.next_time(of_loss=True)

    def interruption(self, rank: int) -> Crowded | None:
        """Return the error with which to begin again, if a rank stops while a shortcut relies on it."""
        is_needed = self._inside and rank in self._members
        return Crowded(f"rank {rank} stops during a collective") if is_needed else None

    @cached_property
    def slow_start(self) -> SlowStart | None:
        """The TCP congestion windows of a chunked ring's connections."""
        links = self._topology.links
        return SlowStart.of(self._experiment.scenario.network.tcp_model, [link.bandwidth for link in links])

    @cached_property
    def _ways(self) -> ring_model.Ways | None:
        return ring_ways(self._experiment, self._topology, self._members)

    def refuse(self, node: Rank, tag: str) -> None:
        """Raise if a message must not be sent now because a rank is in a collective."""
        if self._inside and self._by_messages is None:  # a rank that has ended one ring has its links to itself
            rank, name = next(iter(self._inside.items()))
            self._fail(f"rank {node.rank} sends {tag!r} while rank {rank} is in collective {name!r}")

    def _fail(self, what: str) -> NoReturn:
        raise Crowded(f"{what}: nothing else may be in flight during a ring in chunks; leave strategy.chunk out")

    def waits_of(self, node: Rank) -> list[str]:
        """Describe what a rank waits for, if it is waiting for others to enter a collective."""
        call = self._calls.get(node.rank)
        return [] if call is None else [f"the other workers in collective(tag={call.tag!r})"]

    # --- a ring all-reduce ------------------------------------------------------------------------------------

    async def _take(self, node: Rank, vector: Any, tag: str, chunk: float | None) -> Any:
        """Simulate `collectives.ring_all_reduce`, or `RingInChunks` with a `chunk` size [byte]."""
        self.has_served = True
        self._check(node, vector, tag)
        self._inside[node.rank] = tag
        call = self._calls[node.rank] = _Call(node.now, tag, vector, _End(self._env))
        node.log.enter("wait")
        try:
            if len(self._calls) == self._num:
                await self._settle(node, chunk)
            total, seconds, sizes = await wait(call.end)
        finally:
            node.log.leave("wait")
            del self._inside[node.rank]
        node.log.charge_wait("transfer", seconds)
        node.log.count_sent(*sizes)
        return total

    def _check(self, node: Rank, vector: Any, tag: str) -> None:
        wire.check_tag(f"{tag} rs{self._num - 2}")
        if node.rank >= self._experiment.world_size or node.rank in self._inside:
            raise ProgramError(
                f"rank {node.rank}: collective {tag!r}: expected a worker that is in no other collective; got "
                f"{self._inside.get(node.rank, 'a server')!r}"
            )
        if not self._inside and self._transport.is_busy:
            self._fail(f"rank {node.rank} begins collective {tag!r} while a message is in flight")
        rank, first = next(iter(self._calls.items()), (node.rank, None))
        if first is not None and not _are_alike(first, tag, vector):
            raise ProgramError(
                f"rank {node.rank}: collective {_what(tag, vector)}: expected the same as on rank {rank}, "
                f"{_what(first.tag, first.vector)}"
            )

    async def _settle(self, node: Rank, chunk: float | None) -> None:
        """Compute the ring's timing once all ranks have entered, and wake each rank when it finishes."""
        calls, self._calls = [self._calls[rank] for rank in self._members], {}
        course, sent = self.course(calls[0].vector, np.array([call.time for call in calls]), chunk)
        total = await node.compute(ring_model.SUM, [call.vector for call in calls])
        results = zip(calls, course.ends.tolist(), course.transfer.tolist(), sent.tolist(), strict=True)
        for call, end, seconds, nbytes in results:
            call.end.fire_at(end, (total, seconds, nbytes))

    def course(self, vector: Any, starts: Floats, chunk: float | None) -> tuple[ring_model.Course, Ints]:
        """Compute the ring's timing for vectors like this one, and record its link traffic.

        Returns the timing and, for each rank, the total size of the frames that it sends and of the tensors in them
        [byte].
        """
        found, sent, _ = self.ring(vector, chunk)
        if self.slow_start is not None:
            begins = starts + self.slow_start.waits(found.ways.paths, sent[:, 0], starts)
            course = found.course(begins)
            course = dataclasses.replace(course, transfer=course.transfer + begins - starts)
        else:
            course = found.course(starts)
        self._link_stats.book(course.traffic)
        return course, sent

    def ring(self, vector: Any, chunk: float | None) -> tuple[ring_model.Ring, Ints, Ints]:
        """Return the cached result of `_find_ring`."""
        key = vector.shape, vector.dtype, chunk
        if key not in self._rings:
            self._rings[key] = self._find_ring(vector, chunk)
        return self._rings[key]

    def _find_ring(self, vector: Any, chunk: float | None) -> tuple[ring_model.Ring, Ints, Ints]:
        """Return the ring for such vectors, the bytes that each rank sends (see `course`), and the frame sizes."""
        assert self._ways is not None
        lengths = np.diff(offsets(vector.shape[0], self._num)).tolist()
        make: Any = jax.ShapeDtypeStruct
        chunks = {length: Computed(make((length, *vector.shape[1:]), vector.dtype)) for length in set(lengths)}
        sizes = {length: self._sizes.of(chunk) for length, chunk in chunks.items()}
        frames = np.array([sizes[length] for length in lengths])
        overhead = self._experiment.scenario.network.message_overhead.nbytes
        # A rank sends every chunk twice, except those that its two successors start with.
        sent = 2 * frames.sum(axis=0) - np.roll(frames, -1, axis=0) - np.roll(frames, -2, axis=0)
        nbits = 8.0 * (frames[:, 0] + overhead)
        ring = ring_model.Ring(self._ways, nbits) if chunk is None else ChunkedRing(self._ways, nbits, 8.0 * chunk)
        return ring, sent, frames[:, 0]
