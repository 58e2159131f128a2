"""Run an experiment on the group clock: one program from each checkpoint on, until one gets to the end."""

from __future__ import annotations

import math
from dataclasses import replace
from time import monotonic
from typing import Any, Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import Interrupted, RankFailed
from psgdsim.base.io.row_file import Row
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.base.system.signals import route_interrupts
from psgdsim.base.units import time_left_text
from psgdsim.core.trace import Outcome, ProgressCallback, RunJournal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.gc_tuning import reduced_gc
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.group_clock.exactness import OnEstimate
from psgdsim.sim.group_clock.members import ElasticGroupMembership, GroupMembership, TrainingStopped
from psgdsim.sim.group_clock.node import GroupClockNode
from psgdsim.sim.group_clock.restarts import GroupRestartManager
from psgdsim.sim.group_clock.steps import GroupStepHandler
from psgdsim.sim.group_clock.symmetry import check_symmetry
from psgdsim.sim.node.outcome import OUT_OF_TIME_WARNING
from psgdsim.sim.ranks.coroutines import CoroutineRunner
from psgdsim.sim.ranks.failure import FailureState
from psgdsim.sim.recovery.resuming import empty_checkpoint
from psgdsim.sim.values.shapes import ShapeBackend

FEW_IN_ALL_TO_ALL: Final = 64
"""Estimates of all-to-alls are the least accurate, so messages are simulated up to this many workers."""

NOTICE_DELAY: Final = 15.0
LONG_RUN_MINUTES: Final = 3
"""After `NOTICE_DELAY` seconds, a run that will take at least this long says so."""

ESTIMATE_WARNING: Final = Diagnostic(
    "estimated-time",
    "the times of collectives that meet other traffic, slow starts, changes or faults are estimates: mostly within "
    "2 %, but 6 % of test runs were off by more than 5 %; execution: exact simulates their messages, but is slower",
)


class GroupClockRun:
    """One run on the group clock, which also supplies the intermediate results for the journal.

    See `run_sim` and `StepTimer` for the arguments.
    """

    def __init__(
        self,
        experiment: Experiment,
        progress: ProgressCallback | None = None,
        journal: RunJournal | None = None,
        *,
        on_estimate: OnEstimate | None = None,
        shapes: ShapeBackend | None = None,
        is_rough: bool = False,
    ) -> None:
        self._is_rough = is_rough
        self._experiment = experiment
        self._progress = progress
        self._journal = journal
        self._cluster = GroupClockCluster(experiment, on_estimate or self._on_estimate, shapes)
        self.call_counts = self._cluster.call_counts
        self._has_estimates = False
        self._wall_start = monotonic()
        self._failure = FailureState(self._cluster.env)
        is_elastic = experiment.strategy.recovery.elasticity is not None
        self._members = ElasticGroupMembership(self._cluster) if is_elastic else GroupMembership(self._cluster)
        self._restarts = GroupRestartManager(self._cluster, self._members)
        self._fast_paths = {fast_paths.NO_VALUES, fast_paths.GROUP_CLOCK}
        self._stopped_at: float | None = None  # when the run has ended, if no worker was training then [s]

    def run(self, *, keeps_series: bool = True, is_checked: bool = True) -> Outcome:
        """Return the outcome, or raise `EngineNotApplicable` if the workers need separate programs or messages.

        Without `is_checked`, a user's program is trusted to be symmetric.
        """
        experiment = self._experiment
        if is_checked:
            check_symmetry(self._cluster, self._members.workers.costs)
        with route_interrupts(self._failure.interrupt):
            self._members.begin(set(range(experiment.world_size)), 0, 0.0)
            self._train()
            while isinstance(self._failure.error, TrainingStopped) and self._restart(self._failure.error):
                self._train()
        with reduced_gc(experiment.num_ranks):
            outcome = self._build_outcome(keeps_series=keeps_series)
        is_resumable = experiment.task.schedule.is_saved and isinstance(outcome.error, Interrupted | None)
        if self._journal is not None and is_resumable and (step := self._cluster.counters.last_step):
            self._journal.save(empty_checkpoint(step))
        return outcome

    def _train(self) -> None:
        """Run the program from the last checkpoint to completion or failure."""
        env = self._cluster.env
        last = self._restarts.last
        steps = GroupStepHandler(self._cluster, self._members, self._restarts, self._report_progress)
        node = GroupClockNode(self._cluster, self._members, steps, last.state, self._fail)
        task = self._experiment.task
        task = task.derived(first_step=last.step + 1, schedule=replace(task.schedule, last_ended=lambda: steps.step))
        coroutine = self._experiment.strategy.program(0, node.world_size)(node, task)
        program = CoroutineRunner(env, coroutine, lambda ended: self._fail(ended.error))
        try:
            while not program.is_done and self._failure.error is None:
                env.step()
        finally:
            program.cancel()
            for job in list(node.jobs):
                job.cancel()
        if self._failure.error is None:
            self._members.workers.update_counters(node.times)
        if steps.has_skipped:
            self._fast_paths.add(fast_paths.SKIPPING)

    def _on_estimate(self, cost: CollectiveCostModel | None) -> None:
        experiment = self._experiment
        if experiment.scenario.execution == "exact":
            raise EngineNotApplicable("execution: exact")
        is_dense = cost is not None and cost.is_dense
        if not self._is_rough and experiment.world_size <= (FEW_IN_ALL_TO_ALL if is_dense else fast_paths.FEW_WORKERS):
            raise EngineNotApplicable
        self._has_estimates = True

    def _fail(self, error: BaseException | None) -> None:
        if error is not None:
            self._failure.fail_rank(0, error)

    def _restart(self, stopped: TrainingStopped) -> bool:
        self._failure.clear()
        try:
            if self._restarts.restart(stopped):
                return True
        except RankFailed as error:
            self._failure.fail_run(error)
        self._stopped_at = self._restarts.now
        return False

    def _build_outcome(self, *, keeps_series: bool) -> Outcome:
        cluster = self._cluster
        experiment = self._experiment
        end = cluster.env.now if self._stopped_at is None else self._stopped_at
        self._members.workers.close()
        reports = cluster.counters.reports(end)
        cluster.timeline.fill_reports(reports, cluster.outages, cluster.slowdowns, cluster.links.cuts, end)
        outcome = Outcome(
            end, reports, [], [], self._failure.located_error(), ways=fast_paths.ordered_names(self._fast_paths)
        )
        outcome.network_events = cluster.links.events(end)
        outcome.dropped_network_events = cluster.links.event_log.num_dropped
        outcome.membership = self._members.history
        if keeps_series:
            cluster.count_background(end)
            outcome.links = cluster.usage.reports(end, has_queues=experiment.scenario.network.model != "ideal")
            outcome.link_bins = cluster.usage.bins(end)
        if experiment.may_restart or self._restarts.log.records:
            outcome.restarts = self._restarts.log.records
        if self._has_estimates:
            outcome.warnings.append(ESTIMATE_WARNING)
        if outcome.error is None and self._stopped_at is None:
            outcome.time = experiment.end_time(reports)
        elif outcome.error is None:
            outcome.warnings.append(OUT_OF_TIME_WARNING)
        return outcome

    # --- progress ---------------------------------------------------------------------------------------------

    def _report_progress(self) -> None:
        if self._failure.error is not None:  # a program in which nothing takes time would not notice a signal
            raise self._failure.error
        if self._progress is not None:
            state = self.state()
            last_step = self._experiment.task.schedule.last_step
            self._progress(state["time_s"], state["steps"], last_step, None, state["bytes"]["total"])
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self)
        if self._journal is not None and monotonic() - self._wall_start > NOTICE_DELAY:
            self._announce_if_long()

    def _announce_if_long(self) -> None:
        """Log once how long a run of many steps will take, extrapolating from the first steps."""
        schedule = self._experiment.task.schedule
        by_steps = self._cluster.counters.last_step / schedule.last_step
        done = max(by_steps, self._cluster.env.now / (schedule.max_time or math.inf))
        seconds = (monotonic() - self._wall_start) / done if done else 0.0
        self._wall_start = math.inf
        if seconds >= 60 * LONG_RUN_MINUTES:
            reason = "" if self._experiment.compute.is_steady else "because of compute, no step repeats another; "
            logger.info(f"{reason}this run takes about {time_left_text(seconds)}")

    def state(self) -> dict[str, Any]:
        """Return the run's progress."""
        counters = self._cluster.counters
        nbytes = int(counters.sent[:, 0].sum(dtype=float))  # a week of a large cluster overflows 64 bits
        now = float(self._members.workers.step_starts[0])
        return {"steps": counters.last_step, "time_s": now, "bytes": {"total": nbytes}}

    def evals(self) -> list[Row]:
        """Return the evaluations: none, because there are no values."""
        return []

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return self._cluster.counters.num_rows()

    def rows(self, every: int) -> list[Row]:
        """Return the step rows since the last call, of one step in `every`."""
        return self._cluster.counters.rows(every)
