"""The traffic that each link of a simulated network has carried so far."""

from typing import NamedTuple


class LinkUsage(NamedTuple):
    name: str
    nbytes: float
    busy: float


def link_usage(network):
    counters = network.counters(network._env.now).tolist()
    return [
        LinkUsage(link.name, nbits / 8.0, busy)
        for link, (nbits, busy) in zip(network.topology.links, counters, strict=True)
    ]
