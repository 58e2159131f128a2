"""The interface of cost models, and the layout of the groups that run a collective in parallel."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import NamedTuple, TypeVar, cast

import numpy as np
from numpy.typing import NDArray

from psgdsim.base.per_rank import Parted
from psgdsim.sim.arrays.conditions import Conditions
from psgdsim.sim.arrays.load import Load
from psgdsim.sim.network.max_min import Floats, Ints

_Number = TypeVar("_Number", bound=np.generic)


class Groups:
    """The first worker's group, and its shifted copies, which cover all `num` workers.

    Attributes:
        places: the workers, with a column for each group and a row for each position in it.
        of_worker: the group of each worker.

    Example:
        >>> GroupLayout(range(0, 4, 2), 8).members.T.tolist()
        [[0, 2], [1, 3], [4, 6], [5, 7]]
    """

    def __init__(self, first: Sequence[int], num: int) -> None:
        ascending = sorted(first)
        stride = ascending[1]
        span = stride * len(first)
        if num % span or ascending != list(range(0, span, stride)):
            raise Parted("strategy (its groups differ in shape)")
        shifts = np.add.outer(np.arange(0, num, span), np.arange(stride)).ravel()
        self.size = len(first)
        self.places: Ints = np.add.outer(np.array(first), shifts)
        self._by_group = self.places.T.copy()
        self._order = np.argsort(self.places, axis=None)
        self.of_worker = self._order % len(shifts)

    def flat(self, grouped: NDArray[_Number]) -> NDArray[_Number]:
        """Return the entry of each worker, given an array whose first two axes are those of `places`."""
        return grouped.reshape(-1, *grouped.shape[2:])[self._order]

    def spread(self, of_groups: Floats) -> Floats:
        """Return for each worker the entry of its group."""
        return of_groups.take(self.of_worker, mode="clip")  # that mode checks no bounds, and is faster

    def latest(self, times: Floats) -> Floats:
        """Return for each worker the latest time in its group."""
        return self.spread(self.largest(times))

    def largest(self, of_workers: Floats) -> Floats:
        """Return the largest entry of each group."""
        # numpy reduces a short last axis slowly, so the longer one comes last.
        if self.size > self.places.shape[1]:
            return cast(Floats, of_workers.take(self._by_group, mode="clip").max(axis=1))
        return cast(Floats, of_workers.take(self.places, mode="clip").max(axis=0))


class Passage(NamedTuple):
    """When each worker ends a collective, and how long it has sent or received in it [s]."""

    ends: Floats
    transfer: Floats


class Demand(NamedTuple):
    """The `busy` time that each group needs of each link [s], as a sparse matrix; a connection's mean total [bit]."""

    group: Ints
    link: Ints
    busy: Floats
    nbits: float


class Price(ABC):
    """The cost of one collective of all groups, without other traffic. Arrays have one entry per worker.

    Attributes:
        groups: the groups.
        sent: each worker's total of frames and of the tensors in them [byte].
        seconds: the time of each group if its members enter together.
        demand: the link time for which the collective competes with other collectives.
        load: the collective's load on the links.
        is_dense: whether each member sends to all others.
        has_shared_rounds: whether members change their peers, so that an early one may slow a late one's links.
        is_fragile: whether the times are far off if members enter while others are in the previous collective.
        peers: the peer to which each worker sends over its slowest route.
        peer_seconds: the time in which that route carries its traffic.
    """

    groups: Groups
    sent: Ints
    seconds: Floats
    demand: Demand
    load: Load
    is_dense = False
    has_shared_rounds = False
    is_fragile = False
    peers: Ints
    peer_seconds: Floats

    @abstractmethod
    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the model's times equal those of simulated messages, given the entry times [s]."""

    @abstractmethod
    def passage(self, starts: Floats) -> Passage:
        """Return the collective's timing, given when each worker enters [s]."""

    @abstractmethod
    def course(self, starts: Floats, conditions: Conditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]; callers use only differences."""

    @abstractmethod
    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent` if each worker begins no further message from its time in `stops` on [s]."""
