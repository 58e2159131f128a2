"""Rings in chunks that may share links with other traffic, run beside computations, and be interrupted by faults.

Once all members have entered, each sends all its parts to its successor as one long message. The ring ends for all of
them when the slowest message has arrived, but not before one chunk has passed through all phases, hop by hop. If the
members enter together and have equal links, that is the time of `network.ring_in_chunks`.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol, TypeVar, cast

import numpy as np
import simpy

from psgdsim.base.errors import PeerLost
from psgdsim.base.types import Array, Payload
from psgdsim.base.units import ROUNDING
from psgdsim.core.collectives.base import offsets
from psgdsim.core.node import Pipeline
from psgdsim.core.trace import HOPS
from psgdsim.sim.network import ring_model
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.network.ring_in_chunks import chain
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.frame_sizes import FrameSizes, Sizes
from psgdsim.sim.ranks.process import Process
from psgdsim.sim.ranks.services import Run
from psgdsim.sim.values.shapes import Blank

T = TypeVar("T")

_SUM: Final = replace(ring_model.SUM, is_concurrent=True)


class _Sender(Protocol):
    """A node that can send one message in place of several frames."""

    async def send(self, dst: int, payload: Payload, *, tag: str, sizes: Sizes | None = None) -> None: ...


@dataclass
class _Meeting:
    """Each member's contribution so far, and the event for which it waits."""

    values: dict[int, Any] = field(default_factory=dict)
    events: dict[int, simpy.Event] = field(default_factory=dict)


class Pipelines:
    """The rings in chunks of one run."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._sizes = FrameSizes()
        self._meetings: dict[tuple[Pipeline, str], _Meeting] = {}
        self._sent: dict[Hashable, list[Sizes]] = {}

    async def run(self, node: Process, ring: Pipeline, vector: Array, tag: str) -> Array:
        """Take part in a ring, and return the sum; after a single pass, the vector itself."""
        place = ring.ranks.index(node.rank)
        successor = ring.ranks[(place + 1) % len(ring.ranks)]
        predecessor = ring.ranks[place - 1]

        async def add(vectors: list[Array]) -> Array:
            if ring.passes == 1:
                return vector
            return await node.compute(_SUM, vectors)

        async def rest(seconds: list[float]) -> float:
            """Return how much longer a chunk's hops take than the slowest member's message [s]."""
            left = self._chain(ring, vector, np.array(seconds)) - max(seconds)
            return left if left > ROUNDING * max(seconds) else 0.0

        with node.log.during("wait"):
            total = await self._meet(node, ring, tag, vector, add)
        start = node.now
        await cast(_Sender, node).send(successor, None, tag=tag, sizes=self._sent_by(ring, vector)[place])
        seconds = node.now - start
        await node.recv(predecessor, tag=tag)
        with node.log.during("transfer"):
            left = await self._meet(node, ring, f"{tag}, end", seconds, rest)
            await node.pause(left, HOPS)
        return total

    async def _meet(
        self, node: Process, ring: Pipeline, tag: str, value: T, combine: Callable[[list[T]], Awaitable[T]]
    ) -> T:
        """Wait for all members, and return what the last one makes of their values with `combine`."""
        self._check_alive(node, ring)
        meeting = self._meetings.setdefault((ring, tag), _Meeting())
        meeting.values[node.rank] = value
        try:
            if len(meeting.values) < len(ring.ranks):
                meeting.events[node.rank] = self._run.env.event()
                return cast(T, await wait(meeting.events[node.rank]))
            result = await combine([meeting.values[rank] for rank in ring.ranks])
            for event in meeting.events.values():
                if not event.triggered:  # a loss may have failed it
                    event.succeed(result)
            return result
        finally:
            del meeting.values[node.rank]
            meeting.events.pop(node.rank, None)
            if not meeting.values:
                del self._meetings[ring, tag]

    def _check_alive(self, node: Process, ring: Pipeline) -> None:
        lost = self._run.cluster.transport.lost_by(node.rank)
        if not lost:  # spares a look at each of thousands of members
            return
        for peer in ring.ranks:
            if peer in lost:
                raise PeerLost(node.rank, peer, lost[peer])

    def _sent_by(self, ring: Pipeline, vector: Array) -> list[Sizes]:
        """Return each member's total of frames and of the tensors in them [byte]."""
        num = len(ring.ranks)
        key = (num, ring.passes, vector.shape, vector.dtype)
        if key not in self._sent:
            lengths = np.diff(offsets(vector.shape[0], num)).tolist()
            frames = np.array([self._sizes.of(Blank((length,), vector.dtype)) for length in lengths])
            # In phase p, member i sends part i - p.
            parts = (np.arange(num)[:, None] - np.arange(ring.num_phases)) % num
            self._sent[key] = list(map(tuple, frames[parts].sum(axis=1).tolist()))
        return self._sent[key]

    def _chain(self, ring: Pipeline, vector: Array, seconds: Floats) -> float:
        """Return how long a part takes through all phases [s], given the duration of each member's message [s]."""
        network = self._run.cluster.network
        hosts = [self._run.nodes[rank].host for rank in ring.ranks]
        delays = np.array([network.delay(src, dst) for src, dst in itertools.pairwise([*hosts, hosts[0]])])
        part_seconds = np.maximum(seconds - delays, 0.0) / ring.num_phases
        frame_nbytes, tensor_nbytes = (nbytes / ring.num_phases for nbytes in self._sent_by(ring, vector)[0])
        chunk_seconds = part_seconds * min(1.0, ring.chunk / frame_nbytes)
        num_laps = network.model.num_laps(tensor_nbytes, ring.chunk)
        return chain(delays, chunk_seconds, part_seconds, ring.num_phases, num_laps)

    def lose(self, rank: int, peer: int, cause: str) -> None:
        """Fail the rings in which a rank waits for a peer that is gone."""
        for (ring, _), meeting in self._meetings.items():
            event = meeting.events.get(rank)
            if event is not None and not event.triggered and peer in ring.ranks:
                event.fail(PeerLost(rank, peer, cause))
                event.defused = True  # the rank may be cancelled before it sees this

    def waits_of(self, rank: int) -> list[str]:
        """Describe the rings in which a rank waits for others."""
        return [f"the others in ring {tag!r}" for (_, tag), each in self._meetings.items() if rank in each.events]
