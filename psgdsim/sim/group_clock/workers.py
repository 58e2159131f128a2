"""The clocks of the workers that train together, which advance with each kernel and collective.

A fault interrupts nothing here. Earlier events cannot be affected, so the step runs to completion, and
`update_counters` then omits the work that a worker began after being stopped.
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
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.collective_records import record_on_links, record_on_timeline
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.group_clock.exactness import ExactnessChecker
from psgdsim.sim.group_clock.fabric import CollectiveFabric
from psgdsim.sim.group_clock.in_flight import InFlightCollective
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.ranks.coroutines import wait

_TRANSFER: Final = ACTIVITIES.index("transfer")

MAX_OPEN_COLLECTIVES: Final = 256
"""The most collectives kept for a later fault while collectives are in flight across step boundaries."""


@dataclass(eq=False)
class _OpenCollective:
    """A collective that a fault may still cut short: each worker's entry and end [s], and counted sizes."""

    collective: InFlightCollective
    starts: Floats
    ends: Floats
    counted: Ints


class _KernelSpan(NamedTuple):
    """A kernel of the current step; if a time was drawn, `samples` is the first worker's sample count."""

    activity: Activity
    begins: Floats
    ends: Floats
    samples: int | None


class WorkerClocks:
    """The simulated clocks of the active `ranks`, from the time `start` on [s].

    Arrays have one entry per rank, and are never changed in place.

    Attributes:
        step_starts: when each worker began the current step [s].
        cpu_free_at: when each worker ends its last kernel [s].
        stops: when a fault stops each worker [s]; infinite for workers that continue.
    """

    def __init__(self, cluster: GroupClockCluster, ranks: Ints, start: float) -> None:
        self.ranks = ranks
        self.costs = cluster.reset(ranks, start)
        self.fabric = CollectiveFabric(cluster.env, has_sharing=cluster.links.network.model.model != "ideal")
        self.step_starts: Floats = np.full(len(ranks), start)
        self.stops: Floats = np.full(len(ranks), math.inf)
        self._step_collectives: list[CollectiveCostModel] = []
        self._cluster = cluster
        self._exactness = ExactnessChecker(cluster.on_estimate)
        self._speeds = cluster.speeds[ranks]
        self.cpu_free_at = self.step_starts
        self._gradient_seconds = np.zeros(len(ranks))  # the time of the whole gradient, of which kernels take shares
        self._seconds = np.zeros((len(ACTIVITIES) - 1, len(ranks)))
        self._kernel_spans: list[_KernelSpan] = []
        self._gradients: list[tuple[int, Floats]] = []  # the first worker's samples, and the ends of the last kernel
        self._open_collectives: list[_OpenCollective] = []
        self._transfers: list[CollectiveTiming] = []  # not yet counted in `_seconds`

    async def wait_until(self, times: Floats) -> None:
        """Wait until the clock has reached the slowest worker."""
        env = self._cluster.env
        last = float(times.max())
        if last > env.now:
            await wait(env.call_at(last, lambda: None))

    async def wait_for_thaw(self, times: Floats) -> Floats:
        """Wait for the workers that are frozen at `times`, and return when each worker can act [s]."""
        slowdowns = self._cluster.slowdowns
        if not slowdowns.may_delay(times):
            return times
        later = slowdowns.delayed_ends(self.ranks, times, times)
        await self.wait_until(later)
        return later

    # --- computing --------------------------------------------------------------------------------------------

    async def compute(self, times: Floats, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree) -> Floats:
        """Run a kernel that the workers call at `times`, and return each worker's end time [s]."""
        is_free = self._cluster.kernel_times.is_free(kernel)
        if is_free or kernel.is_concurrent:
            times = await self.wait_for_thaw(times)
        if kernel.is_concurrent:
            return times
        # Only a job's kernel can find the CPU busy, and its turn among the others may differ between workers.
        is_queued = times is not self.cpu_free_at and bool((self.cpu_free_at > times).any())
        if is_queued:
            self._cluster.on_estimate(None)
            times = np.maximum(times, self.cpu_free_at)
        elif is_free:
            return times
        ends = times
        if not is_free:
            ends = self._run_kernel(kernel, arguments, result, times)
            # The slowest worker sets the kernel's turn; faster workers have continued computing meanwhile.
            self.cpu_free_at = self.cpu_free_at + (ends - times) if is_queued else ends
        await self.wait_until(ends)
        return ends

    def _kernel_seconds(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree, begins: Floats) -> Floats:
        cluster = self._cluster
        amount, share = cluster.kernel_times.measure(kernel, arguments, result)
        if kernel.rows is None:
            seconds: Floats = (
                cluster.kernel_times.draw_duration(kernel, amount, share, 0.0) * cluster.speeds[0] / self._speeds
            )
            return seconds
        if not kernel.continues:
            self._gradient_seconds = cluster.gradient_times.draw(self.ranks, begins, amount) / self._speeds
        return self._gradient_seconds if share is None else self._gradient_seconds * share

    def _run_kernel(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree, begins: Floats) -> Floats:
        cluster = self._cluster
        seconds = self._kernel_seconds(kernel, arguments, result, begins)
        ends = begins + seconds
        if cluster.slowdowns.may_delay(ends):
            ends = cluster.slowdowns.delayed_ends(self.ranks, begins, ends)
            seconds = ends - begins
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        self._count_transfers(begins)
        self._seconds[ACTIVITIES.index(activity)] += seconds
        samples = None if kernel.rows is None or kernel.continues else int(kernel.rows(*arguments))
        self._record_kernel(_KernelSpan(activity, begins, ends, samples))
        if samples is not None:
            self._gradients.append((samples, ends))
        elif kernel.continues and self._gradients:
            self._gradients[-1] = self._gradients[-1][0], ends
        cluster.timeline.add(activity, kernel.name, self.ranks, begins, ends)
        return ends

    def _record_kernel(self, span: _KernelSpan) -> None:
        """Record a kernel of this step; consecutive codec kernels, of which there may be thousands, merge."""
        last = self._kernel_spans[-1] if self._kernel_spans else None
        if last is not None and last.ends is span.begins and last.activity == span.activity == "encode":
            self._kernel_spans[-1] = last._replace(ends=span.ends)
        else:
            self._kernel_spans.append(span)

    def _count_transfers(self, until: Floats) -> None:
        """Count idle time before `until` as transfer, as far as completed collectives were in flight then."""
        if not self._transfers:
            return
        first = until.argmin()  # a look at the fastest worker spares most comparisons of whole arrays
        pending = []
        in_flight = []
        for timing in self._transfers:
            if timing.ends[first] > until[first] or (timing.ends > until).any():
                pending.append(timing)
            elif (timing.ends > self.cpu_free_at).any():
                in_flight.append(timing.idle_transfer(self.cpu_free_at, is_precise=self._cluster.is_precise))
        self._transfers = pending
        if in_flight:
            self._seconds[_TRANSFER] += np.clip(until - self.cpu_free_at, 0.0, sum(in_flight))

    async def pause(self, times: Floats, seconds: float | Floats, name: str) -> Floats:
        """Let time pass, under a name on the timeline, and return the new times [s]."""
        ends = times + seconds
        self._cluster.timeline.add("pause", name, self.ranks, times, ends)
        await self.wait_until(ends)
        return ends

    # --- communicating ----------------------------------------------------------------------------------------

    async def run_collective(
        self, starts: Floats, find_cost: Callable[[CostCache], CollectiveCostModel], tag: str
    ) -> Floats:
        """Run a collective that the workers enter at `starts`, and return each worker's end time [s]."""
        collective = InFlightCollective(self._cluster, self.ranks, self.costs, find_cost, starts)
        entry = _OpenCollective(collective, starts, collective.solo_timing.ends, collective.cost.sent)
        self._open_collectives.append(entry)

        timing = await self.carry(collective, starts)
        entry.ends = timing.ends
        self._transfers.append(timing)
        record_on_timeline(collective, tag, timing.ends)
        return timing.ends

    async def carry(self, collective: InFlightCollective, starts: Floats) -> CollectiveTiming:
        """Wait for a collective, and count its bytes; the caller records its times."""
        cost, solo_ends = collective.cost, collective.solo_timing.ends
        self._exactness.check(cost, starts, solo_ends)
        self._step_collectives.append(cost)
        await self.wait_until(collective.starts)  # a collective competes for no link while it waits for a thaw
        timing = collective.contended_timing(await self.fabric.carry(cost, collective.starts, solo_ends))
        if collective.is_estimate:
            self._cluster.on_estimate(None)
            await self.wait_until(timing.ends)
        return timing

    async def finish_transfer(self, timing: CollectiveTiming) -> Floats:
        """Wait for messages that belong to no collective, and return each worker's end time [s]."""
        self._transfers.append(timing)
        await self.wait_until(timing.ends)
        return timing.ends

    # --- booking ----------------------------------------------------------------------------------------------

    def update_counters(self, times: Floats) -> Counter[CollectiveCostModel]:
        """Count the work since the last call, up to each worker's stop time; return the counted collectives."""
        counters = self._cluster.counters
        index = counters.index(self.ranks)
        collectives = Counter(self._step_collectives)
        for cost, num in collectives.items():
            counters.sent[index] += num * cost.sent
        for num, ends in self._gradients:
            samples = np.rint(num * self._cluster.gradient_times.batch_shares[index]).astype(np.int64)
            counters.samples[index] += samples * (ends <= self.stops)
        self._count_transfers(times)
        if self.stops.min() < math.inf:
            self._discard_after_stops()
        counters.seconds[:, index] += self._seconds
        self._seconds = np.zeros_like(self._seconds)
        self._kernel_spans = []
        self._gradients = []
        self._step_collectives = []
        self.step_starts = times
        self.cpu_free_at = np.maximum(self.cpu_free_at, times)
        if not self.fabric.is_busy:
            self._update_link_stats()
        elif len(self._open_collectives) > MAX_OPEN_COLLECTIVES:
            self._update_link_stats(len(self._open_collectives) - MAX_OPEN_COLLECTIVES)
        return collectives

    def _discard_after_stops(self) -> None:
        cluster = self._cluster
        for span in self._kernel_spans:
            self._seconds[ACTIVITIES.index(span.activity)] -= span.ends - np.clip(self.stops, span.begins, span.ends)
            if span.samples is not None:
                cluster.gradient_times.put_back(self.ranks[span.begins > self.stops])
        for entry in self._open_collectives:
            if (end := entry.ends.max()) > self.stops.min():
                # A worker that has stopped never enters, and so holds up those that continue.
                starts = np.where(entry.starts > self.stops, 2 * end, entry.starts)
                before = entry.collective.sent_before(starts, np.minimum(self.stops, end))
                cluster.counters.sent[self.ranks] += before - entry.counted
                entry.counted = before
        idle = self.stops - self.step_starts - self._seconds[:_TRANSFER].sum(axis=0)
        self._seconds[_TRANSFER] = np.clip(idle, 0.0, self._seconds[_TRANSFER])
        cluster.timeline.truncate(self.ranks, self.stops)

    def _update_link_stats(self, num: int | None = None) -> None:
        """Add the first `num` open collectives, by default all, to the statistics of the links."""
        stop = float(self.stops.max())
        for entry in self._open_collectives[:num]:
            share = 1.0
            if entry.counted is not entry.collective.cost.sent:
                share = min(
                    entry.counted.sum() / entry.collective.cost.sent.sum(),
                    np.interp(stop, [entry.starts.min(), entry.ends.max()], [0, 1]),
                )
            record_on_links(entry.collective, entry.ends, stop, share)
        del self._open_collectives[:num]

    def close(self) -> None:
        """Abandon the collectives in flight, and release the cached cost models."""
        if self.fabric.is_busy:
            self.stops = np.minimum(self.stops, self.step_starts)
            self._discard_after_stops()
        self._update_link_stats()
        self.costs.forget()  # reference cycles would keep the cost models of all restarts alive
        self.fabric.forget()

    def begin_step_at(self, times: Floats) -> None:
        """Move all workers ahead to `times` [s], at the end of a step."""
        self.step_starts = self.cpu_free_at = times

    def advance(self, seconds: float) -> None:
        """Move all workers and their connections ahead, at the end of a step."""
        self.begin_step_at(self.step_starts + seconds)
        self.costs.shift_last_use(seconds)
