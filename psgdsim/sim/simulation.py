"""A run in virtual time, which connects and drives the clock, the network and the ranks."""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, ClassVar

from psgdsim.base.errors import Interrupted, PeerLost
from psgdsim.base.system.signals import route_interrupts
from psgdsim.core.node import Message
from psgdsim.core.trace import Outcome, ProgressCallback, RunJournal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.collectives.dispatcher import CollectiveDispatcher
from psgdsim.sim.disturbances.cluster import SimCluster
from psgdsim.sim.disturbances.faults import SimFaultInjector
from psgdsim.sim.gc_tuning import reduced_gc
from psgdsim.sim.node.deadlock import deadlock_error
from psgdsim.sim.node.outcome import add_models, collect_outcome
from psgdsim.sim.node.programs import ProgramSupervisor
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.node.steps import ScoreCallback, StepEndHandler
from psgdsim.sim.ranks.barrier import StepBarrier
from psgdsim.sim.ranks.deferred_checks import DeferredChecks
from psgdsim.sim.ranks.elastic import ElasticMembership
from psgdsim.sim.ranks.failure import FailureState
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache
from psgdsim.sim.ranks.membership import FixedMembership, SimMembership
from psgdsim.sim.ranks.personal import PersonalModels
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.recovery.restarts import RestartManager
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.recovery.saving import SimCheckpointer
from psgdsim.sim.skipping import StepSkipper, omit_skipped_steps
from psgdsim.sim.timed_as import create_coupling
from psgdsim.sim.timed_as.coupling import ModelCoupling
from psgdsim.sim.unsupported import check_sim_support
from psgdsim.sim.values import Value, ValueBackend
from psgdsim.sim.values.async_torch import AsyncTorchBackend
from psgdsim.sim.values.eager import EagerBackend
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.fork_pool import may_reorder_calls, num_processes, use_fork_pool
from psgdsim.sim.values.parallel import ParallelBackend
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.sim.values.tape.backend import TapeBackend
from psgdsim.sim.values.tape.recording import RecordedCell


def _choose_backend(experiment: Experiment) -> ValueBackend:
    task = experiment.task
    if not task.model.facts.has_values:
        return ShapeBackend()
    # An announced round already runs in the background.
    if not fast_paths.SIDE_BY_SIDE.applies(experiment) or task.model.own_round is not None:
        return EagerBackend()
    if experiment.world_size > 1 and may_reorder_calls(task.model.host):  # one core still gathers short calls
        return AsyncTorchBackend(min(num_processes(task.model.host), experiment.world_size))
    return ParallelBackend()


class Simulation:
    """One run in virtual time. The attributes are the components, which reach each other through this object.

    Args:
        experiment: the experiment to run.
        progress: called after every step of the first counting rank.
        journal: writes intermediate results when due.
        values: replaces the default value backend; with `ShapeBackend`, only time is simulated.
        has_shortcuts: whether collectives may be computed without simulating messages.
        verdict: with `ShapeBackend`, takes the place of each evaluation.
        may_skip: with `ShapeBackend`, whether steps may be skipped.
        make_node: makes the node of a rank.
    """

    programs_type: ClassVar[type[ProgramSupervisor]] = ProgramSupervisor

    def __init__(
        self,
        experiment: Experiment,
        progress: ProgressCallback | None = None,
        journal: RunJournal | None = None,
        *,
        values: ValueBackend | None = None,
        has_shortcuts: bool = True,
        verdict: ScoreCallback | None = None,
        may_skip: bool = True,
        make_node: Callable[[Simulation, int], SimNode] = SimNode,
    ) -> None:
        check_sim_support(experiment)
        self.experiment = experiment
        self._journal = journal
        self.nodes: list[SimNode] = []
        self.ways_used: set[fast_paths.FastPath] = set()
        self._wire_values(values or _choose_backend(experiment))
        self._wire_results()
        self._wire_ranks(progress, verdict)
        self.meetings = CollectiveDispatcher(self, has_shortcuts=has_shortcuts)
        self.skipping: StepSkipper | None = None
        if may_skip and not self.has_values and fast_paths.SKIPPING.applies(experiment):
            self.skipping = StepSkipper(self, is_retimed=verdict is not None)
        self._pairs: ModelCoupling | None = None
        if self.has_values and fast_paths.TIMED_AS.applies(experiment):
            self._pairs = create_coupling(self)
        self.nodes += [make_node(self, rank) for rank in range(experiment.num_ranks)]
        if self.has_values:
            self.evaluations.evaluate_initial()

    def _wire_values(self, values: ValueBackend) -> None:
        self.values = values
        self.has_values = not isinstance(values, ShapeBackend)
        self.tape = values if isinstance(values, TapeBackend) else None
        self.sizes = FrameSizeCache()
        self.late_checks = DeferredChecks()
        self.personal = PersonalModels()
        self._host = self.experiment.task.model.host if self.has_values else None

    def _wire_results(self) -> None:
        self.resuming = ResumeManager(self.experiment, self.values, self._journal)
        self.evaluations = SimEvaluations(self.experiment, self._journal, self.resuming.saved_evals)
        self.resuming.before_saving = self.late_checks.finish

    def _wire_ranks(self, progress: ProgressCallback | None, verdict: ScoreCallback | None) -> None:
        experiment = self.experiment
        self.env = VirtualClock()
        self.failure = FailureState(self.env)
        self.programs = self.programs_type(self, self._create_program)
        self.cluster = SimCluster(experiment, self.env, self.nodes, self.deliver, self.programs.look)
        self.faults = SimFaultInjector(self.cluster, self.programs)
        self.members: SimMembership = FixedMembership(experiment, self.nodes)
        if experiment.strategy.recovery.elasticity is not None:
            self.members = ElasticMembership(self.cluster, self.faults, self.nodes, self.programs.fail)
        self.steps = StepEndHandler(self, progress, self._journal, verdict)
        self.barrier = StepBarrier(
            self.env, experiment, self.members, self.nodes, self.steps.evaluate, self.programs.fail
        )
        if isinstance(self.members, ElasticMembership):
            self.members.on_leave = self.barrier.record_crash
        self.saving = SimCheckpointer(self)
        self.restarts = RestartManager(self)

    def values_of(self, node: RankProcess, /) -> ValueBackend:
        """Return the backend that computes a rank's values."""
        return self.resuming.backend_for(node.log) if self._pairs is None else self._pairs.shapes

    def deliver(self, dst: int, message: Message) -> None:
        """Put a message that has arrived into the receiver's mailbox."""
        self.nodes[dst].mailbox.put(message)

    def _create_program(self, node: SimNode, first_step: int) -> Coroutine[Any, Any, None]:
        experiment = self.experiment
        program = experiment.strategy.program(node.rank, experiment.world_size)
        if self._pairs is not None:
            return self._pairs.run(program, node, first_step)
        task = experiment.clock_task.from_step(first_step)
        if self.skipping is not None:
            task = omit_skipped_steps(task, node)
        return program(node, task)

    # --- recording --------------------------------------------------------------------------------------------

    def keep_rows(self) -> None:
        """Keep all rows and their tensors in memory, for `recorded_cells`."""
        self.resuming.archive.file = None

    def recorded_cells(self, outcome: Outcome) -> Iterator[RecordedCell]:
        """Yield the cells of the outcome's rows that have come from tensors."""
        for node, report in zip(self.nodes, outcome.reports, strict=True):
            for logged, row in zip(node.log.rows, report.rows, strict=True):
                yield from [(row, name, value) for name, value in logged.items() if isinstance(value, Value)]

    def add_models(self, outcome: Outcome) -> None:
        """Fill in the final models, their digests and their drift."""
        add_models(self, outcome)

    # --- running ----------------------------------------------------------------------------------------------

    def run_totals(self) -> Outcome:
        """Run, and keep only each rank's last row and the totals."""
        for node in self.nodes:
            node.log.keeps_rows = False
        return self.run(keeps_series=False)

    def run(self, *, keeps_series: bool = True) -> Outcome:
        """Run all programs to the end, or until one fails; the links' time series can cost a third of a run."""
        keeps_series &= not self.experiment.defers_timeline
        if not keeps_series:
            self.cluster.link_stats.series.edge = math.inf
        with reduced_gc(self.experiment.num_ranks), use_fork_pool(self._host) as simulating:
            try:
                with route_interrupts(self.failure.interrupt):
                    simulating(self._run_events)
                return simulating(lambda: self._finish(keeps_series=keeps_series))
            finally:
                if isinstance(self.values, AsyncTorchBackend):
                    self.values.close()

    def _run_events(self) -> None:
        self.begin()
        self._process_events()

    def _finish(self, *, keeps_series: bool) -> Outcome:
        self._stop()
        return self._build_outcome(keeps_series=keeps_series)

    def begin(self) -> None:
        """Start everything; changes and faults at time 0 take effect before any time passes."""
        self.cluster.start()
        self.programs.start_all()
        self.faults.start()
        for rank in range(self.experiment.num_ranks):
            self.faults.begin_step(rank, 1)

    def _process_events(self) -> None:
        # This loop runs millions of times, so it looks up its objects once.
        heap = self.env.event_heap
        step = self.env.step
        series = self.cluster.link_stats.series
        programs = self.programs
        failure = self.failure
        while heap and failure.error is None and (programs.awaited or self.restarts.is_pending):
            time = heap[0][0]
            if time == math.inf:
                break
            if time > series.edge:
                series.advance(time)
            step()
            if programs.must_look and programs.are_stuck():
                break

    def _stop(self) -> None:
        """Stop the remaining programs, and determine whether the run has failed."""
        if self.failure.error is None and not self.programs.have_ended:
            self.failure.fail_run(self.programs.unnoticed or deadlock_error(self))
        self.programs.stop_all()
        if self._pairs is not None:
            self._pairs.finish()
        error = self.failure.error
        is_paused = self.members.history is not None and self.members.history.out_of_time_at is not None
        if error is None and is_paused:
            self.steps.end_in_pause()
        if error is None and (self.experiment.may_restart or (is_paused and self.experiment.task.schedule.is_saved)):
            last_rows = [row for node in self.nodes for row in node.log.rows[-1:]]
            self.resuming.ensure_checkpoint(self.experiment.num_steps(last_rows))
        if not isinstance(error, Interrupted):
            self.resuming.check_caught_up()
        if isinstance(error, PeerLost) and self.cluster.partitions.has_disconnected:
            error.add_note("real.heartbeat_timeout says for how long links may carry nothing; a longer one waits")
        self.cluster.event_log.end_all()

    def _build_outcome(self, *, keeps_series: bool) -> Outcome:
        try:
            self.late_checks.finish()
            outcome = collect_outcome(self, can_compute=self.has_values)
        except Exception as error:  # a deferred computation failed: report it and keep the other results
            self.failure.fail_run(error)
            outcome = collect_outcome(self, can_compute=False)
        if keeps_series:
            outcome.link_bins = self.cluster.link_stats.bins(self.env.now)
        return outcome
