"""Helpers for topology factories: cables between named hosts and switches, and routes given as lists of names."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise

from psgdsim.topologies.base import Link, Multicast, Topology

NodePath = Sequence[str]
"""The hosts and switches that a message passes, both ends included."""

MAX_HOSTS = 100_000

_CACHED_ROUTES = 2**16
_UINT64_MASK = 2**64 - 1


def link_capacity(bandwidth: float | None, name: str = "bandwidth") -> float:
    """Return the capacity [bit/s] that the parameter `name` gives, infinite for None.

    Raises:
        ValueError: the bandwidth is 0.
    """
    if bandwidth == 0:
        raise ValueError(f"{name}: expected more than 0 bit/s, or null for no limit; got 0 bit/s")
    return math.inf if bandwidth is None else bandwidth


def check_count(count: int, name: str, noun: str = "hosts in all") -> int:
    """Check that the parameter `name`, a number of hosts or of `noun`, is within bounds; return `count`.

    Raises:
        ValueError: `count` exceeds `MAX_HOSTS`.
    """
    if count > MAX_HOSTS:
        raise ValueError(f"{name}: expected at most {MAX_HOSTS} {noun}; got {count}")
    return count


def pick_ecmp_route(count: int, src: int, dst: int, salt: int = 0) -> int:
    """Choose one of several equal-cost routes by hashing the two ends; deterministic, and uniform over many pairs.

    The hash is SplitMix64 (Steele, Lea and Flood, OOPSLA 2014), as a switch hashes a flow's addresses (equal-cost
    multipath, RFC 2992).

    Args:
        count: the number of routes.
        src: the sending host, by index.
        dst: the receiving host, by index.
        salt: distinguishes several choices for the same pair.

    Returns:
        A number in [0, count).
    """
    state = salt
    for word in (src, dst):
        state = (state + word + 0x9E3779B97F4A7C15) & _UINT64_MASK
        state = ((state ^ (state >> 30)) * 0xBF58476D1CE4E5B9) & _UINT64_MASK
        state = ((state ^ (state >> 27)) * 0x94D049BB133111EB) & _UINT64_MASK
        state ^= state >> 31
    return state % count


def host_names(count: int) -> tuple[str, ...]:
    """Return `host0`, `host1`, ..."""
    return tuple(f"host{i}" for i in range(count))


class TopologyBuilder:
    """A builder that collects the cables of a network and turns them into a `Topology`.

    Attributes:
        links: two directed links per cable.
    """

    def __init__(self) -> None:
        self.links: list[Link] = []
        self._index: dict[tuple[str, str], int] = {}

    def add_cable(self, a: str, b: str, bandwidth: float, latency: float) -> None:
        """Add a full-duplex cable: a link from `a` to `b` and one back. Existing links are kept."""
        for src, dst in ((a, b), (b, a)):
            self.add_link(src, dst, bandwidth, latency)

    def add_link(self, src: str, dst: str, bandwidth: float, latency: float) -> None:
        """Add a link in one direction, unless it already exists."""
        if (src, dst) not in self._index:
            self._index[src, dst] = len(self.links)
            self.links.append(Link(f"{src}->{dst}", bandwidth, latency, src, dst))

    def path_links(self, path: Iterable[str]) -> tuple[int, ...]:
        """Return the links of a path, in order."""
        return tuple(self._index[ends] for ends in pairwise(path))

    def build(
        self,
        hosts: tuple[str, ...],
        switches: tuple[str, ...],
        path: Callable[[int, int], NodePath],
        multicast: Multicast,
        relay_path: Callable[[int], NodePath],
        grid: tuple[int, ...] = (),
    ) -> Topology:
        """Return the finished network.

        Args:
            hosts: the names of the hosts.
            switches: the names of the switches.
            path: `(src, dst)`, two different hosts by index -> the names along the route.
            multicast: how one payload reaches several hosts.
            relay_path: host by index -> the names along the route to the relay.
            grid: as in `Topology`.
        """

        @functools.lru_cache(_CACHED_ROUTES)
        def route(src: int, dst: int) -> tuple[int, ...]:
            return () if src == dst else self.path_links(path(src, dst))

        def relay_route(host: int, is_upload: bool) -> tuple[int, ...]:  # noqa: FBT001 - the contract
            to_relay = relay_path(host)
            return self.path_links(to_relay if is_upload else reversed(to_relay))

        return Topology(hosts, tuple(self.links), route, multicast, relay_route, switches, grid)
