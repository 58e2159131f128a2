"""Skip predictable steps of a run without values, and record the times and counts of the skipped steps.

A rank skips *local steps* by drawing all step times at once. All members skip *whole rounds* once one round has taken
every member equally long: such a round only shifts the state in time, and so will the next. This requires
deterministic compute times. The local steps of sharded islands have messages, and so are skipped like rounds of one
step. No skip passes the next fault, checkpoint or limit, or the next evaluation of a retimed run.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Protocol

from psgdsim.base.units import ROUNDING
from psgdsim.core.columns import StepMeasurements, step_row
from psgdsim.core.task import Task
from psgdsim.core.trace import StepTotals
from psgdsim.sim import fast_paths
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.saving import SimCheckpointer
from psgdsim.strategies.base import StepRow

MIN_ROUNDS: Final = 3
"""Fewer rounds are not worth skipping, because a skip evens out the traffic in `link_series.csv`."""

ROUND_TOLERANCE: Final = 1e-7
"""Rounds are equally long within this fraction; in a ring, parts that differ by one value may delay ranks in turn."""


class _SkipContext(SimContext, Protocol):
    """The parts of a simulation that limit skips, or must be told of skips."""

    saving: SimCheckpointer


def omit_skipped_steps(task: Task, node: RankProcess) -> Task:
    """Return a task whose `steps` omit the steps that a rank has skipped."""
    return task.derived(schedule=replace(task.schedule, last_ended=lambda: node.step))


class _RoundStart(NamedTuple):
    """The beginning of a rank's round: the preceding step, the time [s], and the rank's counts so far."""

    step: int
    time: float
    counts: StepTotals


class _ObservedRound(NamedTuple):
    """One rank's round: the end time [s], the length [s], the increase of the counts, and the kept rows."""

    end: float
    seconds: float
    counts: StepTotals
    rows: Sequence[StepRow]


@dataclass
class _SteadyRound:
    """A repeating round: the length [s], the spread of the ranks' end times [s], and the links' traffic."""

    seconds: float
    spread: float
    traffic: Floats
    rounds: dict[int, _ObservedRound]


class StepSkipper:
    """The component that detects and skips the predictable steps of one run.

    Args:
        run: the simulation.
        is_retimed: whether the evaluations come from another run, and need the times of the evaluated steps.
        period: the number of steps per round, to skip shorter rounds inside the strategy's rounds.
    """

    def __init__(self, run: _SkipContext, *, is_retimed: bool, period: int | None = None) -> None:
        experiment = run.experiment
        self._run = run
        self._is_retimed = is_retimed
        self._schedule = experiment.task.schedule
        self._period = period or experiment.strategy.steps.period
        self._inner_skipper: StepSkipper | None = None
        if self._period > 1 and experiment.strategy.models.shard:
            self._inner_skipper = StepSkipper(run, is_retimed=is_retimed, period=1)
        self._repeats_from = experiment.strategy.steps.repeats_from or 1
        self._skips_rounds = experiment.compute.is_steady and run.cluster.network.slow_start is None
        self._batch_sizes = experiment.task.rows(experiment.world_size)
        self._reset(None)

    def _reset(self, conditions: object) -> None:
        """Discard the observed rounds, which predict nothing under the new conditions."""
        self._conditions = conditions
        self._starts: dict[int, _RoundStart] = {}
        self._rounds: dict[int, _ObservedRound] = {}
        self._traffic: Floats | None = None
        self._steady: _SteadyRound | None = None
        self._step = 0  # the end of the latest round that a rank has ended
        self._num_ended = 0  # the ranks that have ended it
        self._num_skipped = 0  # the rounds that each of them skips after it

    async def after_step(self, node: RankProcess, *, has_paused: bool, stop: float = math.inf) -> None:
        """Skip a rank's next steps, ending before step `stop`; `has_paused` marks a pause for a checkpoint."""
        conditions = (self._run.faults.num_events, self._run.members.view, stop)
        if conditions != self._conditions:
            self._reset(conditions)
        if has_paused:  # this round is longer than the others
            self._starts.pop(node.rank, None)
        if node.step < self._repeats_from or node.log.has_timeline:
            return
        offset = (node.step - self._repeats_from + 1) % self._period
        round_end = node.step - offset + self._period
        if offset == 0:
            if self._skips_rounds:
                await self._skip_rounds(node, stop)
        elif self._inner_skipper is not None:
            await self._inner_skipper.after_step(node, has_paused=has_paused, stop=round_end)
        else:
            await self._skip_local_steps(node, round_end)

    def _skip_limits(self, step: int) -> tuple[float, float]:
        """Return the next step that must be simulated, and the time before which a skip must end [s]."""
        run = self._run
        next_step = min(self._schedule.last_step, run.saving.next_step(step))
        if self._is_retimed:
            next_step = min(next_step, self._schedule.next_evaluation(step))
        deadline = min(self._schedule.max_time or math.inf, run.faults.next_time(), run.saving.policy.due_at)
        # A sum of durations that stands for a written time may miss it by rounding.
        return next_step, deadline * (1 - 3 * ROUNDING)

    def _pass_until(self, step: int) -> None:
        self._run.barrier.last_step.pass_until(step)
        self._run.saving.pass_until(step)

    async def _skip(self, node: RankProcess, num: int, counts: StepTotals, rows: Sequence[StepRow]) -> None:
        """Let `num` steps of a rank pass, until the time of the last row; see `RankLog.add_steps`."""
        self._run.ways_used.add(fast_paths.SKIPPING)
        node.log.step = node.step + num + 1
        await node.sleep_until(self._run.env.call_at(rows[-1]["time"], lambda: None))
        node.log.add_steps(num, counts, rows)
        node.step += num

    # --- local steps ------------------------------------------------------------------------------------------

    async def _skip_local_steps(self, node: RankProcess, round_end: int) -> None:
        run = self._run
        if not run.members.is_elastic and run.faults.next_step(run.members.workers) <= round_end + 1:
            return  # another rank's crash, at a time that is not known yet, may stop this one
        next_step, deadline = self._skip_limits(node.step)
        stop = min(round_end, next_step, run.faults.next_step((node.rank,)) - 1)
        ends = _draw_step_ends(node, stop - node.step - 1, deadline)
        if not ends:
            return
        samples = self._batch_sizes[node.rank]
        counts = StepTotals(0, 0, 0, len(ends) * samples, (ends[-1] - node.now, 0.0, 0.0, 0.0))
        rows = _local_rows(node, ends, samples)
        self._pass_until(node.step + len(ends))
        await self._skip(node, len(ends), counts, rows)

    # --- whole rounds -----------------------------------------------------------------------------------------

    async def _skip_rounds(self, node: RankProcess, stop: float) -> None:
        if node.step > self._step:  # the first rank to end a round decides for all
            self._step = node.step
            self._num_ended = 0
            self._num_skipped = self._plan_skip(node, stop)
        if node.step < self._step:  # an island that has fallen behind
            return
        if self._steady is None:
            self._observe_round(node)
        elif self._num_skipped:
            num = self._num_skipped
            observed = self._steady.rounds[node.rank]
            rows = self._repeated_rows(node, observed, self._steady.seconds, num)
            await self._skip(node, num * self._period, observed.counts.times(num), rows)

    def _repeated_rows(self, node: RankProcess, observed: _ObservedRound, seconds: float, num: int) -> list[StepRow]:
        """Return the rows of `num` repetitions of a rank's observed round, of `seconds` each."""
        # The watched round is not always the rank's latest.
        steps_since = node.step - observed.rows[-1]["step"]
        seconds_since = node.now - observed.rows[-1]["time"]
        nbytes_since = node.log.sent_nbytes - observed.rows[-1]["bytes"]
        first = 1 if node.log.keeps_rows else num
        return [
            row
            | {
                "step": row["step"] + steps_since + i * self._period,
                "time": row["time"] + seconds_since + i * seconds,
                "bytes": row["bytes"] + nbytes_since + i * observed.counts.sent_nbytes,
            }
            for i in range(first, num + 1)
            for row in observed.rows
        ]

    def _plan_skip(self, node: RankProcess, stop: float) -> int:
        """Return how many rounds all members skip after the current round, and account for the skipped rounds."""
        run = self._run
        steady = self._steady
        if steady is None:
            return 0
        if self._is_retimed and steady.spread > ROUND_TOLERANCE * steady.seconds:  # evaluations align the ranks
            return 0
        next_step, deadline = self._skip_limits(node.step)
        join_step, join_time = run.members.next_change()
        next_step = min(next_step, stop, run.faults.next_step(run.members.workers) - 1, join_step)
        by_steps = (next_step - 1 - node.step) / self._period
        by_time = (min(deadline, join_time) - node.now - steady.spread) / steady.seconds
        max_rounds = min(by_steps, by_time)
        if not MIN_ROUNDS <= max_rounds < math.inf:
            return 0
        num = int(max_rounds)
        last = node.step + num * self._period
        end = node.now + num * steady.seconds
        self._pass_until(last)
        run.cluster.link_stats.book_uniform(num * steady.traffic, node.now, end)
        run.members.commit_until(last, end)
        return num

    def _observe_round(self, node: RankProcess) -> None:
        """Record the round that a rank has ended; after the last rank, check whether the round repeats."""
        counts = node.log.counts()
        start = self._starts.get(node.rank)
        self._starts[node.rank] = _RoundStart(node.step, node.now, counts)
        self._rounds.pop(node.rank, None)
        if start is not None and start.step == node.step - self._period:
            num_rows = self._period if node.log.keeps_rows else 1
            rows = node.log.rows[-num_rows:]
            self._rounds[node.rank] = _ObservedRound(node.now, node.now - start.time, counts.since(start.counts), rows)
        self._num_ended += 1
        if self._num_ended != len(self._run.members.workers):
            return
        before = self._traffic
        self._traffic = self._run.cluster.link_stats.totals(node.now)
        if before is not None and len(self._rounds) == self._num_ended:
            self._steady = _detect_steady_round(self._rounds, self._traffic - before)


def _draw_step_ends(node: RankProcess, num: float, deadline: float) -> list[float]:
    """Draw the ends [s] of up to `num` steps before `deadline` [s], if the last step was one gradient."""
    if len(node.processor.previous_durations) != 1:
        return []
    ends: list[float] = []
    time = node.now
    while len(ends) < num:
        seconds = node.times.draw_gradient_time(time)
        time += seconds * node.processor.slowdown
        if not time < deadline:
            node.times.put_back(seconds)
            break
        ends.append(time)
    return ends


def _local_rows(node: RankProcess, ends: Sequence[float], samples: int) -> list[StepRow]:
    """Return the rows of a rank's next local steps, given the end times [s]."""
    log = node.log
    spans = list(enumerate(itertools.pairwise([node.now, *ends]), node.step + 1))
    if not log.keeps_rows:
        spans = spans[-1:]
    return [
        log.rows[-1]
        | step_row(StepMeasurements(node.rank, step, end, log.sent_nbytes, (end - begin, 0.0, 0.0, 0.0), samples))
        for step, (begin, end) in spans
    ]


def _detect_steady_round(rounds: dict[int, _ObservedRound], traffic: Floats) -> _SteadyRound | None:
    """Return the round if all ranks took equally long, and none sent before all ended the previous round."""
    ends = [observed.end for observed in rounds.values()]
    lengths = [observed.seconds for observed in rounds.values()]
    spread = max(ends) - min(ends)
    rounding = 1e-13 * max(ends)
    least_compute = min(observed.counts.seconds[0] for observed in rounds.values())
    are_apart = spread <= least_compute + rounding
    are_alike = max(lengths) - min(lengths) <= rounding + ROUND_TOLERANCE * min(lengths)
    if are_apart and are_alike and rounding < min(lengths):
        return _SteadyRound(sum(lengths) / len(lengths), spread, traffic, rounds)
    return None
