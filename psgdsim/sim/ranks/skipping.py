"""Skip the steps of a run without values whose outcome is known, with the times and counts that they would have had.

A rank skips *local steps* by drawing their times at once. All members skip *whole rounds* once one round has taken all
of them equally long: it has then left them as it found them, only later, and so will the next. That needs compute
times without chance. The local steps of sharded islands have messages, so they are skipped like rounds of one step.
Nothing is skipped beyond the next fault, checkpoint or limit, or the next evaluation of a retimed run.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from psgdsim.base.units import ROUNDING
from psgdsim.core.columns import Step, row_of
from psgdsim.core.trace import Counts
from psgdsim.scenario.disturbances.faults import Disconnect
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.disturbances.faults import Faults
from psgdsim.sim.network.link_stats import LinkStats
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.ranks.barrier import Barrier
from psgdsim.sim.ranks.collectives import Collectives
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.ranks.saving import Saving
from psgdsim.sim.ranks.views import Views

MIN_ROUNDS: Final = 3
"""Fewer rounds are not worth skipping, which evens out their traffic in `link_series.csv`."""

ALIKE: Final = 1e-7
"""Rounds are equally long within this fraction; in a ring, parts that differ by one value may delay ranks in turn."""


class _Run(Protocol):
    """The parts of a simulation that limit a skip, or must know of it."""

    experiment: Experiment
    faults: Faults
    link_stats: LinkStats
    collectives: Collectives
    ends: Barrier
    views: Views | None
    saving: Saving | None
    is_retimed: bool


class _Round(NamedTuple):
    """One rank's round: its end [s], its length [s], what it added to the counts, and its rows that are kept."""

    end: float
    seconds: float
    counts: Counts
    rows: Sequence[dict[str, Any]]


@dataclass
class _Steady:
    """A round that repeats: its length [s], the time from its first end to its last [s], and the links' traffic."""

    seconds: float
    spread: float
    traffic: Floats
    rounds: dict[int, _Round]


def can_skip(experiment: Experiment) -> bool:
    """Whether an experiment's steps may be skipped if it has no values."""
    has_cuts = any(fault.effect(Disconnect) for fault in experiment.faults)
    is_repetitive = experiment.strategy.steps.repeats_from is not None and experiment.strategy.is_lock_step
    return is_repetitive and experiment.trace != "full" and not (has_cuts or experiment.changes)


class Skipping:
    """The skips of one run; with `period`, those of shorter rounds within each of the strategy's."""

    def __init__(self, run: _Run, period: int | None = None) -> None:
        self._run, experiment = run, run.experiment
        self._schedule, self._period = experiment.task.schedule, period or experiment.strategy.steps.period
        self._within = Skipping(run, 1) if self._period > 1 and experiment.strategy.models.shard else None
        self._first = experiment.strategy.steps.repeats_from or 1
        self._skips_rounds = experiment.compute.is_steady and run.collectives.slow_start is None
        self._rows = experiment.task.rows(experiment.world_size)
        self._forget(None)

    def _forget(self, circumstances: object) -> None:
        self._circumstances = circumstances
        self._starts: dict[int, tuple[int, float, Counts]] = {}  # of each rank's round: step before, time [s], counts
        self._rounds: dict[int, _Round] = {}
        self._traffic: Floats | None = None
        self._steady: _Steady | None = None
        self._step = self._num_ended = self._num_skipped = 0  # of the latest round that a rank has ended

    @property
    def _members(self) -> Collection[int]:
        views = self._run.views
        return range(self._run.experiment.world_size) if views is None else views.quorum.state.members

    async def after_step(self, node: Any, *, has_paused: bool, stop: float = math.inf) -> None:
        """Skip what follows the step that a rank has ended, up to before `stop`; `has_paused` if it was saved."""
        views = self._run.views
        circumstances = self._run.faults.num_events, None if views is None else views.quorum.state.view, stop
        if circumstances != self._circumstances:
            self._forget(circumstances)
        if has_paused:
            self._starts.pop(node.rank, None)
        if node.step < self._first:
            return
        place = (node.step - self._first + 1) % self._period
        if place and self._within is not None:
            await self._within.after_step(node, has_paused=has_paused, stop=node.step - place + self._period)
        elif place:
            await self._skip_local_steps(node, node.step - place + self._period)
        elif self._skips_rounds:
            await self._skip_rounds(node, stop)

    def _limits(self, step: int) -> tuple[float, float]:
        """Return the next step that must be simulated, and the time before which a skip must end [s]."""
        run, schedule = self._run, self._schedule
        steps, times = [schedule.last_step], [schedule.max_time or math.inf, run.faults.next_time()]
        if run.is_retimed and (every := schedule.evaluate_every):
            steps.append(step - step % every + every)
        if run.saving is not None:
            steps.append(run.saving.next_step(step))
            times.append(run.saving.due_at)
        return min(steps), min(times) * (1 - 3 * ROUNDING)

    def _pass_until(self, step: int) -> None:
        self._run.ends.pass_until(step)
        if self._run.saving is not None:
            self._run.saving.pass_until(step)

    # --- local steps ------------------------------------------------------------------------------------------

    async def _skip_local_steps(self, node: Any, round_end: int) -> None:
        run, log, first = self._run, node.log, node.step + 1
        next_step, deadline = self._limits(node.step)
        if run.views is None and run.faults.next_step(self._members) <= round_end + 1:
            return  # another rank's crash, at a time that is not known yet, may stop this one
        stop = min(round_end, next_step, run.faults.next_step((node.rank,)) - 1)
        if not (ends := node.draw_steps(stop - first, deadline)):
            return
        row, last, start, samples = log.rows[-1], first + len(ends) - 1, node.now, self._rows[node.rank]
        steps = zip(range(first, last + 1), [start, *ends], ends, strict=False)
        rows = [
            row | row_of(Step(node.rank, step, end, log.sent_nbytes, (end - begin, 0.0, 0.0, 0.0), samples))
            for step, begin, end in (steps if log.keeps_rows else list(steps)[-1:])
        ]
        self._pass_until(last)
        counts = Counts(0, 0, 0, len(ends) * samples, (ends[-1] - start, 0.0, 0.0, 0.0))
        await node.skip(len(ends), ends[-1], counts, rows)

    # --- whole rounds -----------------------------------------------------------------------------------------

    async def _skip_rounds(self, node: Any, stop: float) -> None:
        if node.step > self._step:  # the first rank to end a round decides for all
            self._step, self._num_ended, self._num_skipped = node.step, 0, self._plan(node, stop)
        if node.step < self._step:  # an island that has fallen behind
            return
        if self._steady is None:
            self._watch(node)
        elif num := self._num_skipped:
            seconds, own, log = self._steady.seconds, self._steady.rounds[node.rank], node.log
            last, nbytes = own.rows[-1], own.counts.sent_nbytes
            steps, time, sent = node.step - last["step"], node.now - last["time"], log.sent_nbytes - last["bytes"]
            rows = [
                row
                | {
                    "step": row["step"] + steps + i * self._period,
                    "time": row["time"] + time + i * seconds,
                    "bytes": row["bytes"] + sent + i * nbytes,
                }
                for i in range(1 if log.keeps_rows else num, num + 1)
                for row in own.rows
            ]
            await node.skip(num * self._period, rows[-1]["time"], own.counts.times(num), rows)

    def _plan(self, node: Rank, stop: float) -> int:
        """Return how many rounds all members skip after this one, and account for them."""
        run, steady = self._run, self._steady
        if steady is None or (run.is_retimed and steady.spread > ALIKE * steady.seconds):  # evaluations align ranks
            return 0
        next_step, deadline = self._limits(node.step)
        next_step = min(next_step, stop, run.faults.next_step(self._members) - 1)
        if run.views is not None:
            join_step, join_time = run.views.next_change()
            next_step, deadline = min(next_step, join_step), min(deadline, join_time)
        by_time = (deadline - node.now - steady.spread) / steady.seconds
        most = min((next_step - 1 - node.step) / self._period, by_time)
        if not MIN_ROUNDS <= most < math.inf:
            return 0
        num = int(most)
        last, end = node.step + num * self._period, node.now + num * steady.seconds
        self._pass_until(last)
        run.link_stats.spread(num * steady.traffic, node.now, end)
        if run.views is not None:
            run.views.commit_until(last, end)
        return num

    def _watch(self, node: Rank) -> None:
        """Record the round that a rank has ended; with the last rank's, find out whether it repeats."""
        counts = node.log.counts()
        step, start, before = self._starts.get(node.rank, (-math.inf, 0.0, counts))
        self._starts[node.rank] = node.step, node.now, counts
        self._rounds.pop(node.rank, None)
        if step == node.step - self._period:
            rows = node.log.rows[-self._period if node.log.keeps_rows else -1 :]
            self._rounds[node.rank] = _Round(node.now, node.now - start, counts.since(before), rows)
        self._num_ended += 1
        if self._num_ended == len(self._members):
            traffic, self._traffic = self._traffic, self._run.link_stats.totals(node.now)
            if traffic is not None and len(self._rounds) == self._num_ended:
                self._steady = _if_steady(self._rounds, self._traffic - traffic)


def _if_steady(rounds: dict[int, _Round], traffic: Floats) -> _Steady | None:
    """Return the round if it took all ranks equally long, and none of them sent before all had ended the last."""
    ends, lengths = [each.end for each in rounds.values()], [each.seconds for each in rounds.values()]
    spread, rounding = max(ends) - min(ends), 1e-13 * max(ends)
    is_apart = spread <= min(each.counts.seconds[0] for each in rounds.values()) + rounding
    is_steady = is_apart and max(lengths) - min(lengths) <= rounding + ALIKE * min(lengths)
    is_steady &= rounding < min(lengths)
    return _Steady(sum(lengths) / len(lengths), spread, traffic, rounds) if is_steady else None
