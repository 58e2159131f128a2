"""Run an experiment with an asynchronous server without running the ranks' programs."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import numpy as np

from psgdsim.base import rng
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import Interrupted, Standstill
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
from psgdsim.sim.arrivals_first.reports import ServerRows, WorkerRows
from psgdsim.sim.arrivals_first.timeline import AsyncServerTimeline
from psgdsim.sim.gc_tuning import reduced_gc
from psgdsim.sim.network.link_stats import LinkOccupancy, LinkStats
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache
from psgdsim.sim.ranks.standstill import StandstillDetector
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.recovery.row_archive import ARCHIVE_INTERVAL
from psgdsim.sim.values import DigestCache, to_numpy
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.handles import leaf_handle
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.strategies.async_updates import AsyncUpdates

MAX_PENDING_STEPS: Final = 2**16
"""The maximum number of worker steps not yet turned into rows, if only each worker's last row is kept."""


def wrote_checkpoint(saved: RunState) -> bool:
    """Return whether a checkpoint was written by this engine."""
    return "updates" in saved.ranks[0]


def run(experiment: Experiment, progress: ProgressCallback | None = None, journal: RunJournal | None = None) -> Outcome:
    """Run an experiment to which `ways.ARRIVALS_FIRST` applies; `progress` is called after every step of the server.

    Raises:
        EngineNotApplicable: the network, a kernel or an update turns out to need the event-driven engine.
    """
    links = ServerLinks.for_experiment(experiment, experiment.topology.build(experiment.num_ranks))
    rule = experiment.strategy.engines.arrivals_first
    if links is None or rule is None:
        raise EngineNotApplicable("messages may meet on other links than the server's")
    with reduced_gc(experiment.num_ranks):
        engine = _ArrivalsFirstRun(experiment, links, rule, progress, journal)
        try:
            return engine.run()
        except BaseException as error:
            if engine.interrupted is not None:
                raise engine.interrupted from error  # an interrupted run must not start again
            raise


class _ArrivalsFirstRun:
    """A run and its results so far (see `trace.PartialResults`)."""

    def __init__(
        self,
        experiment: Experiment,
        links: ServerLinks,
        rule: AsyncUpdates,
        progress: ProgressCallback | None,
        journal: RunJournal | None,
    ) -> None:
        self._experiment = experiment
        self._links = links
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
        self._frames = self._measure_frames(rule)
        overhead = experiment.scenario.network.message_overhead.nbytes
        self._timeline = AsyncServerTimeline(experiment) if experiment.timeline_steps else None
        occupancy = LinkOccupancy(len(links.topology.links))
        self._link_stats = LinkStats(links, occupancy, len(links.topology.links))
        self._arrivals = ArrivalLoop(
            self._time_samplers(), self._frames, overhead, links, occupancy, self._link_stats.series, self._timeline
        )
        # A resumed run makes all rows again from the losses in its checkpoint, so this file need not last.
        file = None if journal is None else RowFile(journal.scratch_folder / "rows.bin")
        self._server = ServerRows(num, self._arrivals, self._frames, file)
        self._keeps_all = experiment.trace != "off"
        batch_size = experiment.task.global_rows // num
        self._workers = WorkerRows(self._arrivals, self._frames, batch_size, file, keeps_all=self._keeps_all)
        self._evaluations = SimEvaluations(experiment, journal, self._resumer.saved_evals)
        self._timer = EvaluationTimer(experiment.task.schedule)
        self._evaluations.evaluate_initial()
        self._num_reported = 0  # server rows already reported
        self._standstill = StandstillDetector(experiment)
        self.interrupted: Interrupted | Standstill | None = None  # set by a signal, or if time stands still

    def _measure_frames(self, rule: AsyncUpdates) -> ProtocolFrameSizes:
        """Return the sizes of all messages."""
        push = jax.tree.map(leaf_handle, rule.push(self._updates.payload))
        answer = jax.tree.map(leaf_handle, rule.answer(self._updates.params()))
        return ProtocolFrameSizes(*map(FrameSizeCache().measure, (rule.QUESTION, push, answer, rule.END)))

    def _time_samplers(self) -> list[Callable[[float], float]]:
        """Return each worker's sampler of gradient times; all workers have the same batch size."""
        experiment = self._experiment
        topology = self._links.topology
        load = experiment.task.global_rows / experiment.world_size / experiment.compute_rows

        def make_sampler(rank: int) -> Callable[[float], float]:
            draw = experiment.compute.start(rank, rng.stream(experiment.scenario.seed, "compute", rank))
            speed = topology.speed(rank)
            return lambda now: float(draw(now, load) / speed)

        return [make_sampler(rank) for rank in range(experiment.world_size)]

    def run(self) -> Outcome:
        """Run to the end or, after a signal, to the end of the server's current step."""
        with route_interrupts(self._interrupt):
            while self._step():
                pass
            if self.interrupted is None and not self._has_failed:
                self._arrivals.stop_workers()
        return self._build_outcome()

    def _interrupt(self, signum: int) -> None:
        """End the run and keep the partial results; a second signal ends the process."""
        self.interrupted = self.interrupted or Interrupted(signum)
        signal.signal(signum, signal.SIG_DFL)

    def _step(self) -> bool:
        """Run one step of the server; return whether to continue."""
        arrivals = self._arrivals
        arrivals.run_until(arrivals.num_updates + arrivals.num_workers)
        workers, staleness = zip(*arrivals.applied, strict=True)
        arrivals.applied.clear()
        step = self._server.end_step(staleness)["step"]
        if self._timeline is not None:
            self._timeline.end_step(arrivals.num_workers)
        self._updates.add(np.array(workers))
        if self._progress is not None:
            loss = self._updates.last_loss()
            self._progress(arrivals.now, step, self._experiment.task.schedule.last_step, loss, self._sent_nbytes())
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self)
        if not self._keeps_all and len(arrivals.columns) > MAX_PENDING_STEPS:
            self._workers.add_finished_steps(*self._updates.take_applied())
        if self._journal is not None and step % ARCHIVE_INTERVAL == 0:
            self._workers.add_finished_steps(*self._updates.take_applied())
            self._workers.log.release(len(self._workers.log.tables))
        return self._end_step(step)

    def _end_step(self, step: int) -> bool:
        """Evaluate and save the model if that is due; return whether to continue."""
        arrivals = self._arrivals
        is_evaluation = self._timer.is_due(step, arrivals.now)
        score = self._evaluate(step) if is_evaluation else None
        self.interrupted = self.interrupted or self._standstill.check_step(arrivals.num_workers, step, arrivals.now)
        is_end = self._experiment.task.schedule.is_end(step, arrivals.now, score)
        if is_end and not is_evaluation:
            self._evaluate(step)
        if self._resumer.is_due(step, is_end=is_end):
            state = self._updates.state()
            if not self._has_failed:
                self._resumer.save(step, {0: {"updates": state}}, self._evaluations.ready_rows())
        # A resumed run has no model of its own to stop with before it has reached its checkpoint.
        is_stopped = self.interrupted is not None and step >= self._first_step
        return not (is_end or is_stopped or self._has_failed)

    @property
    def _has_failed(self) -> bool:
        """Whether an update has come that must not be used."""
        return self._updates.has_marked and self._experiment.task.on_nonfinite != "skip"

    def _evaluate(self, step: int) -> TargetScore:
        """Evaluate the model; return `Schedule.score` if the score may end the run."""
        return self._evaluations.add(self._arrivals.now, step, [self._updates.params()])

    def _sent_nbytes(self) -> int:
        """Return the total that all ranks have sent so far [byte]."""
        return int(self._server.rows[-1]["bytes"]) + self._workers.sent_nbytes

    # --- intermediate results ---------------------------------------------------------------------------------

    def state(self) -> dict[str, Any]:
        """Return the run's progress."""
        bytes_sent = {"total": self._sent_nbytes()}
        return {"steps": len(self._server.rows), "time_s": self._arrivals.now, "bytes": bytes_sent}

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations."""
        return self._evaluations.ready_rows()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        if self._keeps_all:
            self._workers.add_finished_steps(*self._updates.take_applied())
        return self._workers.log.num_new_rows + len(self._server.rows) - self._num_reported

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the step rows since the last call, of one step in `every`."""
        start, self._num_reported = self._num_reported, len(self._server.rows)
        yield from self._server.rows.iter_every(start, self._num_reported, every)
        yield from self._workers.log.new_rows(every)

    # --- the end ----------------------------------------------------------------------------------------------

    def _build_outcome(self) -> Outcome:
        now = self._arrivals.now
        digests = DigestCache()
        self._workers.add_finished_steps(*self._updates.take_applied())
        models = to_numpy([self._updates.params()])
        if self._experiment.task.encode.judge is not None:
            self._check_late_gradients()
        if self._has_failed and self.interrupted is None:
            raise EngineNotApplicable("an update must not be used, and the error must name its rank and step")
        reports = [*self._workers.reports(digests.digest(())), self._server.report(digests.digest(models))]
        if self._timeline is not None:
            for report, log in zip(reports, self._timeline.logs, strict=True):
                report.events = log.events
                report.dropped_events = log.dropped_events
        return Outcome(
            time=self._experiment.end_time(reports),
            reports=reports,
            evals=self._evaluations.rows(),
            models=models,
            error=self.interrupted,
            timeline_end=None if self._timeline is None else self._timeline.budget.timeline_end,
            ways=[fast_paths.ARRIVALS_FIRST.name],
            links=self._link_stats.reports(now),
            link_bins=self._link_stats.bins(now),
        )

    def _check_late_gradients(self) -> None:
        """Pass the gradients that were pushed too late through the codec; the model is no longer needed."""
        num = self._arrivals.num_workers
        self._updates.add(np.flatnonzero([self._arrivals.num_pushed_since(worker) for worker in range(num)]))
        workers, _, marks = self._updates.take_applied()
        self._workers.count_marks(workers, marks)
