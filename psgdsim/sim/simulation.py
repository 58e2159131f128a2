"""A run in virtual time: its clock, its network and its ranks, message by message."""

from __future__ import annotations

import math
import signal
from collections import ChainMap
from collections.abc import Callable, Collection, Coroutine
from dataclasses import replace
from functools import cached_property
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.errors import (
    Deadlock,
    Interrupted,
    PeerLost,
    RankFailed,
    ScenarioError,
    of_program,
)
from psgdsim.base.per_rank import Parted, PerRank
from psgdsim.base.signals import signals_to
from psgdsim.core.node import Message
from psgdsim.core.stop_rules import Score
from psgdsim.core.trace import Journal, Mark, Outcome, Progress
from psgdsim.scenario.cluster.coordinator import vote_latencies
from psgdsim.scenario.cluster.quorum import start_quorum
from psgdsim.scenario.disturbances.changes import Background, Course
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.schema import RealMode
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.faults import Faults
from psgdsim.sim.disturbances.link_changes import BackgroundTraffic, Courses, Delays, LinkConditions
from psgdsim.sim.disturbances.partitions import Partitions
from psgdsim.sim.findings import Findings
from psgdsim.sim.garbage import rare_collections
from psgdsim.sim.network.link_stats import LinkStats, Occupancy
from psgdsim.sim.network.network import Network
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.network.transport import Transport
from psgdsim.sim.network.virtual_links import with_virtual_links
from psgdsim.sim.notes import Notes
from psgdsim.sim.ranks.barrier import Barrier
from psgdsim.sim.ranks.collectives import Collectives, Crowded
from psgdsim.sim.ranks.coroutines import OrderedMailbox, Running, wait
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.ranks.late_checks import LateChecks
from psgdsim.sim.ranks.node import SimNode
from psgdsim.sim.ranks.personal import PersonalModels
from psgdsim.sim.ranks.pipelines import Pipelines
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.ranks.resuming import Resuming
from psgdsim.sim.ranks.saving import Checkpoint, Saving
from psgdsim.sim.ranks.skipping import Skipping, can_skip
from psgdsim.sim.ranks.timed import pairs_for
from psgdsim.sim.ranks.vectorized import VectorizedNode
from psgdsim.sim.ranks.views import Views
from psgdsim.sim.refusals import check_simulated
from psgdsim.sim.restarts import Restarts
from psgdsim.sim.values import Digests, Values, known, numbers, processes
from psgdsim.sim.values.ahead import Ahead, are_ready
from psgdsim.sim.values.evaluations import Evaluations
from psgdsim.sim.values.forks import forking, num_processes
from psgdsim.sim.values.last_loss import last_loss
from psgdsim.sim.values.row_programs import smallest_chunk
from psgdsim.sim.values.shapes import Shapes
from psgdsim.sim.values.side_by_side import SideBySide
from psgdsim.sim.values.vectorized import VectorizedValues
from psgdsim.strategies.base import Program

RUN_OUT: Final = "max_time has passed while the run waited for workers, so its result is the last checkpoint"


def _values_for(experiment: Experiment, *, is_vectorized: bool) -> Values:
    task = experiment.task
    if is_vectorized:
        return VectorizedValues(experiment.world_size, smallest_chunk(task))
    num = min(num_processes(task.model.host), experiment.world_size)
    return Ahead(num) if num > 1 else SideBySide()


class Simulation:
    """One run in virtual time.

    Args:
        experiment: the experiment to run.
        progress: called after every step of the first counting rank.
        journal: writes intermediate results when they are due.
        is_vectorized: whether to use the vectorized engine (see `ranks.vectorized`) instead of the event-driven one.
        values: replaces the default way of computing values; with `Shapes`, only time is simulated.
        has_shortcuts: whether a ring all-reduce may be computed by a shortcut (see `ranks.collectives`).
        verdict: with `Shapes`, takes the place of each evaluation: `(step, time) -> Schedule.score`.
        may_skip: with `Shapes`, whether steps may be skipped (see `ranks.skipping`).

    Attributes:
        clock_task: the task whose messages and kernels take the time; that of the large model with `timed_as`.
        evaluations: the evaluations of the models.
        personal: the workers' local parameters.
        vectorized: the ranks that share one program, if any.
        nodes: the node of each rank; vectorized ranks share one.
        views: the coordinator, if workers may leave and join.
        saving: the checkpoints in virtual time, if they take time or a restart may need them.
        skipping: skips steps, in a run without values whose strategy allows it.
        is_retimed: whether the evaluations are those of another run.
    """

    def __init__(
        self,
        experiment: Experiment,
        progress: Progress | None = None,
        journal: Journal | None = None,
        *,
        is_vectorized: bool = False,
        values: Values | None = None,
        has_shortcuts: bool = True,
        verdict: Callable[[int, float], Score] | None = None,
        may_skip: bool = True,
    ) -> None:
        check_simulated(experiment)
        self.experiment = experiment
        self.vectorized = range(experiment.world_size if is_vectorized else 0)
        self.env = Clock()
        self.nodes: list[Any] = []
        self.sizes = FrameSizes()
        self.values: Values = values or _values_for(experiment, is_vectorized=is_vectorized)
        self._has_numbers = not isinstance(self.values, Shapes)
        self.resuming = Resuming(experiment, self.values, journal)
        self.late_checks, self.personal = LateChecks(), PersonalModels()
        self.clock_task = experiment.task if experiment.large is None else experiment.large.task(experiment.task)
        self._pairs = pairs_for(self) if experiment.large is not None and self._has_numbers else None
        self._connect()
        self.pipelines = Pipelines(self)
        self.collectives = Collectives(
            self.env,
            experiment,
            self.topology,
            self.transport,
            self.link_stats,
            self.nodes,
            self.faults,
            has_shortcuts=has_shortcuts,
            shows_messages=experiment.trace == "full" and not is_vectorized,
        )
        if is_vectorized:
            self.nodes += [VectorizedNode(self, self.vectorized)] * len(self.vectorized)
        self.nodes += [SimNode(self, rank) for rank in range(len(self.nodes), experiment.num_ranks)]
        self.views: Views | None = self._coordinator()
        self.saving: Saving | None = (
            Saving(experiment, self.nodes, self.personal, self._writers) if experiment.times_checkpoints else None
        )
        self._restarts = Restarts(self, self.saving) if self.saving and experiment.may_restart else None
        self.is_retimed = verdict is not None
        self._may_skip = may_skip
        is_skipping = may_skip and not (self._has_numbers or is_vectorized) and can_skip(experiment)
        self.skipping: Skipping | None = Skipping(self) if is_skipping else None
        self.evaluations = Evaluations(experiment, journal, self.resuming.evals)
        self._needs_replicas = self._has_numbers and experiment.task.measures.needs_replicas
        if self._has_numbers:
            self.evaluations.begin()
        self._front, self._verdict = experiment.counting_ranks[0], verdict
        self._progress, self._journal = progress, journal
        self._findings = Findings(self.nodes, self.evaluations, self._state, is_untraced=experiment.trace == "off")
        self._programs: list[Running] = []
        self._left = len(set(self.nodes))
        self._error: BaseException | None = None
        self.ends = self._barrier()
        self._must_look, self._has_run_out, self._has_series = False, False, True
        self._signum, self._evaluated, self._where = 0, 0, ""

    def _connect(self) -> None:
        """Build the network, and the changes and faults that disturb it."""
        experiment = self.experiment
        virtual = with_virtual_links(experiment)
        self.bare, self.topology = virtual.bare, virtual.topology
        occupancy = Occupancy(len(self.topology.links))
        links = ServerLinks.of(experiment, self.topology)
        self.network = Network(
            self.env, self.topology, experiment.scenario.network, occupancy=occupancy, server_links=links
        )
        self.link_stats = LinkStats(self.network, occupancy, len(self.bare.links))
        delays = Delays(experiment.changes, virtual, experiment.scenario.seed)
        self.transport = Transport(self.env, self.network, self.nodes, self.deliver, delays if delays.has_any else None)
        self.notes = Notes(lambda: float(self.env.now), experiment.max_events)
        hosts = [self.topology.host_of(rank) for rank in range(experiment.num_ranks)]
        timeout = experiment.scenario.real.heartbeat_timeout
        self.partitions = Partitions(self.env, self.network, self.transport, hosts, timeout, self.look)
        self._conditions = LinkConditions(self.network, self.partitions.begin, self.partitions.end)
        self.faults = Faults(self, experiment.faults, virtual.of_fault, self._conditions, len(experiment.changes))

    def _coordinator(self) -> Views | None:
        experiment = self.experiment
        if (elasticity := experiment.strategy.recovery.elasticity) is None:
            return None
        quorum = start_quorum(experiment.scenario, elasticity, experiment.faults)
        if experiment.may_restart and experiment.scenario.real.join_timeout == RealMode().join_timeout:
            quorum.state.timeout = math.inf  # as in the wait for a restart
        latencies = vote_latencies(experiment.scenario, self.bare)
        return Views(self.env, quorum, self.nodes, self.transport, self.faults, self.fail, latencies)

    def _barrier(self) -> Barrier:
        quorum = None if self.views is None else self.views.quorum
        return Barrier(self.env, self.experiment, quorum, self._evaluate, self.fail)

    def _writers(self) -> Collection[int]:
        return self.experiment.counting_ranks if self.views is None else self.views.quorum.state.members

    def run(self) -> Outcome:
        """Run all programs until they end or one fails; rerun message by message if a shortcut proves invalid."""
        try:
            outcome = self._run_once()
            if not isinstance(self._error, Crowded) or self.vectorized:
                return outcome
        except ScenarioError:
            if self.experiment.resumed is None or not self.collectives.has_served:
                raise
            # A checkpoint can only be resumed the way it was written, which may have been without shortcuts.
        return self._run_without_shortcuts()

    def run_for_totals(self) -> Outcome:
        """Run without keeping the series of steps and of traffic."""
        self._has_series = False
        for node in self.nodes:
            node.log.keeps_rows = False
        return self.run()

    def _run_without_shortcuts(self) -> Outcome:
        experiment = self.experiment
        if isinstance(self._error, Crowded) and self.resuming.has_caught_up:
            experiment = replace(experiment, resumed=None)  # its checkpoint was written with shortcuts
        if self._journal is not None:
            self._journal.begin_again()
        values = None if self._has_numbers else Shapes()
        again = Simulation(
            experiment,
            self._progress,
            self._journal,
            values=values,
            has_shortcuts=False,
            verdict=self._verdict,
            may_skip=self._may_skip,
        )
        return again._run_once()

    def _run_once(self) -> Outcome:
        host = self.experiment.task.model.host if self._has_numbers else None
        with rare_collections(self.experiment.num_ranks), forking(host):
            try:
                with signals_to(self._interrupt):
                    self._run_programs()
                return self._end()
            finally:
                if isinstance(self.values, Ahead):
                    self.values.close()

    def _run_programs(self) -> None:
        self._start_all()
        series, agenda, step = self.link_stats.series, self.env.agenda, self.env.step
        while agenda and agenda[0][0] < math.inf and self._error is None and (self._left or self._is_restarting):
            if agenda[0][0] > series.edge:
                series.advance(agenda[0][0])
            step()
            if self._must_look and self._is_stuck():
                break

    def _end(self) -> Outcome:
        if self._error is None and self._left and not self._is_over:
            self._error = self._deadlock()
        for program in self._programs:
            program.cancel()
        if self._pairs is not None:
            self._pairs.finish()
        if self._error is None and self._restarts is not None:
            self.resuming.save_unless_saved(
                self.experiment.num_steps(row for node in self.nodes for row in node.log.rows[-1:])
            )
        if not isinstance(self._error, Interrupted | None):
            self.resuming.refuse_if_astray()
        self.notes.end_all()
        try:
            self.late_checks.finish()
            return self._outcome(numbers if self._has_numbers else None)
        except Exception as error:  # a deferred computation failed: report it and keep the other results
            self._error = self._error or error
            return self._outcome(None)

    def _outcome(self, read: Callable[[Any], Any] | None) -> Outcome:
        """Return the run's outcome; `read` converts values to numbers, or is None if nothing can be computed."""
        digests = None if read is None else Digests()
        # The first counting rank has waited for its models, so they outlive the errors of ranks that ran ahead.
        has_models = read is not None or (isinstance(self.values, Ahead) and are_ready(self.first.models))
        reports = [report for node in self._members for report in node.reports(read or known, digests)]
        return Outcome(
            time=float(self.env.now) if self._error or self._has_run_out else self.experiment.end_time(reports),
            reports=reports,
            evals=self.evaluations.rows(has_failed=read is None),
            models=numbers(list(self.first.models)) if has_models else [],
            error=self._as_error(),
            links=self.link_stats.reports(self.env.now),
            link_bins=self.link_stats.bins(self.env.now) if self._has_series else [],
            network_events=self.notes.network,
            devices=self.values.device_names if isinstance(self.values, SideBySide) else [],
            membership=None if self.views is None else self.views.quorum.history,
            personal={} if read is None else numbers(self.personal.known),
            restarts=None if self._restarts is None else self._restarts.done,
            warnings=[RUN_OUT] * self._has_run_out,
        )

    def values_of(self, node: Rank) -> Values:
        """Return the backend that computes a rank's values."""
        return self.resuming.start(node) if self._pairs is None else self._pairs.shapes

    @property
    def has_failed(self) -> bool:
        """Whether an error or a signal has ended the run."""
        return self._error is not None

    @property
    def _is_restarting(self) -> bool:
        return self._restarts is not None and self._restarts.is_pending and not self._has_run_out

    @cached_property
    def _members(self) -> list[Any]:
        """The distinct nodes."""
        return list(dict.fromkeys(self.nodes))

    @property
    def first(self) -> Any:
        """The node of the first counting rank that is up, or of the first counting rank if none is."""
        if self.views is not None:
            return self.views.front
        counting_ranks = self.experiment.counting_ranks
        return next(
            (self.nodes[rank] for rank in counting_ranks if self.nodes[rank].is_up), self.nodes[counting_ranks[0]]
        )

    @property
    def _is_over(self) -> bool:
        """Whether the servers have ended the run, and all remaining ranks restarted too late to be notified."""
        return self._is_dismissed and all(
            program.is_done or node.is_restarted for node, program in zip(self._members, self._programs, strict=True)
        )

    @property
    def _is_dismissed(self) -> bool:
        """Whether the run's last step has ended, by the coordinator's word or that of the servers that lead it."""
        if self.views is not None:
            return self.views.quorum.is_over
        return self.experiment.is_server_driven and self.ends.have_all_ended

    def _interrupt(self, signum: int) -> None:
        """End the run and keep its results so far; a second signal ends the process."""
        self._signum = signum
        if not processes.are_several():  # several processes must stop after the same step
            self._error = self._error or Interrupted(signum)
        signal.signal(signum, signal.SIG_DFL)

    # --- programs ---------------------------------------------------------------------------------------------

    def _start_all(self) -> None:
        """Start everything; changes and faults at time 0 take effect before any time passes."""
        courses = Courses(self.env, self.bare, self._conditions, self.notes, self.look)
        for i, change in enumerate(self.experiment.changes):
            if isinstance(change, Course):
                courses.start(i, change)
            elif isinstance(change, Background):
                generator = rng.stream(self.experiment.scenario.seed, "background", i)
                BackgroundTraffic(self.env, self.network, change, generator, self.look)
        for node in self._members:
            self._programs.append(self._start(node))
        self.faults.start()
        for node in () if self.vectorized else self.nodes:
            self.faults.begin_step(node.rank, 1)

    def _start(self, node: Any) -> Running:
        def on_end(program: Running) -> None:
            self._left -= not node.is_returning
            node.end_jobs()
            if program.error is not None:
                self.fail(node.rank, program.error)
            elif not (program.is_cancelled or self._is_restarting):
                self.ends.end(node.ranks)
                if node.ranks[0] in self.experiment.counting_ranks:
                    self._forget_absent()

        program = self.experiment.strategy.program(node.ranks[0], self.experiment.world_size)

        async def run() -> None:
            await program(node, self.experiment.task)
            await node.catch_up()

        async def run_again(restarts: Restarts) -> None:
            step, state = await restarts.beginning(node)
            node.begin_after(step, state)
            self.faults.begin_step(node.rank, step + 1)
            await self._program_of(node, program, step + 1)

        if self._restarts is not None and self._is_restarting:
            return Running(self.env, run_again(self._restarts), on_end)
        return Running(self.env, run() if self.vectorized else self._program_of(node, program, 1), on_end)

    def _program_of(self, node: Any, program: Program, first_step: int) -> Coroutine[Any, Any, None]:
        if self._pairs is not None:
            return self._pairs.run(program, node, first_step)
        task = self.clock_task.from_step(first_step)
        return program(node, task if self.skipping is None else task.derived(last_ended=lambda: node.step))

    def _forget_absent(self) -> None:
        """Cancel pending restarts once the servers that lead the run have ended."""
        for node in self.nodes if self._is_dismissed else ():
            self._left -= node.is_returning
            node.is_returning = False

    def is_running(self, rank: int) -> bool:
        """Whether a rank's program has begun and not ended."""
        return not self._programs[rank].is_done

    def deliver(self, dst: int, message: Message) -> None:
        """Put a message that has arrived into its receiver's mailbox."""
        self.nodes[dst].mailbox.put(message)

    def crash(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None:
        """Stop a rank's program immediately, and report the cause to the others; it may be due back `at_step`."""
        node, self._error = self.nodes[rank], self._error or self.collectives.interruption(rank)
        self._left -= node.is_returning  # a further fault has ended all hope of its return
        node.is_returning = returns
        self._programs[rank].cancel()
        node.crash(cause)
        self.transport.crash(rank, cause)
        if self._restarts is not None and not self.ends.is_over:
            self._restarts.on_crash(node)
        if self._is_restarting:
            return
        if self.experiment.is_server_driven and not self.first.is_up:
            self.fail(rank, RankFailed(f"rank {rank} (server)", f"step {node.log.step}", cause))
        if self.views is not None:
            self.views.lose(node, at_step)
        if self.saving is not None:
            self.saving.look()
        self.ends.crash(node)
        if not any(each.is_up or each.is_returning for each in self.nodes):
            self.fail(rank, RankFailed(f"rank {rank}", f"step {node.log.step}", f"{cause}, and no rank is left"))

    def freeze(self, rank: int, *, returns: bool) -> None:  # noqa: ARG002 - for an emulated run
        """Stop a rank's computations and messages, without a word to the others."""
        self.nodes[rank].thaw, self._error = self.env.event(), self._error or self.collectives.interruption(rank)

    def thaw(self, rank: int) -> None:
        """Let a frozen rank continue."""
        event, self.nodes[rank].thaw = self.nodes[rank].thaw, None
        event.succeed()

    def restart(self, rank: int) -> None:
        """Restart a rank's program from the beginning, unless the run has ended."""
        node = self.nodes[rank]
        if not node.is_returning:
            return
        strategy = self.experiment.strategy
        if node.has_state and strategy.is_lock_step and not (strategy.recovery.tolerates_loss or self._is_restarting):
            self.fail(rank, RankFailed(f"rank {rank}", f"step {node.log.step}", node.fate))  # no rank has missed it yet
        node.restart()
        self.transport.restart(rank)
        self.partitions.look_again()
        self._programs[rank] = self._start(node)
        if self._restarts is not None and self._is_restarting:
            self._restarts.look()
        else:
            self.faults.begin_step(rank, 1)

    def look(self) -> None:
        """Request a deadlock check after an external event, so that such events do not keep a stuck run alive."""
        self._must_look = True

    def _is_stuck(self) -> bool:
        """Whether all programs wait for each other, after all events at the current time have been processed."""
        if self.env.peek() <= self.env.now:
            return False
        self._must_look = False
        if self.views is not None and self.views.quorum.paused_until is not None:
            return False
        is_busy = self.transport.is_busy or self.collectives.is_busy or self._is_restarting
        if is_busy or any(node.is_returning for node in self.nodes):
            return False
        return all(program.is_done or node.is_idle for node, program in zip(self._members, self._programs, strict=True))

    def fail(self, rank: int | PerRank, error: BaseException) -> None:
        """End the run because of an error in a program, unless it restarts from a checkpoint."""
        if self._restarts is None or self.ends.is_over or not self._restarts.take(rank, error):  # type: ignore[arg-type]
            self.give_up(rank, error)

    def give_up(self, rank: int | PerRank, error: BaseException) -> None:
        """End the run with an error."""
        if self._error is None:
            if type(rank) is PerRank:
                raise Parted("an error must name its rank") from error
            self._where = f"in the program of rank {rank} at {self.env.now:.9g} s of virtual time"
            self._error = error

    def _as_error(self) -> Exception | None:
        error = self._error
        if isinstance(error, PeerLost) and self.partitions.has_parted:
            error.add_note("real.heartbeat_timeout says for how long links may carry nothing; a longer one waits")
        return None if error is None else of_program(error, self._where)

    def _deadlock(self) -> Deadlock:
        if self.vectorized:
            raise Parted("all wait for each other")
        lines = []
        for node, program in zip(self._members, self._programs, strict=True):
            if program.is_done:
                continue
            waits = [str(waiter) for waiter in node.mailbox.waiters]
            waits += [f"checkpoint(step={node.step})"] * self.ends.is_waiting(node)
            waits += self.collectives.waits_of(node) + ([] if self.views is None else self.views.waits_of(node))
            waits += self.pipelines.waits_of(node.rank)
            unread = [f"{message.tag!r} from rank {message.src}" for message in node.mailbox.unread[:3]]
            has = f"; unread: {', '.join(unread)}" if unread else ""
            name = f"rank {node.rank}{' (server)' * (node.role == 'server')} (step {node.log.step})"
            lines.append(f"  {name} waits for {' and '.join(waits) or 'nothing'}{has}")
        head = f"deadlock at {self.env.now:.9g} s of virtual time: nothing is in flight, and"
        return Deadlock("\n".join([head, *lines[:20], *(["  ..."] if len(lines) > 20 else [])]))

    # --- restarts ---------------------------------------------------------------------------------------------

    def rewind(self, checkpoint: Checkpoint) -> None:
        """Drop the results after a checkpoint; all programs have been stopped."""
        experiment, step = self.experiment, checkpoint.step
        for node in self.nodes if experiment.strategy.is_lock_step else (self.nodes[i] for i in self._writers()):
            node.log.rewind(step, checkpoint.marks.get(node.rank, Mark()))
        self.evaluations.rewind(step, has_caught_up=self.resuming.has_caught_up)
        self.resuming.rewind(step)
        self.collectives.forget()
        self.personal.restore(checkpoint.personal)
        if self.views is not None:
            self.views.rewind(step)
        self.ends, self._evaluated = self._barrier(), min(self._evaluated, step)
        self._left = sum(node.is_up or node.is_returning for node in self.nodes)

    def reconnect(self, ranks: Collection[int]) -> None:
        """Let the new processes of these ranks continue together, without the news of those that came and went."""
        for node in (node for node in self.nodes if node.is_up):
            node.mailbox = OrderedMailbox()
            self.transport.restart(node.rank)
            if self.views is None and not self.experiment.is_server_driven:
                node.forget_restarts()
        if self.views is not None:
            self.views.admit(ranks)

    def end_with(self, checkpoint: Checkpoint) -> None:
        """End the run with the models of a checkpoint."""
        self._has_run_out = True
        for node in self.nodes:
            node.is_returning, node.models = False, checkpoint.ranks[min(checkpoint.ranks)].models
        for program in self._programs:
            program.cancel()
        self._left = 0
        if self._has_numbers:
            replicas = {rank: each.models for rank, each in checkpoint.ranks.items() if self._needs_replicas}
            self.evaluations.end_with(float(self.env.now), checkpoint.step, self.first.models, replicas)

    # --- the end of a step ------------------------------------------------------------------------------------

    async def checkpoint(self, node: Any) -> bool:
        """Return whether a node continues after the step that it has ended."""
        if self._error is not None:  # the run is over; a program that never waits would not notice
            await wait(self.env.event())
        if self.views is not None:
            self.views.end_step(node)
        if node is (self.nodes[self._front] if self.views is None else self.first):
            self._report_progress(node)
            self.personal.end_step(self.nodes)
        shares_models = self._needs_replicas and self.experiment.strategy.is_lock_step
        is_evaluation = shares_models and self.ends.is_evaluation(node.earliest, node.step)
        if is_evaluation:
            self.evaluations.add_replicas(node.step, self._models_of(node))
        continues = await self.ends.decide(node, is_first=node is self.first)
        if shares_models and not (continues or is_evaluation):
            self.evaluations.add_replicas(node.step, self._models_of(node))
        if node is self.first:
            self.resuming.end_step(node.step, self._members, self.evaluations.known, is_end=not continues)
        if self.views is not None and not continues:
            self.views.end()
        return continues

    def _report_progress(self, node: Any) -> None:
        if processes.are_several() and (signum := processes.end_step(node.step, self._signum)):
            self._error = Interrupted(signum)
        if self._progress is not None:
            worker = self.nodes[0] if self.views is None else node
            last_step = self.experiment.task.schedule.last_step
            self._progress(node.first_time, node.step, last_step, last_loss(worker.log), self._sent_nbytes())
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self._findings)

    def _state(self) -> dict[str, Any]:
        return {"steps": self.first.step, "time_s": self.first.first_time, "bytes": {"total": self._sent_nbytes()}}

    def _sent_nbytes(self) -> int:
        """Return the total that all ranks have sent so far [byte]."""
        sent = ((node.log.sent_nbytes, len(node.ranks)) for node in self._members)
        return sum(nbytes * num if isinstance(nbytes, int) else int(nbytes.sum()) for nbytes, num in sent)

    def _evaluate(self, step: int, time: float) -> Score:
        """Evaluate the first counting rank's models; return `Schedule.score` if they may end the run."""
        if self.views is not None and step <= self._evaluated:  # by a member that was ahead, and has crashed
            return None
        experiment, num_awaited, self._evaluated = self.experiment, 0, step
        if self._needs_replicas and experiment.strategy.models.is_personal:
            self.evaluations.add_replicas(step, experiment.personal_models(self.first.models, self.personal.known))
        elif self._needs_replicas and not experiment.strategy.is_lock_step:  # there is no common step: take the latest
            self.evaluations.add_replicas(step, dict(ChainMap(*map(self._models_of, self._members))))
        elif self._needs_replicas and not self.ends.awaits_verdict(time, step):
            workers = self.nodes[: experiment.world_size]
            num_awaited = (
                sum(node.is_up for node in workers) if self.views is None else len(self.views.quorum.state.members)
            )
        if not self._has_numbers:
            return None if self._verdict is None else self._verdict(step, time)
        return self.evaluations.add(time, step, self.first.models, num_awaited)

    def _models_of(self, node: Any) -> dict[int, Any]:
        """Return the latest models of a node's workers, by rank."""
        if not (node.is_up and node.models and node.ranks[0] < self.experiment.world_size):
            return {}
        return dict(zip(node.ranks, node.models_of_each() if self.vectorized else [node.models], strict=True))
