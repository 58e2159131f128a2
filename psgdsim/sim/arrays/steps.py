"""The end of a step on the group clock: checkpoints, faults, rows, the decision to continue, and skips."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable

import numpy as np

from psgdsim.base.types import PyTree
from psgdsim.core.node import snapshot
from psgdsim.core.trace import WRITING
from psgdsim.scenario.building.device_memory import state_nbytes
from psgdsim.sim.arrays.books import Row
from psgdsim.sim.arrays.cluster import Cluster
from psgdsim.sim.arrays.faults import just_after
from psgdsim.sim.arrays.members import Members
from psgdsim.sim.arrays.prices.base import Price
from psgdsim.sim.arrays.repeats import Repeats
from psgdsim.sim.arrays.restarts import Checkpoint, Restarts
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.ranks.standstill import PassingTime


class Steps:
    """The steps of the programs that begin after the last checkpoint; `report` is called after each.

    Attributes:
        step: the last step that has ended or was skipped.
        has_skipped: whether any step was skipped.
    """

    def __init__(self, cluster: Cluster, members: Members, restarts: Restarts, report: Callable[[], None]) -> None:
        experiment = cluster.experiment
        self.step = restarts.last.step
        self.has_skipped = False
        self._cluster = cluster
        self._members = members
        self._restarts = restarts
        self._report = report
        self._schedule = experiment.task.schedule
        self._declared = experiment.strategy.steps
        self._time = PassingTime(experiment)
        self._asked = 0  # the last step for which it is decided whether it ends the run
        self._last = math.inf
        is_steady = experiment.compute.is_steady and not cluster.delays.has_any
        self._may_skip = is_steady and self._declared.repeats_from is not None
        self._rounds = Repeats(cluster, members, restarts, self._declared.period)
        self._local_steps = Repeats(cluster, members, restarts, 1)
        cluster.timeline.step = self.step + 1

    def _reached(self, times: Floats) -> Floats:
        """Return the `times` that workers reach before a fault stops them [s]; all `times` if none does."""
        is_reached = times <= self._members.workers.stops
        return times[is_reached] if is_reached.any() and not is_reached.all() else times

    def is_last(self, step: int, times: Floats) -> bool:
        """Return whether the run ends with a step; the first worker to ask decides for all."""
        if self._asked < step < self._last:
            self._asked = step
            if self._schedule.is_end(step, float(self._reached(times).min()), None):
                self._last = step
        return step >= self._last

    async def end(self, step: int, times: Floats, state: PyTree, recorded: Row) -> bool:
        """End a step at `times` [s], and return whether the run continues.

        `WorkerClocks.step_starts` then holds the times at which the next step begins.
        """
        members = self._members
        is_saved = self._restarts.is_due(step, float(self._reached(times).min()))
        if is_saved:
            times = await members.workers.thawed(await self._write(times, state))
        is_last = self.is_last(step, times)
        self._meet_faults(step, times, is_last=is_last)
        performed = self._close(step, times, recorded)
        if is_saved:
            self._keep(step, times, state)
        members.check(times, is_last=is_last)
        if standstill := self._time.look(0, step, float(times[0])):
            raise standstill
        self._report()
        if self._may_skip and not is_last and not self._cluster.timeline.is_kept:
            self._skip(performed)
            await members.workers.reach(members.workers.began)
        return not is_last

    async def _write(self, times: Floats, state: PyTree) -> Floats:
        settings = self._cluster.experiment.scenario.checkpoint
        if settings is None or settings.write_rate is None:
            return times
        return await self._members.workers.pause(times, state_nbytes(state) / settings.write_rate, WRITING)

    def _keep(self, step: int, times: Floats, state: PyTree) -> None:
        checkpoint = None
        if self._members.have_ended(times):
            checkpoint = Checkpoint(step, snapshot(state), state_nbytes(state), self._cluster.books.mark())
        written = self._reached(times)
        self._restarts.keep(checkpoint, float(written.min()), float(written.max()))

    def _meet_faults(self, step: int, times: Floats, *, is_last: bool) -> None:
        cluster = self._cluster
        if not (cluster.experiment.faults or cluster.experiment.changes):
            return
        workers = self._members.workers
        reached = self._reached(times)
        # No fault comes after the final model, which `max_time` takes from the first worker without a barrier.
        before = float(reached.min() if is_last and step < self._schedule.last_step else reached.max())
        self._members.look(step, before)
        if not is_last:
            self._begin(step + 1, times)
            self._members.look(step + 1, before)
        cluster.slowdowns.forget(float(workers.began.min()))
        cluster.links.pass_by(float(workers.began.min()), before)

    def _begin(self, step: int, times: Floats) -> None:
        """Trigger the faults of a step in the order of time, because a loss keeps later workers from beginning it."""
        workers = self._members.workers
        losses = sorted({each.deadline for each in self._cluster.outages.strikes.due_in(step, workers.ranks, times)})
        for deadline in [*losses, math.inf]:
            has_begun = times <= np.minimum(workers.stops, deadline)
            self._cluster.begin_step(step, workers.ranks, np.where(has_begun, times, math.inf))
            if deadline < math.inf:
                self._members.look(step, just_after(deadline))

    def _close(self, step: int, times: Floats, recorded: Row) -> Counter[Price]:
        cluster = self._cluster
        workers = self._members.workers
        performed = workers.book(times)
        ended = times <= workers.stops
        cluster.books.close(step, workers.ranks[ended], times[ended], cluster.outages.incarnations, recorded)
        self.step = step
        cluster.timeline.step = step + 1
        return performed

    def _skip(self, performed: Counter[Price]) -> None:
        period = self._declared.period
        num_repeating = self.step + 1 - (self._declared.repeats_from or 1)
        if num_repeating <= 0:
            return
        self._rounds.performed += performed
        if place := num_repeating % period:
            self._local_steps.performed += performed
            num, skipped = self._local_steps.after_round(self.step, stop=self.step - place + period)
            self._rounds.performed += skipped
        else:
            num, _ = self._rounds.after_round(self.step)
        self.step += num
        self.has_skipped |= num > 0
