"""A run in virtual time: wires the clock, the network and the ranks together, and runs them."""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from functools import cached_property
from typing import Any, ClassVar, cast

from psgdsim.base.errors import Interrupted, PeerLost
from psgdsim.base.per_rank import Parted
from psgdsim.base.system.signals import signals_to
from psgdsim.core.node import Message
from psgdsim.core.trace import Journal, Outcome, Progress
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import ways
from psgdsim.sim.clock import Clock
from psgdsim.sim.collectives.meetings import Meetings
from psgdsim.sim.disturbances.cluster import Cluster
from psgdsim.sim.disturbances.faults import Faults
from psgdsim.sim.garbage import rare_collections
from psgdsim.sim.node.deadlock import deadlock
from psgdsim.sim.node.outcome import outcome_of
from psgdsim.sim.node.programs import Programs
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.node.steps import StepEnds, Verdict
from psgdsim.sim.paired import pairs_for
from psgdsim.sim.paired.pairs import Pairs
from psgdsim.sim.ranks.barrier import Barrier
from psgdsim.sim.ranks.elastic import ElasticMembers
from psgdsim.sim.ranks.failure import Failure
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.ranks.late_checks import LateChecks
from psgdsim.sim.ranks.membership import FixedMembers, Membership
from psgdsim.sim.ranks.personal import PersonalModels
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.recovery.restarts import Restarts
from psgdsim.sim.recovery.resuming import Resuming
from psgdsim.sim.recovery.saving import Saving
from psgdsim.sim.refusals import check_simulated
from psgdsim.sim.skipping import Skipping, with_skips
from psgdsim.sim.values import Values
from psgdsim.sim.values.ahead import Ahead
from psgdsim.sim.values.evaluations import Evaluations
from psgdsim.sim.values.forks import forking, num_processes
from psgdsim.sim.values.one_by_one import OneByOne
from psgdsim.sim.values.row_programs import smallest_chunk
from psgdsim.sim.values.shapes import Shapes
from psgdsim.sim.values.side_by_side import SideBySide
from psgdsim.sim.values.vectorized import VectorizedValues
from psgdsim.sim.vectorized.server import ServerNode
from psgdsim.sim.vectorized.workers import VectorizedNode, run_all


def _values_for(experiment: Experiment, *, is_vectorized: bool) -> Values:
    task = experiment.task
    if is_vectorized:
        return VectorizedValues(experiment.world_size, smallest_chunk(task))
    if not ways.SIDE_BY_SIDE.applies(experiment):
        return OneByOne()
    if task.model.own_round is not None:  # an announced round already runs in the background
        return OneByOne()
    num = min(num_processes(task.model.host), experiment.world_size)
    return Ahead(num) if num > 1 else SideBySide()


class Simulation:
    """One run in virtual time. Its attributes are the components, which reach each other through it.

    Args:
        experiment: the experiment to run.
        progress: called after every step of the first counting rank.
        journal: writes intermediate results when they are due.
        is_vectorized: whether to use the vectorized engine instead of the event-driven one.
        values: replaces the default value backend; with `Shapes`, only time is simulated.
        has_shortcuts: whether collectives may be computed without their messages.
        verdict: with `Shapes`, takes the place of each evaluation.
        may_skip: with `Shapes`, whether steps may be skipped.
        make_node: makes the node of a rank in the event-driven engine.
    """

    programs_type: ClassVar[type[Programs]] = Programs

    def __init__(
        self,
        experiment: Experiment,
        progress: Progress | None = None,
        journal: Journal | None = None,
        *,
        is_vectorized: bool = False,
        values: Values | None = None,
        has_shortcuts: bool = True,
        verdict: Verdict | None = None,
        may_skip: bool = True,
        make_node: Callable[[Simulation, int], SimNode] = SimNode,
    ) -> None:
        check_simulated(experiment)
        self.experiment = experiment
        self._journal = journal
        self._is_vectorized = is_vectorized
        self.nodes: list[SimNode] = []
        self.ways_used: set[ways.Way] = set()
        self._wire_values(values or _values_for(experiment, is_vectorized=is_vectorized))
        self._wire_ranks(progress, verdict)
        self.meetings = Meetings(self, has_shortcuts=has_shortcuts)
        self.skipping: Skipping | None = None
        if may_skip and not self.has_values and ways.SKIPPING.applies(experiment):
            self.skipping = Skipping(self, is_retimed=verdict is not None)
        self._pairs: Pairs | None = None
        if self.has_values and ways.TIMED_AS.applies(experiment):
            self._pairs = pairs_for(self)
        self._add_nodes(make_node)
        if self.has_values:
            self.evaluations.begin()

    def _wire_values(self, values: Values) -> None:
        self.values = values
        self.has_values = not isinstance(values, Shapes)
        self.sizes = FrameSizes()
        self.late_checks = LateChecks()
        self.personal = PersonalModels()
        self.resuming = Resuming(self.experiment, values, self._journal)
        self.evaluations = Evaluations(self.experiment, self._journal, self.resuming.evals)

    def _wire_ranks(self, progress: Progress | None, verdict: Verdict | None) -> None:
        experiment = self.experiment
        self.env = Clock()
        self.failure = Failure(self.env)
        self.programs = self.programs_type(self, self._launch)
        self.cluster = Cluster(experiment, self.env, self.nodes, self.deliver, self.programs.look)
        self.faults = Faults(self.cluster, self.programs)
        self.members: Membership = FixedMembers(experiment, self.nodes)
        if experiment.strategy.recovery.elasticity is not None:
            self.members = ElasticMembers(self.cluster, self.faults, self.nodes, self.programs.fail)
        self.steps = StepEnds(self, progress, self._journal, verdict)
        self.barrier = Barrier(self.env, experiment, self.members, self.steps.evaluate, self.programs.fail)
        if isinstance(self.members, ElasticMembers):
            self.members.on_leave = self.barrier.crash
        self.saving = Saving(self)
        self.restarts = Restarts(self)

    def _add_nodes(self, make_node: Callable[[Simulation, int], SimNode]) -> None:
        if self._is_vectorized:
            # Only faults and single messages need a worker's own node, and a vectorized run has neither.
            workers = cast(SimNode, VectorizedNode(self))
            self.nodes += [workers] * self.experiment.world_size
            make_node = ServerNode
            self.ways_used.add(ways.VECTORIZED)
        self.nodes += [make_node(self, rank) for rank in range(len(self.nodes), self.experiment.num_ranks)]

    @cached_property
    def distinct_nodes(self) -> list[Rank]:
        """The nodes without duplicates; all vectorized workers share one node."""
        return list(dict.fromkeys(self.nodes))

    def values_of(self, node: Rank) -> Values:
        """Return the backend that computes a rank's values."""
        return self.resuming.start(node) if self._pairs is None else self._pairs.shapes

    def deliver(self, dst: int, message: Message) -> None:
        """Put a message that has arrived into its receiver's mailbox."""
        self.nodes[dst].mailbox.put(message)

    def _launch(self, node: SimNode, first_step: int) -> Coroutine[Any, Any, None]:
        experiment = self.experiment
        program = experiment.strategy.program(node.ranks[0], experiment.world_size)
        if self._is_vectorized:
            return run_all(program, node, experiment.task)
        if self._pairs is not None:
            return self._pairs.run(program, node, first_step)
        task = experiment.clock_task.from_step(first_step)
        if self.skipping is not None:
            task = with_skips(task, node)
        return program(node, task)

    # --- running ----------------------------------------------------------------------------------------------

    def run(self, *, keeps_series: bool = True) -> Outcome:
        """Run all programs until they end or one fails.

        Args:
            keeps_series: whether to keep the rows of all steps and the traffic over time, or only the totals.
        """
        for node in self.distinct_nodes:
            node.log.keeps_rows &= keeps_series
        host = self.experiment.task.model.host if self.has_values else None
        with rare_collections(self.experiment.num_ranks), forking(host) as simulating:
            try:
                with signals_to(self.failure.interrupt):
                    simulating(self._run_events)
                return simulating(lambda: self._finish(keeps_series=keeps_series))
            finally:
                if isinstance(self.values, Ahead):
                    self.values.close()

    def _run_events(self) -> None:
        self.begin()
        self._process_events()
        if self.failure.error is None and self.members.limit_pause():
            self._process_events()

    def _finish(self, *, keeps_series: bool) -> Outcome:
        self._stop()
        return self._outcome(keeps_series=keeps_series)

    def begin(self) -> None:
        """Start everything; changes and faults at time 0 take effect before any time passes."""
        self.cluster.start()
        self.programs.start_all()
        self.faults.start()
        for rank in range(self.experiment.num_ranks):
            self.faults.begin_step(rank, 1)

    def _process_events(self) -> None:
        # This loop runs millions of times, so it looks up its objects once.
        agenda = self.env.agenda
        step = self.env.step
        series = self.cluster.link_stats.series
        programs = self.programs
        failure = self.failure
        while agenda and failure.error is None and (programs.awaited or self.restarts.is_pending):
            time = agenda[0][0]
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
            if self._is_vectorized:
                raise Parted("all wait for each other")
            self.failure.keep(self.programs.unnoticed or deadlock(self))
        self.programs.stop_all()
        if self._pairs is not None:
            self._pairs.finish()
        error = self.failure.error
        if error is None and self.experiment.may_restart:
            last_rows = [row for node in self.nodes for row in node.log.rows[-1:]]
            self.resuming.save_unless_saved(self.experiment.num_steps(last_rows))
        if not isinstance(error, Interrupted):
            self.resuming.refuse_if_astray()
        if isinstance(error, PeerLost) and self.cluster.partitions.has_parted:
            error.add_note("real.heartbeat_timeout says for how long links may carry nothing; a longer one waits")
        self.cluster.notes.end_all()

    def _outcome(self, *, keeps_series: bool) -> Outcome:
        try:
            self.late_checks.finish()
            outcome = outcome_of(self, can_compute=self.has_values)
        except Exception as error:  # a deferred computation failed: report it and keep the other results
            self.failure.keep(error)
            outcome = outcome_of(self, can_compute=False)
        if keeps_series:
            outcome.link_bins = self.cluster.link_stats.bins(self.env.now)
        return outcome
