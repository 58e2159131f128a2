"""The rings among some workers of a simulation: their paths, their frames and their phases."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.core.collectives.base import offsets
from psgdsim.scenario.disturbances.faults import Disconnect
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import Paths
from psgdsim.sim.network.ring_in_chunks import ChunkedRing
from psgdsim.sim.network.ring_model import Ring, Ways
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.values import Computed
from psgdsim.topologies.base import Topology


class Rings:
    """The ring all-reduces of `members`, for vectors of any shape."""

    def __init__(self, experiment: Experiment, topology: Topology, members: Sequence[int]) -> None:
        self._experiment, self._topology, self.members = experiment, topology, members
        self._sizes = FrameSizes()
        self._rings: dict[Any, tuple[Ring, Ints, Ints]] = {}
        self._phase_ends: dict[Any, tuple[Floats, Floats]] = {}

    @cached_property
    def ways(self) -> Ways | None:
        """The paths of the messages; None if these must be simulated one by one."""
        experiment, topology, model = self._experiment, self._topology, self._experiment.scenario.network
        is_disturbed = experiment.changes or any(fault.effect(Disconnect) for fault in experiment.faults)
        if len(self.members) < 2 or is_disturbed or model.message_overhead.cpu or model.model == "fifo":
            return None
        bandwidth = [link.bandwidth for link in topology.links]
        paths = Paths(bandwidth, [link.latency for link in topology.links], model.tcp_model)
        hosts = [topology.host_of(rank) for rank in self.members]
        ways = [paths.between(topology, src, dst) for src, dst in zip(hosts, [*hosts[1:], hosts[0]], strict=True)]
        return Ways(ways, bandwidth) if Ways.are_apart(ways) else None

    @property
    def num_phases(self) -> int:
        """The number of messages that each member sends in a whole all-reduce."""
        return 2 * (len(self.members) - 1)

    def part(self, vector: Any, index: int) -> Computed:
        """Return a value without contents that has the shape of one of a vector's parts."""
        num, length = len(self.members), vector.shape[0]
        index %= num
        return _like(vector, (index + 1) * length // num - index * length // num)

    def ring(self, vector: Any, chunk: float | None = None, num_phases: int | None = None) -> tuple[Ring, Ints, Ints]:
        """Return the ring for such vectors, or its first phases, with the sizes of what is sent [byte].

        These are each rank's total of frames and of the tensors in them, and the frame of each part.
        """
        key = vector.shape, vector.dtype, chunk, num_phases or self.num_phases
        if key not in self._rings:
            self._rings[key] = self._find_ring(vector, *key[2:])
        return self._rings[key]

    def _find_ring(self, vector: Any, chunk: float | None, num_phases: int) -> tuple[Ring, Ints, Ints]:
        assert self.ways is not None
        num = len(self.members)
        lengths = np.diff(offsets(vector.shape[0], num)).tolist()
        sizes = {length: self._sizes.of(_like(vector, length)) for length in set(lengths)}
        frames = np.array([sizes[length] for length in lengths])
        sums, ends = np.cumsum(np.tile(frames, (3, 1)), axis=0), np.arange(2 * num, 3 * num)
        sent = sums[ends] - sums[ends - num_phases]  # in phase p, rank i sends part i - p
        network = self._experiment.scenario.network
        nbits = 8.0 * (frames[:, 0] + network.message_overhead.nbytes)
        if chunk is None:
            return Ring(self.ways, nbits, num_phases), sent, frames[:, 0]
        num_laps = network.num_laps(float(frames[:, 1].max()), chunk)
        return ChunkedRing(self.ways, nbits, 8.0 * chunk, num_laps), sent, frames[:, 0]

    def phase_ends(self, vector: Any) -> tuple[Floats, Floats]:
        """Return when the first and the last message of each phase arrive, if all members start at time 0 [s]."""
        key = vector.shape, vector.dtype
        if key not in self._phase_ends:
            phases = self.ring(vector)[0].phases(np.zeros(len(self.members)))
            first, last = np.array([(end.min(), end.max()) for _, end in phases]).T
            self._phase_ends[key] = first, last
        return self._phase_ends[key]


def _like(vector: Any, length: int) -> Computed:
    make: Any = jax.ShapeDtypeStruct
    return Computed(make((length, *vector.shape[1:]), vector.dtype))
