"""The clocks of the workers that train together, which advance with each kernel and collective.

A fault interrupts nothing here. It cannot affect earlier events, so the step runs to its end, and `update_counters`
then omits the work that a worker began after it was stopped.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import numpy as np

from psgdsim.base.types import PyTree
from psgdsim.core.columns import ACTIVITIES, Activity
from psgdsim.core.node import Kernel
from psgdsim.sim.arrays.attempt import Attempt
from psgdsim.sim.arrays.cluster import Cluster
from psgdsim.sim.arrays.exactness import Exactness
from psgdsim.sim.arrays.fabric import Fabric
from psgdsim.sim.arrays.prices.base import Passage, Price
from psgdsim.sim.arrays.prices.catalog import Catalog
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.ranks.coroutines import wait

_TRANSFER: Final = ACTIVITIES.index("transfer")

MAX_OPEN: Final = 256
"""The most collectives that are kept for a later fault while some are in flight across the ends of steps."""


@dataclass(eq=False)
class _Sent:
    """A collective that a fault may still cut short: entry times, span on the links [s], and counted sizes."""

    attempt: Attempt
    starts: Floats
    begin: float
    end: float
    booked: Ints


class _Work(NamedTuple):
    """A kernel of the current step; if it has drawn a time, `samples` are those of the first worker."""

    activity: Activity
    begins: Floats
    ends: Floats
    samples: int | None


class Workers:
    """The simulated clocks of the active `ranks`, from the time `start` on [s].

    Arrays have one entry per rank, and are never changed in place.

    Attributes:
        step_starts: when each worker began its current step [s].
        stops: when a fault stops each worker [s]; infinite for workers that continue.
    """

    def __init__(self, cluster: Cluster, ranks: Ints, start: float) -> None:
        self.ranks = ranks
        self.catalog = cluster.begin(ranks, start)
        self.fabric = Fabric(cluster.env, has_sharing=cluster.links.network.model.model != "ideal")
        self.began: Floats = np.full(len(ranks), start)
        self.stops: Floats = np.full(len(ranks), math.inf)
        self._performed: list[Price] = []
        self._cluster = cluster
        self._exactness = Exactness(cluster.on_estimate)
        self._speeds = cluster.speeds[ranks]
        self._free = self.began  # when each CPU is free
        self._gradient = np.zeros(len(ranks))  # the time of the whole gradient, of which kernels take shares
        self._seconds = np.zeros((len(ACTIVITIES) - 1, len(ranks)))
        self._worked: list[_Work] = []
        self._gradients: list[tuple[int, Floats]] = []  # the first worker's samples, and the ends of the last kernel
        self._sent: list[_Sent] = []
        self._transfers: list[Passage] = []  # not yet counted in `_seconds`

    async def reach(self, times: Floats) -> None:
        """Wait until the clock has reached the slowest worker."""
        env = self._cluster.env
        last = float(times.max())
        if last > env.now:
            await wait(env.at(last, lambda: None))

    async def thawed(self, times: Floats) -> Floats:
        """Wait for the workers that are frozen at `times`, and return when each worker can act [s]."""
        slowdowns = self._cluster.slowdowns
        if not slowdowns.are_due(times):
            return times
        later = slowdowns.stretch(self.ranks, times, times)
        await self.reach(later)
        return later

    # --- computing --------------------------------------------------------------------------------------------

    async def compute(self, times: Floats, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree) -> Floats:
        """Run a kernel that the workers call at `times`, and return each worker's end time [s]."""
        cluster = self._cluster
        is_free = cluster.kernel_times.is_free(kernel)
        if is_free or kernel.is_concurrent:
            times = await self.thawed(times)
        if kernel.is_concurrent:
            return times
        # Only a job's kernel can find the CPU busy, and its turn among the others may differ between workers.
        is_queued = times is not self._free and bool((self._free > times).any())
        if is_queued:
            cluster.on_estimate(None)
            times = np.maximum(times, self._free)
        elif is_free:
            return times
        ends = times
        if not is_free:
            ends = self._work(kernel, arguments, result, times)
            # The slowest worker sets the kernel's turn; faster workers have continued computing meanwhile.
            self._free = self._free + (ends - times) if is_queued else ends
        await self.reach(ends)
        return ends

    def _seconds_of(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree, begins: Floats) -> Floats:
        cluster = self._cluster
        amount, share = cluster.kernel_times.measure(kernel, arguments, result)
        if kernel.rows is None:
            seconds: Floats = (
                cluster.kernel_times.seconds(kernel, amount, share, 0.0) * cluster.speeds[0] / self._speeds
            )
            return seconds
        if not kernel.continues:
            self._gradient = cluster.draws.take(self.ranks, begins, amount) / self._speeds
        return self._gradient if share is None else self._gradient * share

    def _work(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree, begins: Floats) -> Floats:
        cluster = self._cluster
        seconds = self._seconds_of(kernel, arguments, result, begins)
        ends = begins + seconds
        if cluster.slowdowns.are_due(ends):
            ends = cluster.slowdowns.stretch(self.ranks, begins, ends)
            seconds = ends - begins
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        self._count_transfers(begins)
        self._seconds[ACTIVITIES.index(activity)] += seconds
        samples = None if kernel.rows is None or kernel.continues else int(kernel.rows(*arguments))
        self._note(_Work(activity, begins, ends, samples))
        if samples is not None:
            self._gradients.append((samples, ends))
        elif kernel.continues and self._gradients:
            self._gradients[-1] = self._gradients[-1][0], ends
        cluster.timeline.add(activity, kernel.name, self.ranks, begins, ends)
        return ends

    def _note(self, work: _Work) -> None:
        """Record a kernel of this step; consecutive codec kernels, of which there may be thousands, merge."""
        last = self._worked[-1] if self._worked else None
        if last is not None and last.ends is work.begins and last.activity == work.activity == "encode":
            self._worked[-1] = last._replace(ends=work.ends)
        else:
            self._worked.append(work)

    def _count_transfers(self, until: Floats) -> None:
        """Count idle time before `until` as transfer, as far as completed collectives were in flight then."""
        if not self._transfers:
            return
        first = until.argmin()  # a look at the fastest worker spares most comparisons of whole arrays
        pending = []
        in_flight = []
        for each in self._transfers:
            if each.ends[first] > until[first] or (each.ends > until).any():
                pending.append(each)
            elif (each.ends > self._free).any():
                in_flight.append(np.clip(each.ends - self._free, 0.0, each.transfer))
        self._transfers = pending
        if in_flight:
            self._seconds[_TRANSFER] += np.clip(until - self._free, 0.0, sum(in_flight))

    async def pause(self, times: Floats, seconds: float | Floats, name: str) -> Floats:
        """Let time pass, under a name on the timeline, and return the new times [s]."""
        ends = times + seconds
        self._cluster.timeline.add("pause", name, self.ranks, times, ends)
        await self.reach(ends)
        return ends

    # --- communicating ----------------------------------------------------------------------------------------

    async def perform(self, starts: Floats, pricing: Callable[[Catalog], Price], tag: str) -> Floats:
        """Run a collective that the workers enter at `starts`, and return each worker's end time [s]."""
        cluster = self._cluster
        attempt = Attempt(cluster, self.ranks, self.catalog, pricing, starts)
        price = attempt.price
        self._exactness.check(price, starts, attempt.alone.ends)
        sent = _Sent(attempt, starts, cluster.env.now, float(attempt.alone.ends.max()), price.sent)
        self._sent.append(sent)
        self._performed.append(price)
        passage = attempt.among_others(await self.fabric.carry(price, starts, attempt.alone.ends))
        if attempt.is_estimate:
            cluster.on_estimate(None)
            await self.reach(passage.ends)
        sent.end = cluster.env.now
        self._transfers.append(passage)
        cluster.timeline.add_collective(tag, self.ranks, price, starts, passage.ends)
        return passage.ends

    # --- booking ----------------------------------------------------------------------------------------------

    def book(self, times: Floats) -> Counter[Price]:
        """Count the work since the last call, up to each worker's stop time; return the collectives in it."""
        books = self._cluster.books
        index = books.index(self.ranks)
        performed = Counter(self._performed)
        for price, num in performed.items():
            books.sent[index] += num * price.sent
        for num, ends in self._gradients:
            samples = np.rint(num * self._cluster.draws.shares[index]).astype(np.int64)
            books.samples[index] += samples * (ends <= self.stops)
        self._count_transfers(times)
        if self.stops.min() < math.inf:
            self._take_back()
        books.seconds[:, index] += self._seconds
        self._seconds = np.zeros_like(self._seconds)
        self._worked = []
        self._gradients = []
        self._performed = []
        self.began = times
        self._free = np.maximum(self._free, times)
        if not self.fabric.is_busy:
            self._book_links()
        elif len(self._sent) > MAX_OPEN:
            self._book_links(len(self._sent) - MAX_OPEN)
        return performed

    def _take_back(self) -> None:
        cluster = self._cluster
        for work in self._worked:
            self._seconds[ACTIVITIES.index(work.activity)] -= work.ends - np.clip(self.stops, work.begins, work.ends)
            if work.samples is not None:
                cluster.draws.put_back(self.ranks[work.begins > self.stops])
        for sent in self._sent:
            if sent.end > self.stops.min():
                # A worker that has stopped never enters, and so holds up those that continue.
                starts = np.where(sent.starts > self.stops, 2 * sent.end, sent.starts)
                before = sent.attempt.sent_before(starts, np.minimum(self.stops, sent.end))
                cluster.books.sent[self.ranks] += before - sent.booked
                sent.booked = before
        idle = self.stops - self.began - self._seconds[:_TRANSFER].sum(axis=0)
        self._seconds[_TRANSFER] = np.clip(idle, 0.0, self._seconds[_TRANSFER])
        cluster.timeline.cut(self.ranks, self.stops)

    def _book_links(self, num: int | None = None) -> None:
        """Add the first `num` open collectives, by default all, to the statistics of the links."""
        stop = float(self.stops.max())
        for sent in self._sent[:num]:
            share = 1.0
            if sent.booked is not sent.attempt.price.sent:
                share = min(
                    sent.booked.sum() / sent.attempt.price.sent.sum(),
                    np.interp(stop, [sent.starts.min(), sent.end], [0, 1]),
                )
            self._cluster.usage.add(sent.attempt.price.load, min(sent.begin, stop), min(sent.end, stop), share)
        del self._sent[:num]

    def disband(self) -> None:
        """Abandon the collectives in flight, and release the cached cost models."""
        if self.fabric.is_busy:
            self.stops = np.minimum(self.stops, self.began)
            self._take_back()
        self._book_links()
        self.catalog.forget()  # reference cycles would keep the cost models of all restarts alive
        self.fabric.forget()

    def skip(self, seconds: float) -> None:
        """Move all workers ahead, at the end of a step."""
        self.began = self._free = self.began + seconds
        self.catalog.shift(seconds)
