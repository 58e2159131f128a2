"""Run an experiment with an asynchronous server without running the ranks' programs."""

from __future__ import annotations

import itertools
from typing import Any, Final

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.lazy import jax
from psgdsim.base.system.signals import route_interrupts
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.stop_rules import EvaluationTimer, TargetScore
from psgdsim.core.trace import Outcome, ProgressCallback, RunJournal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.arrivals_first.arrivals import ArrivalLoop, ProtocolFrameSizes
from psgdsim.sim.arrivals_first.gradients import AsyncUpdateRunner
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.gc_tuning import reduced_gc
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.node.live_results import SimLiveResults
from psgdsim.sim.ranks.failure import FailureState
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache
from psgdsim.sim.ranks.standstill import StandstillDetector
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.recovery.row_archive import ARCHIVE_INTERVAL, RowArchive
from psgdsim.sim.values import DigestCache, to_numpy
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.handles import leaf_handle
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.strategies.async_updates import AsyncUpdates

MAX_PENDING_STEPS: Final = 2**16
"""The maximum number of worker steps whose rows lack their loss."""


def wrote_checkpoint(saved: RunState) -> bool:
    """Return whether a checkpoint was written by this engine."""
    return "updates" in saved.ranks[0]


def run(experiment: Experiment, progress: ProgressCallback | None = None, journal: RunJournal | None = None) -> Outcome:
    """Run an experiment to which `fast_paths.ARRIVALS_FIRST` applies; `progress` follows every step of the server.

    Raises:
        EngineNotApplicable: the network, a kernel or an update turns out to need the event-driven engine.
    """
    links = ServerLinks.for_experiment(experiment, experiment.topology.build(experiment.num_ranks))
    rule = experiment.engines.arrivals_first
    if links is None or rule is None:
        raise EngineNotApplicable("messages may meet on other links than the server's")
    with reduced_gc(experiment.num_ranks):
        engine = _ArrivalsFirstRun(experiment, links, rule, progress, journal)
        try:
            return engine.run()
        except BaseException as error:
            if engine.failure.error is not None:
                raise engine.failure.error from error  # an interrupted run must not start again
            raise


class _ArrivalsFirstRun:
    """The clock and the values of a run, which meet after each step of the server."""

    def __init__(
        self,
        experiment: Experiment,
        links: ServerLinks,
        rule: AsyncUpdates,
        progress: ProgressCallback | None,
        journal: RunJournal | None,
    ) -> None:
        self._experiment = experiment
        self._progress = progress
        self._journal = journal
        num = experiment.world_size
        saved = experiment.resumed
        updates = None if saved is None else saved.ranks[0]["updates"]
        self._resumer = ResumeManager(experiment, ShapeBackend(), journal)
        self._updates = AsyncUpdateRunner(
            experiment.task, rule, num, updates, None if journal is None else journal.row_file
        )
        self._first_step = 1 if saved is None else saved.step  # the model is that of the checkpoint until then
        self._arrivals = ArrivalLoop(experiment, links, self._measure_frames(rule), rule, self._updates)
        self._losses: dict[int, float] = {}  # by version, until the reply to that update has arrived
        self._versions = itertools.count(1)
        # A resumed run makes all rows again from the losses in its checkpoint, so this file need not last.
        self._archive = RowArchive(None if journal is None else RowFile(journal.scratch_folder / "rows.bin"))

        self._evaluations = SimEvaluations(experiment, journal, self._resumer.saved_evals)
        self._timer = EvaluationTimer(experiment.task.schedule)
        self._evaluations.evaluate_initial()
        self._live_results = SimLiveResults(lambda: self._arrivals.logs, self._archive, self._evaluations, self._state)
        self._standstill = StandstillDetector(experiment)
        self.failure = FailureState(VirtualClock())  # set by a signal, or if time stands still

    def _measure_frames(self, rule: AsyncUpdates) -> ProtocolFrameSizes:
        """Return the sizes of all messages."""
        push = jax.tree.map(leaf_handle, rule.push(self._updates.payload))
        answer = jax.tree.map(leaf_handle, rule.answer(self._updates.params()))
        return ProtocolFrameSizes(*map(FrameSizeCache().measure, (rule.QUESTION, push, answer, rule.END)))

    def run(self) -> Outcome:
        """Run to the end or, after a signal, to the end of the server's current step."""
        with route_interrupts(self.failure.interrupt):
            while self._step():
                pass
            if self.failure.error is None and not self._has_failed:
                self._arrivals.stop_workers()
        return self._build_outcome()

    def _step(self) -> bool:
        """Run one step of the server; return whether to continue."""
        step = self._arrivals.logs[-1].step
        self._updates.add(np.array(self._arrivals.run_step()))
        now = self._arrivals.network.now

        if self._progress is not None:
            last_step = self._experiment.task.schedule.last_step
            self._progress(now, step, last_step, self._updates.last_loss(), self._state()["bytes"]["total"])
        if self._journal is not None and self._journal.is_due:
            self._complete_rows()
            self._journal.write(self._live_results)
        if len(self._arrivals.new_rows) > MAX_PENDING_STEPS or step % ARCHIVE_INTERVAL == 0:
            self._complete_rows()
            self._archive.collect(self._arrivals.logs, lambda log: len(log.rows))
        return self._end_step(step, now)

    def _end_step(self, step: int, now: float) -> bool:
        """Evaluate and save the model if that is due; return whether to continue."""
        is_evaluation = self._timer.is_due(step, now)
        score = self._evaluate(step) if is_evaluation else None
        self.failure.fail_run(self._standstill.check_step(self._experiment.world_size, step, now))
        is_end = self._experiment.task.schedule.is_end(step, now, score)
        if is_end and not is_evaluation:
            self._evaluate(step)
        if self._resumer.is_due(step, is_end=is_end):
            state = self._updates.state()
            if not self._has_failed:
                self._resumer.save(step, {0: {"updates": state}}, self._evaluations.ready_rows())
        # A resumed run has no model of its own to stop with before it has reached its checkpoint.
        is_stopped = self.failure.error is not None and step >= self._first_step
        return not (is_end or is_stopped or self._has_failed)

    @property
    def _has_failed(self) -> bool:
        """Whether an update has come that must not be used."""
        return self._updates.has_marked and self._experiment.task.on_nonfinite != "skip"

    def _evaluate(self, step: int) -> TargetScore:
        """Evaluate the model; return `Schedule.score` if the score may end the run."""
        return self._evaluations.add(self._arrivals.network.now, step, [self._updates.params()])

    # --- intermediate results ---------------------------------------------------------------------------------

    def _state(self) -> dict[str, Any]:
        logs = self._arrivals.logs
        nbytes = sum(log.sent_nbytes for log in logs)
        return {"steps": logs[-1].step - 1, "time_s": self._arrivals.network.now, "bytes": {"total": nbytes}}

    def _complete_rows(self) -> None:
        """Compute the updates so far, and give the logs their losses and the counts of the codec's marks."""
        workers, losses, marks = self._updates.take_applied()
        self._losses |= {next(self._versions): loss for loss in losses.tolist()}
        for row in self._arrivals.new_rows:
            row["loss"] = self._losses.pop(row["version"])
        self._arrivals.new_rows.clear()
        for worker in workers[marks != 0].tolist():
            self._arrivals.logs[worker].num_replaced += 1

    # --- the end ----------------------------------------------------------------------------------------------

    def _build_outcome(self) -> Outcome:
        models = to_numpy([self._updates.params()])
        if self._experiment.task.encode.judge is not None:  # the gradients that came too late have met the codec too
            self._updates.add(np.array(sorted(self._arrivals.unapplied), np.int64))
        self._complete_rows()
        if self._has_failed and self.failure.error is None:
            raise EngineNotApplicable("an update must not be used, and the error must name its rank and step")

        digests = DigestCache()
        reports = [self._archive.report(log, to_numpy, digests.digest(()), 0) for log in self._arrivals.logs]
        reports[-1].digest = digests.digest(models)
        network = self._arrivals.network
        return Outcome(
            time=self._experiment.end_time(reports),
            reports=reports,
            evals=self._evaluations.rows(),
            models=models,
            error=self.failure.located_error(),
            timeline_end=self._arrivals.budget.timeline_end,
            ways=[fast_paths.ARRIVALS_FIRST.name],
            links=network.link_stats.reports(network.now),
            link_bins=network.link_stats.bins(network.now),
        )
