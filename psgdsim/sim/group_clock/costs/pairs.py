"""The pairs of an all-to-all: either all pairs, or an even sample that stands for millions."""

from __future__ import annotations

import itertools
import math
from statistics import NormalDist
from typing import Final, NamedTuple

import numpy as np

from psgdsim.sim.group_clock.costs.base import GroupLayout
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.topologies.base import Topology

MAX_PAIRS: Final = 2**16
"""Beyond this many pairs, only a sample is routed."""

MIN_PEERS: Final = 4
"""The fewest receivers of each sender in a sample."""

MAX_SAMPLING_ERROR: Final = 0.04
"""The largest share by which half of a sample may miss the load that the whole gives the bottleneck."""

_GOLDEN: Final = (math.sqrt(5) - 1) / 2


class PairSample(NamedTuple):
    """The positions of senders and receivers in a group; each pair stands for `weight` pairs."""

    src: Ints
    dst: Ints
    weight: float


def sample_pairs(groups: GroupLayout) -> PairSample:
    """Return pairs in which all members send and receive equally often, so access links have the true load."""
    num = groups.size
    num_peers = min(num - 1, max(MIN_PEERS, MAX_PAIRS // groups.members.size))
    src = np.arange(num)
    if num_peers == num - 1:
        dst = [np.roll(src, -shift) for shift in range(1, num)]
    else:
        # A lattice with the golden ratio gives any two ranges of ranks, such as two sites, their share of the pairs.
        factor = next(candidate for candidate in itertools.count(round(_GOLDEN * num)) if math.gcd(candidate, num) == 1)
        dst = [_remove_self_sends((factor * src + i * num // num_peers) % num) for i in range(num_peers)]
    return PairSample(np.tile(src, num_peers), np.concatenate(dst), (num - 1) / num_peers)


def _remove_self_sends(dst: Ints) -> Ints:
    """Let each member that would send to itself trade receivers with its predecessor."""
    for position in np.flatnonzero(dst == np.arange(len(dst))):
        if dst[position] == position:
            dst[[position, position - 1]] = dst[[position - 1, position]]
    return dst


class LinkBundles:
    """The sets of parallel links over which a hash spreads routes; a sample is too small to show the spread.

    Attributes:
        bundle_of: the bundle of each link.
        width: the number of links in each link's bundle.
    """

    def __init__(self, topology: Topology) -> None:
        twins = dict(topology.twins)
        numbers: dict[object, int] = {}
        bundle_of = []
        for i, link in enumerate(topology.links):
            ends = (twins.get(link.src, link.src), twins.get(link.dst, link.dst))
            is_parallel = ends != (link.src, link.dst)
            bundle_of.append(numbers.setdefault(ends if is_parallel else i, i))
        self.bundle_of: Ints = np.array(bundle_of, np.int64)
        self.width: Ints = np.bincount(self.bundle_of)[self.bundle_of]

    def bundle_mean(self, per_link: Floats) -> Floats:
        """Return the mean over each link's bundle."""
        return np.bincount(self.bundle_of, per_link)[self.bundle_of] / self.width

    def imbalance(self, num_routes: Floats) -> Floats:
        """Return the expected load of the busiest parallel link over the mean, given each link's mean routes."""
        is_hashed = (self.width > 1) & (num_routes > 0)
        num = max(2, int(is_hashed.sum()))
        sigmas = NormalDist().inv_cdf((num - 0.375) / (num + 0.25))  # Blom's estimate of the largest of `num` values
        variance = np.divide(1 - 1 / self.width, num_routes, out=np.zeros_like(num_routes), where=is_hashed)
        return 1 + sigmas * np.sqrt(variance)
