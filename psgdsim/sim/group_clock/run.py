"""Run an experiment on the group clock: one program from each checkpoint on, until one gets to the end."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Any, Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import Interrupted, RankFailed
from psgdsim.base.io.row_file import Row
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.base.system.signals import route_interrupts
from psgdsim.base.units import time_left_text
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.core.trace import Outcome, ProgressCallback, RankReport, RunJournal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.gc_tuning import reduced_gc
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.group_clock.exactness import OnEstimate
from psgdsim.sim.group_clock.members import ElasticGroupMembership, GroupMembership, TrainingStopped
from psgdsim.sim.group_clock.node import GroupClockNode
from psgdsim.sim.group_clock.restarts import GroupRestartManager
from psgdsim.sim.group_clock.server import GroupServerNode
from psgdsim.sim.group_clock.steps import GroupStepHandler
from psgdsim.sim.group_clock.symmetry import check_symmetry
from psgdsim.sim.node.outcome import OUT_OF_TIME_WARNING
from psgdsim.sim.ranks.coroutines import CoroutineRunner
from psgdsim.sim.ranks.failure import FailureState
from psgdsim.sim.recovery.resuming import empty_checkpoint
from psgdsim.sim.recovery.row_archive import RowArchive
from psgdsim.sim.values.fork_pool import use_fork_pool
from psgdsim.sim.values.last_loss import MAX_LOOK_BACK, last_loss
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.sim.vectorized.training import VectorizedTraining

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

    See `run_sim` and `StepTimer` for the arguments; `training` computes the values beside the clock.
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
        training: VectorizedTraining | None = None,
    ) -> None:
        self._is_rough = is_rough
        self._experiment = experiment
        self._progress = progress
        self._journal = journal
        self._training = training
        self._may_estimate = fast_paths.may_estimate(experiment)
        archive = RowArchive(None) if training is None else training.resuming.archive
        is_precise = experiment.task.model.facts.has_values and not self._may_estimate
        self._cluster = GroupClockCluster(
            experiment, on_estimate or self._on_estimate, shapes, archive, is_precise=is_precise
        )
        self._servers = [GroupServerNode(self._cluster) for _ in range(experiment.strategy.num_servers)]
        self.call_counts = self._cluster.call_counts
        self._has_estimates = False
        self._wall_start = monotonic()
        self._failure = FailureState(self._cluster.env)
        is_elastic = experiment.strategy.recovery.elasticity is not None
        self._members = ElasticGroupMembership(self._cluster) if is_elastic else GroupMembership(self._cluster)
        self._restarts = GroupRestartManager(self._cluster, self._members)
        self._fast_paths = {fast_paths.NO_VALUES, fast_paths.GROUP_CLOCK}
        if experiment.large is not None:
            self._fast_paths.add(fast_paths.TIMED_AS)
        self._stopped_at: float | None = None  # when the run has ended, if no worker was training then [s]

    def run(self, *, keeps_series: bool = True, is_checked: bool = True) -> Outcome:
        """Return the outcome, or raise `EngineNotApplicable` if the workers need separate programs or messages.

        Without `is_checked`, a user's program is trusted to be symmetric.
        """
        experiment = self._experiment
        if is_checked:
            check_symmetry(self._cluster, self._members.workers.costs)
        host = None if self._training is None else experiment.task.model.host
        # Without values, the garbage of restarts has large arrays, and must be collected soon.
        gc_rule = nullcontext() if self._training is None else reduced_gc(experiment.num_ranks)
        with gc_rule, use_fork_pool(host) as simulating:
            with route_interrupts(self._failure.interrupt):
                simulating(self._train_with_restarts)
            with reduced_gc(experiment.num_ranks):
                outcome = simulating(lambda: self._finish(keeps_series=keeps_series))
        is_resumable = experiment.task.schedule.is_saved and isinstance(outcome.error, Interrupted | None)
        step = self._cluster.counters.last_step
        if self._journal is not None and self._training is None and is_resumable and step:
            self._journal.save(empty_checkpoint(step))
        return outcome

    def _train_with_restarts(self) -> None:
        self._members.begin(set(range(self._experiment.world_size)), 0, 0.0)
        self._train()
        while isinstance(self._failure.error, TrainingStopped) and self._restart(self._failure.error):
            self._train()

    def _start_program(self, node: Node, task: Task) -> CoroutineRunner:
        coroutine = self._experiment.strategy.program(node.rank, node.world_size)(node, task)
        return CoroutineRunner(self._cluster.env, coroutine, lambda ended: self._fail(ended.error))

    def _train(self) -> None:
        """Run the program from the last checkpoint to completion or failure."""
        env = self._cluster.env
        last = self._restarts.last
        steps = GroupStepHandler(
            self._cluster, self._members, self._restarts, self._report_progress, self._servers, self._training
        )
        node = GroupClockNode(self._cluster, self._members, steps, last.state, self._fail)
        task = self._experiment.clock_task
        task = task.derived(first_step=last.step + 1, schedule=replace(task.schedule, last_ended=lambda: steps.step))
        programs = [self._start_program(owner, task) for owner in (node, *self._servers)]
        try:
            while self._failure.error is None and not all(program.is_done for program in programs):
                if not env.event_heap:
                    raise EngineNotApplicable("strategy (all ranks wait for each other)")
                env.step()
        finally:
            for program in programs:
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
        if not self._may_estimate:
            raise EngineNotApplicable(fast_paths.NEEDS_ESTIMATE)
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

    def _finish(self, *, keeps_series: bool) -> Outcome:
        build = partial(self._build_outcome, keeps_series=keeps_series)
        return build() if self._training is None else self._training.finish(self._failure.error, build)

    def _rank_reports(self, end: float) -> list[RankReport]:
        counters = self._cluster.counters
        reports = counters.reports(end)
        last_tables = list(counters.last_tables())
        for server in self._servers:
            reports.append(server.report())
            last_tables += server.last_tables
        for report, rows in zip(reports, counters.log.rows_by_rank(last_tables), strict=True):
            report.rows = rows
        return reports

    def _build_outcome(self, *, keeps_series: bool) -> Outcome:
        cluster = self._cluster
        experiment = self._experiment
        end = cluster.env.now if self._stopped_at is None else self._stopped_at
        if self._members.history is not None:
            end = self._members.history.out_of_time_at or end
        self._members.workers.close()
        reports = self._rank_reports(end)
        cluster.timeline.fill_reports(reports, end)
        outcome = Outcome(
            end, reports, [], [], self._failure.located_error(), ways=fast_paths.ordered_names(self._fast_paths)
        )
        outcome.network_events = cluster.links.events(end)
        outcome.dropped_network_events = cluster.links.event_log.num_dropped
        outcome.timeline_end = cluster.timeline.budget.timeline_end
        outcome.membership = self._members.history
        outcome.triggered_faults = cluster.triggered_faults
        if self._servers:
            outcome.links, outcome.link_bins = self._servers[0].link_results()
        elif keeps_series:
            cluster.count_link_states(end)
            outcome.links = cluster.usage.reports(end)
            outcome.link_bins = cluster.usage.bins(end)
        if experiment.may_restart or self._restarts.policy.records:
            outcome.restarts = self._restarts.policy.records
        if self._has_estimates:
            outcome.warnings.append(ESTIMATE_WARNING)
        if outcome.error is None and self._stopped_at is None:
            outcome.time = experiment.end_time(reports)
        elif outcome.error is None:
            outcome.warnings.append(OUT_OF_TIME_WARNING)
        outcome.note_unfinished_pause()
        return outcome

    # --- progress ---------------------------------------------------------------------------------------------

    def _report_progress(self) -> None:
        self._failure.share_signal(self._cluster.counters.last_step)
        if self._failure.error is not None:  # a program in which nothing takes time would not notice a signal
            raise self._failure.error
        if self._progress is not None:
            state = self.state()
            last_step = self._experiment.task.schedule.last_step
            self._progress(state["time_s"], state["steps"], last_step, self._last_loss(), state["bytes"]["total"])
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self)
        if self._journal is not None and self._training is None and monotonic() - self._wall_start > NOTICE_DELAY:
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
        nbytes += sum(server.sent_nbytes for server in self._servers)
        now = float(self._members.workers.step_starts[0])
        return {"steps": counters.last_step, "time_s": now, "bytes": {"total": nbytes}}

    def _last_loss(self) -> float | None:
        return last_loss([table for table in self._cluster.counters.log.tables[-MAX_LOOK_BACK:] if "loss" in table])

    def evals(self) -> Sequence[Row]:
        """Return the rows of all evaluations whose models have been computed."""
        return [] if self._training is None else self._training.evaluations.ready_rows()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return self._cluster.counters.log.num_new_rows

    def rows(self, every: int) -> Iterable[Row]:
        """Return the step rows since the last call, of one step in `every`."""
        return self._cluster.counters.log.new_rows(every)
