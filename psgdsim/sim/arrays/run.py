"""Run an experiment on the group clock: one program from each checkpoint on, until one gets to the end."""

from __future__ import annotations

import math
from dataclasses import replace
from time import monotonic
from typing import Any, Final

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.errors import Interrupted, RankFailed
from psgdsim.base.log import logger
from psgdsim.base.per_rank import Parted
from psgdsim.base.system.signals import signals_to
from psgdsim.base.units import time_left_text
from psgdsim.core.trace import Journal, Outcome, Progress
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import ways
from psgdsim.sim.arrays.books import Row
from psgdsim.sim.arrays.cluster import Cluster
from psgdsim.sim.arrays.exactness import OnEstimate
from psgdsim.sim.arrays.members import Members, Stopped, Views
from psgdsim.sim.arrays.node import ArrayNode
from psgdsim.sim.arrays.prices.base import Price
from psgdsim.sim.arrays.restarts import Restarts
from psgdsim.sim.arrays.steps import Steps
from psgdsim.sim.arrays.symmetry import check_symmetry
from psgdsim.sim.garbage import rare_collections
from psgdsim.sim.node.outcome import RUN_OUT
from psgdsim.sim.ranks.coroutines import Running
from psgdsim.sim.ranks.failure import Failure
from psgdsim.sim.recovery.resuming import without_state
from psgdsim.sim.values.shapes import Shapes

FEW_IN_ALL_TO_ALL: Final = 64
"""Estimates of all-to-alls are the least accurate, so up to this many workers send their messages instead."""

PATIENCE: Final = 15.0
LONG_MINUTES: Final = 3
"""After `PATIENCE` seconds, a run that will take at least this long says so."""

ESTIMATED: Final = Diagnostic(
    "estimated-time",
    "the times of collectives that meet other traffic, slow starts, changes or faults are estimates: mostly within "
    "2 %, but 6 % of test runs were off by more than 5 %; execution: exact simulates their messages, but is slower",
)


class ArrayRun:
    """One run on the group clock, which also supplies the intermediate results for its journal.

    See `run_sim` and `StepTimer` for the arguments.
    """

    def __init__(
        self,
        experiment: Experiment,
        progress: Progress | None = None,
        journal: Journal | None = None,
        *,
        on_estimate: OnEstimate | None = None,
        shapes: Shapes | None = None,
        is_rough: bool = False,
    ) -> None:
        self._is_rough = is_rough
        self._experiment = experiment
        self._progress = progress
        self._journal = journal
        self._cluster = Cluster(experiment, on_estimate or self._on_estimate, shapes)
        self.census = self._cluster.census
        self._has_estimates = False
        self._began = monotonic()
        self._failure = Failure(self._cluster.env)
        is_elastic = experiment.strategy.recovery.elasticity is not None
        self._members = Views(self._cluster) if is_elastic else Members(self._cluster)
        self._restarts = Restarts(self._cluster, self._members)
        self._ways = {ways.NO_VALUES, ways.GROUP_CLOCK}
        self._stopped_at: float | None = None  # when the run has ended, if no worker was training then [s]

    def run(self, *, keeps_series: bool = True, is_checked: bool = True) -> Outcome:
        """Return the outcome, or raise `Parted` if the workers need their own programs or messages.

        Without `is_checked`, a user's program is trusted to be symmetric.
        """
        experiment = self._experiment
        if is_checked:
            check_symmetry(self._cluster, self._members.workers.catalog)
        with signals_to(self._failure.interrupt):
            self._members.begin(set(range(experiment.world_size)), 0, 0.0)
            self._train()
            while isinstance(self._failure.error, Stopped) and self._restart(self._failure.error):
                self._train()
        with rare_collections(experiment.num_ranks):
            outcome = self._outcome(keeps_series=keeps_series)
        is_resumable = experiment.task.schedule.is_saved and isinstance(outcome.error, Interrupted | None)
        if self._journal is not None and is_resumable and (step := self._cluster.books.last_step):
            self._journal.save(without_state(step))
        return outcome

    def _train(self) -> None:
        """Run the program from the last checkpoint until it ends or fails."""
        env = self._cluster.env
        last = self._restarts.last
        steps = Steps(self._cluster, self._members, self._restarts, self._report)
        node = ArrayNode(self._cluster, self._members, steps, last.state, self._fail)
        task = self._experiment.task
        task = task.derived(first_step=last.step + 1, schedule=replace(task.schedule, last_ended=lambda: steps.step))
        program = Running(
            env,
            self._experiment.strategy.program(0, node.world_size)(node, task),
            lambda ended: self._fail(ended.error),
        )
        try:
            while not program.is_done and self._failure.error is None:
                env.step()
        finally:
            program.cancel()
            for job in list(node.jobs):
                job.cancel()
        if self._failure.error is None:
            self._members.workers.book(node.times)
        if steps.has_skipped:
            self._ways.add(ways.SKIPPING)

    def _on_estimate(self, price: Price | None) -> None:
        experiment = self._experiment
        if experiment.scenario.execution == "exact":
            raise Parted("execution: exact")
        is_dense = price is not None and price.is_dense
        if not self._is_rough and experiment.world_size <= (FEW_IN_ALL_TO_ALL if is_dense else ways.FEW_WORKERS):
            raise Parted
        self._has_estimates = True

    def _fail(self, error: BaseException | None) -> None:
        if error is not None:
            self._failure.blame(0, error)

    def _restart(self, stopped: Stopped) -> bool:
        self._failure.clear()
        try:
            if self._restarts.restart(stopped):
                return True
        except RankFailed as error:
            self._failure.keep(error)
        self._stopped_at = self._restarts.now
        return False

    def _outcome(self, *, keeps_series: bool) -> Outcome:
        cluster = self._cluster
        experiment = self._experiment
        end = cluster.env.now if self._stopped_at is None else self._stopped_at
        self._members.workers.disband()
        reports = cluster.books.reports(end)
        cluster.timeline.fill(reports, cluster.outages, cluster.slowdowns, cluster.links.cuts, end)
        outcome = Outcome(end, reports, [], [], self._failure.located(), ways=ways.names_of(self._ways))
        outcome.network_events = cluster.links.events(end)
        outcome.membership = self._members.history
        if keeps_series:
            cluster.count_background(end)
            outcome.links = cluster.usage.reports(end, has_queues=experiment.scenario.network.model != "ideal")
            outcome.link_bins = cluster.usage.bins(end)
        if experiment.may_restart or self._restarts.log.done:
            outcome.restarts = self._restarts.log.done
        if self._has_estimates:
            outcome.warnings.append(ESTIMATED)
        if outcome.error is None and self._stopped_at is None:
            outcome.time = experiment.end_time(reports)
        elif outcome.error is None:
            outcome.warnings.append(RUN_OUT)
        return outcome

    # --- progress ---------------------------------------------------------------------------------------------

    def _report(self) -> None:
        if self._failure.error is not None:  # a program in which nothing takes time would not notice a signal
            raise self._failure.error
        if self._progress is not None:
            state = self.state()
            last_step = self._experiment.task.schedule.last_step
            self._progress(state["time_s"], state["steps"], last_step, None, state["bytes"]["total"])
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self)
        if self._journal is not None and monotonic() - self._began > PATIENCE:
            self._tell_if_long()

    def _tell_if_long(self) -> None:
        """Say once how long a run of many steps will take, judging by its first ones."""
        schedule = self._experiment.task.schedule
        by_steps = self._cluster.books.last_step / schedule.last_step
        done = max(by_steps, self._cluster.env.now / (schedule.max_time or math.inf))
        seconds = (monotonic() - self._began) / done if done else 0.0
        self._began = math.inf
        if seconds >= 60 * LONG_MINUTES:
            why = "" if self._experiment.compute.is_steady else "because of compute, no step repeats another; "
            logger.info(f"{why}this run takes about {time_left_text(seconds)}")

    def state(self) -> dict[str, Any]:
        """Return the run's progress."""
        books = self._cluster.books
        nbytes = int(books.sent[:, 0].sum(dtype=float))  # a week of a large cluster overflows 64 bits
        return {"steps": books.last_step, "time_s": float(self._members.workers.began[0]), "bytes": {"total": nbytes}}

    def evals(self) -> list[Row]:
        """Return the evaluations: none, because there are no values."""
        return []

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return self._cluster.books.num_rows()

    def rows(self, every: int) -> list[Row]:
        """Return the step rows since the last call, of one step in `every`."""
        return self._cluster.books.rows(every)
