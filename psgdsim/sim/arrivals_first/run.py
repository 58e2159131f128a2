"""Run an experiment with an asynchronous server without running its programs."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import numpy as np

from psgdsim.base import rng
from psgdsim.base.errors import Interrupted, Standstill
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.lazy import jax
from psgdsim.base.per_rank import Parted
from psgdsim.base.system.signals import signals_to
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.stop_rules import EvaluationTimer, Score
from psgdsim.core.trace import Journal, Outcome, Progress
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import ways
from psgdsim.sim.arrivals_first.arrivals import Arrivals, Frames
from psgdsim.sim.arrivals_first.gradients import Values
from psgdsim.sim.arrivals_first.reports import ServerRows, WorkerRows
from psgdsim.sim.arrivals_first.timeline import Timeline
from psgdsim.sim.garbage import rare_collections
from psgdsim.sim.network.link_stats import LinkStats, Occupancy
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.ranks.standstill import PassingTime
from psgdsim.sim.recovery.resuming import Resuming
from psgdsim.sim.recovery.row_archive import INTERVAL
from psgdsim.sim.values import Digests, numbers
from psgdsim.sim.values.evaluations import Evaluations
from psgdsim.sim.values.handles import leaf_handle
from psgdsim.sim.values.shapes import Shapes
from psgdsim.strategies.async_updates import AsyncUpdates

MAX_OPEN: Final = 2**16
"""The maximum number of worker steps that wait for their rows, when only each worker's last row is kept."""


def has_written(saved: RunState) -> bool:
    """Return whether a checkpoint was written by this engine."""
    return "updates" in saved.ranks[0]


def run(experiment: Experiment, progress: Progress | None = None, journal: Journal | None = None) -> Outcome:
    """Run an experiment to which `ways.ARRIVALS_FIRST` applies; `progress` is called after every step of the server.

    Raises:
        Parted: the network, a kernel or an update turns out to need the event-driven engine.
    """
    links = ServerLinks.of(experiment, experiment.topology.build(experiment.num_ranks))
    rule = experiment.strategy.engines.arrivals_first
    if links is None or rule is None:
        raise Parted("messages may meet on other links than the server's")
    with rare_collections(experiment.num_ranks):
        whole = _Run(experiment, links, rule, progress, journal)
        try:
            return whole.run()
        except BaseException as error:
            if whole.interrupted is not None:
                raise whole.interrupted from error  # an interrupted run must not start again
            raise


class _Run:
    """A run and its results so far (see `trace.Findings`)."""

    def __init__(
        self,
        experiment: Experiment,
        links: ServerLinks,
        rule: AsyncUpdates,
        progress: Progress | None,
        journal: Journal | None,
    ) -> None:
        self._experiment = experiment
        self._links = links
        self._progress = progress
        self._journal = journal
        num = experiment.world_size
        saved = experiment.resumed
        updates = None if saved is None else saved.ranks[0]["updates"]
        self._resuming = Resuming(experiment, Shapes(), journal)
        self._values = Values(experiment.task, rule, num, updates, None if journal is None else journal.row_file)
        self._first_step = 1 if saved is None else saved.step  # the model is that of the checkpoint until then
        self._frames = self._measured(rule)
        overhead = experiment.scenario.network.message_overhead.nbytes
        self._timeline = Timeline(num, experiment.max_events) if experiment.max_events else None
        occupancy = Occupancy(len(links.topology.links))
        self._accounts = LinkStats(links, occupancy, len(links.topology.links))
        self._arrivals = Arrivals(
            self._draws(), self._frames, overhead, links, occupancy, self._accounts.series, self._timeline
        )
        # A resumed run makes all rows again from the losses in its checkpoint, so this file need not last.
        file = None if journal is None else RowFile(journal.scratch_folder / "rows.bin")
        self._server = ServerRows(num, self._arrivals, self._frames, file)
        self._keeps_all = experiment.trace != "off"
        batch_size = experiment.task.global_rows // num
        self._workers = WorkerRows(self._arrivals, self._frames, batch_size, file, keeps_all=self._keeps_all)
        self._evaluations = Evaluations(experiment, journal, self._resuming.evals)
        self._timer = EvaluationTimer(experiment.task.schedule)
        self._evaluations.begin()
        self._num_told = 0  # server rows already reported
        self._time = PassingTime(experiment)
        self.interrupted: Interrupted | Standstill | None = None  # set by a signal, or if time stands still

    @property
    def is_interrupted(self) -> bool:
        """Whether the run is ending early."""
        return self.interrupted is not None

    def _measured(self, rule: AsyncUpdates) -> Frames:
        """Return the sizes of all messages."""
        push = jax.tree.map(leaf_handle, rule.push(self._values.payload))
        answer = jax.tree.map(leaf_handle, rule.answer(self._values.params()))
        return Frames(*map(FrameSizes().of, (rule.QUESTION, push, answer, rule.END)))

    def _draws(self) -> list[Callable[[float], float]]:
        """Return each worker's sampler of gradient times; all workers have the same batch size."""
        experiment = self._experiment
        topology = self._links.topology
        load = experiment.task.global_rows / experiment.world_size / experiment.compute_rows

        def drawer(rank: int) -> Callable[[float], float]:
            draw = experiment.compute.start(rank, rng.stream(experiment.scenario.seed, "compute", rank))
            speed = topology.speed(rank)
            return lambda now: float(draw(now, load) / speed)

        return [drawer(rank) for rank in range(experiment.world_size)]

    def run(self) -> Outcome:
        """Run to the end or, after a signal, to the end of the server's current step."""
        with signals_to(self._interrupt):
            while self._step():
                pass
            if not (self.is_interrupted or self._has_failed):
                self._arrivals.end()
        return self._outcome()

    def _interrupt(self, signum: int) -> None:
        """End the run and keep its results so far; a second signal ends the process."""
        self.interrupted = self.interrupted or Interrupted(signum)
        signal.signal(signum, signal.SIG_DFL)

    def _step(self) -> bool:
        """Run one step of the server; return whether to continue."""
        arrivals = self._arrivals
        arrivals.run_until(arrivals.num_updates + arrivals.num_workers)
        workers, staleness = zip(*arrivals.taken, strict=True)
        arrivals.taken.clear()
        step = self._server.add(staleness)["step"]
        if self._timeline is not None:
            self._timeline.end_step(arrivals.num_workers)
        self._values.add(np.array(workers))
        if self._progress is not None:
            loss = self._values.last_loss()
            self._progress(arrivals.now, step, self._experiment.task.schedule.last_step, loss, self._sent_nbytes())
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self)
        if not self._keeps_all and len(arrivals.columns) > MAX_OPEN:
            self._workers.settle(*self._values.take())
        if self._journal is not None and step % INTERVAL == 0:
            self._workers.settle(*self._values.take())
            self._workers.store()
        return self._end_step(step)

    def _end_step(self, step: int) -> bool:
        """Evaluate and save the model if that is due; return whether to continue."""
        arrivals = self._arrivals
        is_evaluation = self._timer.is_due(step, arrivals.now)
        score = self._evaluate(step) if is_evaluation else None
        self.interrupted = self.interrupted or self._time.look(arrivals.num_workers, step, arrivals.now)
        is_end = self._experiment.task.schedule.is_end(step, arrivals.now, score)
        if is_end and not is_evaluation:
            self._evaluate(step)
        if self._resuming.is_due(step, is_end=is_end):
            state = self._values.state()
            if not self._has_failed:
                self._resuming.save(step, {0: {"updates": state}}, self._evaluations.known())
        # A resumed run has no model of its own to stop with before it has reached its checkpoint.
        is_stopped = self.is_interrupted and step >= self._first_step
        return not (is_end or is_stopped or self._has_failed)

    @property
    def _has_failed(self) -> bool:
        """Whether an update has come that must not be used."""
        return self._values.has_marked and self._experiment.task.on_nonfinite != "skip"

    def _evaluate(self, step: int) -> Score:
        """Evaluate the model; return `Schedule.score` if it may end the run."""
        return self._evaluations.add(self._arrivals.now, step, [self._values.params()])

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
        return self._evaluations.known()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        if self._keeps_all:
            self._workers.settle(*self._values.take())
        return self._workers.num_new + len(self._server.rows) - self._num_told

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the step rows since the last call, of one step in `every`."""
        start, self._num_told = self._num_told, len(self._server.rows)
        yield from self._server.rows.thinned(start, self._num_told, every)
        yield from self._workers.new(every)

    # --- the end ----------------------------------------------------------------------------------------------

    def _outcome(self) -> Outcome:
        now = self._arrivals.now
        digests = Digests()
        self._workers.settle(*self._values.take())
        models = numbers([self._values.params()])
        if self._experiment.task.encode.judge is not None:
            self._judge_last()
        if self._has_failed and not self.is_interrupted:
            raise Parted("an update must not be used, and the error must name its rank and step")
        reports = [*self._workers.reports(digests.of(())), self._server.report(digests.of(models))]
        if self._timeline is not None:
            for report, events, num in zip(reports, self._timeline.events, self._timeline.num_dropped, strict=True):
                report.events = events
                report.dropped_events = num
        return Outcome(
            time=self._experiment.end_time(reports),
            reports=reports,
            evals=self._evaluations.rows(),
            models=models,
            error=self.interrupted,
            ways=[ways.ARRIVALS_FIRST.name],
            links=self._accounts.reports(now),
            link_bins=self._accounts.bins(now),
        )

    def _judge_last(self) -> None:
        """Pass the gradients that were pushed too late through the codec; the model is no longer needed."""
        num = self._arrivals.num_workers
        self._values.add(np.flatnonzero([self._arrivals.num_pushed_since(worker) for worker in range(num)]))
        workers, _, marks = self._values.take()
        self._workers.mark(workers, marks)
