"""The links between a server and its workers, if each direction has one bottleneck and no other contention."""

from __future__ import annotations

import math
from array import array
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from psgdsim.core.network_model import NetworkModel
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import FlowPath, PathFactory
from psgdsim.sim.network.processor_sharing import ProcessorSharing
from psgdsim.topologies.base import Topology


class SharedLink(ProcessorSharing[int]):
    """One direction of a server's link, with at most one message per worker.

    The rate of each message is at most `ceiling` [bit/s].
    """

    def __init__(self, capacity: float, ceiling: float, num_workers: int) -> None:
        super().__init__()
        self._capacity = capacity
        self._ceiling = ceiling
        self._size = array("d", [0.0]) * num_workers  # bits of the message in flight
        self._total = array("d", [0.0]) * num_workers  # bits of finished messages

    def enter(self, worker: int, nbits: float, now: float) -> None:
        """Add a worker's message."""
        super().enter(worker, nbits, now)
        self._size[worker] = nbits
        self.set_rate(min(self._ceiling, self._capacity / len(self._ends)), now)

    def finish(self) -> int:
        """Remove the message that finishes at `next_finish`, and return the message's worker."""
        now = self.next_finish
        worker = super().finish()
        self._total[worker] += self._size[worker]
        self.set_rate(min(self._ceiling, self._capacity / (len(self._ends) or 1)), now)
        return worker

    def carried(self, now: float) -> Floats:
        """Return the bits that each worker's messages have carried up to `now`."""
        carried = np.array(self._total)
        workers = np.array(list(self._ends), int)
        size = np.array(self._size)[workers]
        left = np.array(list(self._ends.values())) - self._carried - self.rate * (now - self._since)
        carried[workers] += size - np.clip(left, 0.0, size)
        return carried


@dataclass(frozen=True)
class ServerRoutes:
    """The routes from all workers to a server, or back.

    Each message enters after `delay` [s], and crosses the worker's private links (one row of `private` per worker) and
    the `common` links. `link` models the bottleneck.
    """

    delay: float
    private: Ints
    common: Ints
    link: SharedLink
    paths: Sequence[FlowPath]

    @property
    def links(self) -> set[int]:
        """All links that messages cross."""
        return {*self.private.ravel().tolist(), *self.common.tolist()}

    @staticmethod
    def for_paths(topology: Topology, paths: Sequence[FlowPath]) -> ServerRoutes | None:
        """Return the routes of the workers' paths, or None if the messages would differ in rate."""
        first = paths[0]
        counts = Counter(link for path in paths for link in path.links)
        common = [link for link in first.links if counts[link] == len(paths)]  # all links of a single worker
        private = [[link for link in path.links if link not in common] for path in paths]
        is_shared_by_some = any(1 < count < len(paths) for count in counts.values())
        # A message's worker is found by its route, so routes must differ.
        if is_shared_by_some or len({path.route for path in paths if path.route == path.links}) < len(paths):
            return None

        capacity = min((topology.links[link].bandwidth for link in common), default=math.inf)
        ceilings = {min(topology.bandwidth(links), first.ceiling / first.penalty) for links in private}
        # Private links may differ if none is slower than the common ones, because they then limit no message.
        are_alike = len(ceilings) == 1 or min(ceilings) >= capacity
        kinds = {(len(path.links), path.delay, path.penalty, path.ceiling, path.is_tcp) for path in paths}
        if not are_alike or len(kinds) > 1:
            return None
        return ServerRoutes(
            delay=first.delay,
            private=np.array(private, np.int64).reshape(len(paths), -1),
            common=np.array(common, np.int64),
            link=SharedLink(first.goodput * capacity, first.goodput * min(ceilings), len(paths)),
            paths=paths,
        )


class ServerLinks:
    """Both directions between a server and its workers, with the link counters."""

    def __init__(self, topology: Topology, model: NetworkModel, up: ServerRoutes, down: ServerRoutes) -> None:
        self.topology = topology
        self.model = model
        self.up = up
        self.down = down
        self._bandwidth = np.array([link.bandwidth for link in topology.links])

    @staticmethod
    def for_experiment(experiment: Experiment, topology: Topology) -> ServerLinks | None:
        """Return the links of the only server; None if they change, or if messages may contend elsewhere."""
        model = experiment.network
        num_workers = experiment.world_size
        if experiment.changes or model.model != "fluid" or model.has_queues:
            return None
        server = topology.host_of(num_workers)  # its rank follows those of the workers
        hosts = [topology.host_of(worker) for worker in range(num_workers)]
        bandwidths, latencies = [link.bandwidth for link in topology.links], [link.latency for link in topology.links]
        paths = PathFactory(bandwidths, latencies, model.tcp_model, topology)
        up = ServerRoutes.for_paths(topology, [paths.between(topology, host, server) for host in hosts])
        down = ServerRoutes.for_paths(topology, [paths.between(topology, server, host) for host in hosts])
        if up is None or down is None or not up.links.isdisjoint(down.links):
            return None
        return ServerLinks(topology, model, up, down)

    def counters(self, now: float) -> Floats:
        """Return each link's carried bits and equivalent busy time at full bandwidth [s], up to `now`."""
        nbits = np.zeros(len(self._bandwidth))
        for direction in (self.up, self.down):
            by_worker = direction.link.carried(now)
            nbits[direction.private] = by_worker[:, None]
            nbits[direction.common] = by_worker.sum()
        return np.stack([nbits, nbits / self.up.paths[0].goodput / self._bandwidth], 1)
