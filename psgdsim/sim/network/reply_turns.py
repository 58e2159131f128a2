"""A server's replies leave one after the other; `real/net/turns.py` does the same on sockets."""

from __future__ import annotations

import math
from collections.abc import Sequence

from psgdsim.scenario.building.network import reply_links
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.paths import FlowPath
from psgdsim.topologies.base import Topology


class ReplyTurns:
    """The turns of one server's messages on the `links` that they share; `bandwidths` has all links' current ones."""

    def __init__(self, links: Sequence[int], bandwidths: Sequence[float]) -> None:
        self._links = links
        self._bandwidths = bandwidths
        self._stated_rate = self._current_rate()
        self._turn_end = 0.0

    def _current_rate(self) -> float:
        return min([self._bandwidths[link] for link in self._links])

    def wait(self, path: FlowPath, nbits: float, now: float) -> float:
        """Give a message the next turn, and return the time until that begins [s]."""
        if self._links[0] not in path.route:
            return 0.0
        # A real server notices that its link has become faster, but not that it has become slower.
        rate = max(self._stated_rate, self._current_rate())
        start = max(now, self._turn_end)
        self._turn_end = start + nbits / (rate * path.goodput)
        return start - now


def reply_turns(experiment: Experiment, topology: Topology, bandwidths: Sequence[float]) -> dict[int, ReplyTurns]:
    """Return the turns of each server that replies in turn, by rank."""
    shared = {server: reply_links(topology, server, experiment.world_size) for server in experiment.servers_in_turn}
    return {
        server: ReplyTurns(links, bandwidths)
        for server, links in shared.items()
        if topology.bandwidth(links) < math.inf
    }
