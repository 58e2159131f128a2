"""The interface of cost models, and the layout of the groups that run a collective in parallel."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar, cast

import numpy as np
from numpy.typing import NDArray

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.flows import FlowArrays
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.max_min import Floats, Ints

_Number = TypeVar("_Number", bound=np.generic)


class GroupLayout:
    """The first worker's group, and its shifted copies, which cover all `num` workers.

    Attributes:
        members: the workers, with a column for each group and a row for each position in a group.
        group_of: the group of each worker.

    Example:
        >>> GroupLayout(range(0, 4, 2), 8).members.T.tolist()
        [[0, 2], [1, 3], [4, 6], [5, 7]]
    """

    def __init__(self, first: Sequence[int], num: int) -> None:
        ascending = sorted(first)
        stride = ascending[1]
        span = stride * len(first)
        if num % span or ascending != list(range(0, span, stride)):
            raise EngineNotApplicable("strategy (its groups differ in shape)")
        shifts = np.add.outer(np.arange(0, num, span), np.arange(stride)).ravel()
        self.size = len(first)
        self.members: Ints = np.add.outer(np.array(first), shifts)
        self._by_group = self.members.T.copy()
        self._order = np.argsort(self.members, axis=None)
        self.group_of = self._order % len(shifts)

    def by_worker(self, grouped: NDArray[_Number]) -> NDArray[_Number]:
        """Return the entry of each worker, given an array whose first two axes match `members`."""
        return grouped.reshape(-1, *grouped.shape[2:])[self._order]

    def broadcast(self, per_group: Floats) -> Floats:
        """Expand an array with one entry per group to one entry per worker."""
        return per_group.take(self.group_of, mode="clip")  # that mode checks no bounds, and is faster

    def latest_in_group(self, times: Floats) -> Floats:
        """Return the latest time in each worker's group."""
        return self.broadcast(self.group_max(times))

    def group_argmax(self, per_worker: Floats) -> Ints:
        """Return the worker with the largest entry in each group."""
        return np.take_along_axis(self.members, per_worker[self.members].argmax(axis=0)[None], 0).ravel()

    def group_max(self, per_worker: Floats) -> Floats:
        """Return the largest entry of each group."""
        # numpy reduces a short last axis slowly, so the longer one comes last.
        if self.size > self.members.shape[1]:
            return cast(Floats, per_worker.take(self._by_group, mode="clip").max(axis=1))
        return cast(Floats, per_worker.take(self.members, mode="clip").max(axis=0))


class CollectiveTiming(NamedTuple):
    """Each worker's end time in a collective, and the time spent sending or receiving [s].

    `transfer` is quick, but may be rough. `transfer_after` gives the exact part after each worker's time.
    In gossip, `arrivals` has the time of each message.
    """

    ends: Floats
    transfer: Floats
    transfer_after: Callable[[Floats], Floats] | None = None
    arrivals: Floats = np.zeros(0)

    def idle_transfer(self, idle_since: Floats, *, is_precise: bool) -> Floats:
        """Return the transfer time of workers that do nothing else from `idle_since` on [s]."""
        if is_precise and self.transfer_after is not None:
            return self.transfer_after(idle_since)
        return np.clip(self.ends - idle_since, 0.0, self.transfer)


class LinkDemand(NamedTuple):
    """The `busy` time that each group needs of each link [s], as a sparse matrix; a connection's mean total [bit]."""

    group: Ints
    link: Ints
    busy: Floats
    nbits: float


class CollectiveCostModel(ABC):
    """The cost of one collective of all groups, without other traffic. Arrays have one entry per worker.

    Attributes:
        groups: the groups.
        sent: each worker's total frame size and tensor size [byte].
        seconds: the time of each group if all members enter together.
        demand: the link time for which the collective competes with other collectives.
        load: the collective's load on the links.
        flow_sets: the flows that make that load.
        is_dense: whether each member sends to all others.
        has_shared_rounds: whether members change peers, so that an early member may slow a late member's links.
        is_fragile: whether the times are far off if members enter while others are in the previous collective.
        peers: the receiver on each worker's slowest route.
        peer_seconds: the transfer time of that route's traffic.
    """

    groups: GroupLayout
    sent: Ints
    seconds: Floats
    demand: LinkDemand
    load: LinkLoad
    flow_sets: Sequence[FlowArrays]
    is_dense = False
    has_shared_rounds = False
    is_fragile = False
    peers: Ints
    peer_seconds: Floats

    @abstractmethod
    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the model gives the same times as simulated messages, given the entry times [s]."""

    @abstractmethod
    def timing(self, starts: Floats) -> CollectiveTiming:
        """Return the collective's timing, given when each worker enters [s]."""

    @abstractmethod
    def rough_ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]; callers use only differences."""

    @abstractmethod
    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent`, counting only messages begun before the sender's time in `stops` [s]."""
