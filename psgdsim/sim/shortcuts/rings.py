"""The rings among some workers of a simulation: their paths, their frames and their phases."""

from __future__ import annotations

import itertools
from collections.abc import Hashable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array
from psgdsim.core.collectives.base import offsets
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import Paths
from psgdsim.sim.network.ring_in_chunks import ChunkedRing
from psgdsim.sim.network.ring_model import Ring, Ways
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.values import Computed
from psgdsim.sim.ways import has_fluid_messages, has_steady_links
from psgdsim.topologies.base import Topology


class SizedRing(NamedTuple):
    """A ring's timing, each rank's total of frames and of the tensors in them, and the frame of each part [byte]."""

    ring: Ring
    sent: Ints
    frames: Ints


class Rings:
    """The ring all-reduces of `members`, for vectors of any shape."""

    def __init__(self, experiment: Experiment, topology: Topology, members: Sequence[int]) -> None:
        self.members = members
        self._experiment = experiment
        self._topology = topology
        self._sizes = FrameSizes()
        self._rings: dict[Hashable, SizedRing] = {}
        self._phase_ends: dict[Hashable, tuple[Floats, Floats]] = {}

    @cached_property
    def paths(self) -> Ways | None:
        """The paths of the messages; None if these must be simulated one by one."""
        experiment = self._experiment
        topology = self._topology
        if len(self.members) < 2 or not (has_steady_links(experiment) and has_fluid_messages(experiment)):
            return None
        bandwidths = [link.bandwidth for link in topology.links]
        latencies = [link.latency for link in topology.links]
        finder = Paths(bandwidths, latencies, experiment.scenario.network.tcp_model)
        hosts = [topology.host_of(rank) for rank in self.members]
        paths = [finder.between(topology, src, dst) for src, dst in itertools.pairwise([*hosts, hosts[0]])]
        return Ways(paths, bandwidths) if Ways.are_apart(paths) else None

    @property
    def num_phases(self) -> int:
        """The number of messages that each member sends in a whole all-reduce."""
        return 2 * (len(self.members) - 1)

    def part(self, vector: Array, index: int) -> Computed:
        """Return a value without contents that has the shape of one of a vector's parts."""
        num = len(self.members)
        length = vector.shape[0]
        index %= num
        return _like(vector, (index + 1) * length // num - index * length // num)

    def ring(self, vector: Array, chunk: float | None = None, num_phases: int | None = None) -> SizedRing:
        """Return the ring for such vectors, or its first phases."""
        num_phases = num_phases or self.num_phases
        key = (vector.shape, vector.dtype, chunk, num_phases)
        if key not in self._rings:
            self._rings[key] = self._find_ring(vector, chunk, num_phases)
        return self._rings[key]

    def _find_ring(self, vector: Array, chunk: float | None, num_phases: int) -> SizedRing:
        assert self.paths is not None
        num = len(self.members)
        lengths = np.diff(offsets(vector.shape[0], num)).tolist()
        sizes = {length: self._sizes.of(_like(vector, length)) for length in set(lengths)}
        frames = np.array([sizes[length] for length in lengths])
        # In phase p, rank i sends part i - p. So it sends the last `num_phases` parts up to its own, which is a
        # difference of two running sums over three laps of the ring.
        sums = np.cumsum(np.tile(frames, (3, 1)), axis=0)
        ends = np.arange(2 * num, 3 * num)
        sent = sums[ends] - sums[ends - num_phases]
        network = self._experiment.scenario.network
        nbits = 8.0 * (frames[:, 0] + network.message_overhead.nbytes)
        if chunk is None:
            return SizedRing(Ring(self.paths, nbits, num_phases), sent, frames[:, 0])
        num_laps = network.num_laps(float(frames[:, 1].max()), chunk)
        return SizedRing(ChunkedRing(self.paths, nbits, 8.0 * chunk, num_laps), sent, frames[:, 0])

    def phase_ends(self, vector: Array) -> tuple[Floats, Floats]:
        """Return when the first and the last message of each phase arrive, if all members start at time 0 [s]."""
        key = vector.shape, vector.dtype
        if key not in self._phase_ends:
            phases = self.ring(vector).ring.phases(np.zeros(len(self.members)))
            first, last = np.array([(end.min(), end.max()) for _, end in phases]).T
            self._phase_ends[key] = first, last
        return self._phase_ends[key]


def _like(vector: Array, length: int) -> Computed:
    make: Any = jax.ShapeDtypeStruct
    return Computed(make((length, *vector.shape[1:]), vector.dtype))
