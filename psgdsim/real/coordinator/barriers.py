"""The coordinator's side of training: step barriers, stop decisions and evaluation results."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from psgdsim.base.errors import RankFailed, StrategyError
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import warn
from psgdsim.base.system import pools
from psgdsim.base.units import time_text
from psgdsim.core.evaluation_log import EvaluationLog
from psgdsim.core.node import check_together
from psgdsim.core.stop_rules import EvaluationTimer, ServerVerdict, TargetScore
from psgdsim.core.views.downtimes import DowntimeLog
from psgdsim.real.clock import TrainingClock
from psgdsim.real.control import messages
from psgdsim.real.coordinator.deadline import DeadlineCoordinator
from psgdsim.real.coordinator.inputs import InputCheck
from psgdsim.real.coordinator.members import Member, MemberLeft, MessageReceived
from psgdsim.real.coordinator.restore import distribute_states, states_by_rank
from psgdsim.real.coordinator.supervisor import RejoinDecision, Supervisor
from psgdsim.real.coordinator.views import ViewManager
from psgdsim.real.fingerprint import can_resync_replicas
from psgdsim.real.inputs import InputDigests
from psgdsim.scenario.cluster.quorum import start_quorum
from psgdsim.scenario.experiment import Experiment

MAX_EVALUATION_SHARE: Final = 0.05
MAX_EVALUATION_SECONDS: Final = 0.1
"""A run warns if the evaluations on its clock exceed both this share of the time and these seconds."""


class TrainingController:
    """The training loop of one run, including the warm-up.

    Attributes:
        time: the finish time of the last rank, as far as known [s].
        has_begun: whether the warm-up is over, and the clock has started.
        is_exact: whether identical computations give identical bits on all ranks.
        evaluations: the evaluation results so far.
        views: decides the members, if workers may leave and join.
        downtimes: the absences of lost workers in a run without views.
    """

    def __init__(
        self,
        experiment: Experiment,
        supervisor: Supervisor,
        inputs: InputDigests | None = None,
        row_file: RowFile | None = None,
    ) -> None:
        self._experiment = experiment
        self._supervisor = supervisor
        self._membership = supervisor.membership
        self._inputs = InputCheck(inputs or {}, self._membership)
        self._schedule, self._strategy = experiment.task.schedule, experiment.strategy
        self._all_counting_ranks = experiment.counting_ranks
        earlier = () if experiment.resumed is None else experiment.resumed.evals
        self.evaluations = EvaluationLog(self._schedule, row_file, earlier)
        self._arrivals: dict[int, messages.BarrierReached] = {}
        self._finish_times: dict[int, float] = {}
        self._last_steps: dict[int, int] = {}
        self._verdict = ServerVerdict()
        self._num_engine_calls = 0
        # Events from before the start that only training can handle.
        self._early_events: list[MessageReceived | MemberLeft] = []
        self._partitioned_pairs: set[frozenset[int]] = set()
        self._deadline = DeadlineCoordinator(self._membership)
        self._timer = EvaluationTimer(self._schedule)
        self.has_begun = False
        self.time = self._begin_time = 0.0
        self._clock = TrainingClock()
        self.is_exact = True
        self._resyncs_replicas = self._rounding_differs = False
        self._first_arithmetic: tuple[Member, str] | None = None
        self._pool_sizes: set[int] = set()
        self.downtimes = DowntimeLog()
        self.views: ViewManager | None = None
        if (elasticity := experiment.strategy.recovery.elasticity) is not None:
            faults = () if experiment.scenario.real.emulate == "none" else experiment.faults
            quorum = start_quorum(experiment, elasticity, faults, experiment.resumed)
            self.views = ViewManager(quorum, supervisor, self._clock)

    @property
    def counting_ranks(self) -> Sequence[int]:
        """The ranks that end the steps together, ascending."""
        if self.views is None:
            return self._all_counting_ranks
        return self.views.active_ranks or self._all_counting_ranks

    @property
    def lead_rank(self) -> int:
        """The rank whose progress and models are the run's: a leading server, or else the first counting rank."""
        return self._experiment.world_size if self._verdict.step else self.counting_ranks[0]

    @property
    def awaited_ranks(self) -> list[int]:
        """The missing ranks if training is paused, and otherwise none."""
        return sorted(self._membership.awaited) if self.views is None else self.views.awaited_ranks

    @property
    def has_timed_out(self) -> bool:
        """Whether a pause has lasted for `real.join_timeout`."""
        if self.views is None:
            return self._membership.status().is_timed_out
        state = self.views.quorum.state
        return state.paused_since is not None and self._clock() >= state.paused_since + state.timeout

    async def warm_up(self) -> None:
        """Wait until all ranks are ready; synchronous ranks pass a barrier after their single warm-up step."""
        membership = self._membership
        arrived: dict[Member, int] = {}
        ready: dict[Member, str] = {}
        for _, member in sorted(membership.workers.items()):
            if member.is_lost:
                self._lose_in_warm_up(MemberLeft(member, "it was not there at the start"))
        while not all(member in ready for member in membership.members if not member.is_rejoining):
            event = await self._supervisor.next_event()
            if isinstance(event, MemberLeft):
                self._lose_in_warm_up(event)
            elif isinstance(event.message, messages.InputDigests):
                self._inputs.compare(event.member, event.message.digests)
            elif isinstance(event.message, messages.ProcessReady) and event.member.is_rejoining:
                self._early_events.append(event)
            elif isinstance(event.message, messages.ProcessReady):
                ready[event.member] = event.message.arithmetic
                self._pool_sizes.add(event.message.num_threads)
                _warn_of_devices(event.message)
            elif isinstance(event.message, messages.BarrierReached):
                arrived[event.member] = event.message.step
            else:
                raise event.to_error()
            initial = [member for member in membership.present if not member.is_rejoining]
            steps = {member.rank: arrived[member] for member in initial if member in arrived}
            if steps and all(member in arrived or member in ready for member in initial):
                check_together(steps, [member.rank for member in initial if member in ready])
                membership.send_all(initial, messages.ResumeAfterBarrier(steps[min(steps)], go_on=False, pause=0.0))
                arrived = {}
        self._compare_rounding({member: text for member, text in ready.items() if member in membership.present})

    def _lose_in_warm_up(self, left: MemberLeft) -> None:
        """Continue an elastic run without a lost worker, unless no other worker remains."""
        membership, member = self._membership, left.member
        if self.views is None or all(other.is_rejoining for other in membership.present):
            raise left.to_error()
        if member.stage == "warm-up":  # the others were told that it is there
            membership.send_all(membership.members, messages.RankLost(member.rank, left.cause, member.incarnation))
        self.views.record_early_loss(member.rank, left.cause, self._supervisor.recover(left, is_needed=False))

    def _compare_rounding(self, arithmetics: Mapping[Member, str]) -> None:
        """Record ranks that round differently; raise `StrategyError` if the strategy needs identical bits."""
        self._first_arithmetic = min(arithmetics.items(), key=lambda pair: pair[0].rank)
        first, *others = sorted(arithmetics, key=lambda member: member.rank)
        outlier = next((member for member in others if arithmetics[member] != arithmetics[first]), None)
        settings = self._experiment.scenario.real
        self.is_exact = outlier is None and (arithmetics[first].startswith("cpu") or settings.replicas == "exact")
        if outlier is None:
            return
        on_cpu = all(arithmetics[member].startswith("cpu") for member in (first, outlier))
        why = "different CPUs" if on_cpu else f"other devices or kernels ({outlier.device} against {first.device})"
        mismatch = (
            f"{outlier.name} at {outlier.location} rounds differently from {first.name} at {first.location}: {why}"
        )
        if self._strategy.models.is_bitwise:
            raise StrategyError(
                f"{mismatch}; this strategy needs the same bits from all, so that machines must be alike"
            )
        if settings.replicas == "exact":
            raise StrategyError(f"{mismatch}; use machines that are alike, or real.replicas: close")
        self._resyncs_replicas, self._rounding_differs = can_resync_replicas(self._experiment), True
        text = f"{mismatch}; replicas of the parameters differ in their last digits"
        if self._resyncs_replicas:
            text += f", and adopt those of rank 0 every {settings.adopt_every} steps (real.adopt_every)"
        elif len(self._strategy.replicas(self._experiment.world_size)) > 1:
            text += ", and may drift apart, because this strategy ignores real.adopt_every; use machines that are alike"
        self._membership.warn("different-replicas", text)

    def _compare_newcomer(self, member: Member, arithmetic: str) -> None:
        """Record a replacement process that holds a replica and rounds differently."""
        if self.views is not None and self._first_arithmetic is not None and not self._rounding_differs:
            first, expected = self._first_arithmetic
            if arithmetic != expected:
                self._compare_rounding({first: expected, member: arithmetic})

    def compare_replicas(self) -> None:
        """Warn if replicas end with different parameters although their machines rounded alike in the warm-up."""
        sizes = sorted(self._pool_sizes - {0})
        if (self.is_exact and len(sizes) < 2) or self._rounding_differs:
            return
        replicas = set(self._strategy.replicas(self._experiment.world_size)).intersection(self.counting_ranks)
        reports = [member.report for member in self._membership.present if member.rank in replicas]
        if len({report.digest for report in reports if report is not None}) < 2:
            return
        cause = (
            "GPU kernels may round differently from call to call; real.replicas: exact asks for deterministic kernels"
        )
        if len(sizes) > 1:
            cause = (
                f"the ranks split long sums among {sizes[0]} to {sizes[-1]} threads; set {pools.SIZE_ENV_VAR} to the "
                "same number on all machines"
            )
            self.is_exact = self._experiment.scenario.real.replicas == "exact"  # which then fails the run
        self._membership.warn("different-replicas", f"replicas of the parameters differ at the end, as {cause}")

    async def run(self, begin: float | None = None, down: Collection[int] = ()) -> None:
        """Coordinate the training steps until all programs have ended.

        Args:
            begin: the training time at which to start [s]; by default the checkpoint's time.
            down: the ranks that the scenario's faults keep away at that time.
        """
        membership = self._membership
        await self._start(begin, down)
        while any(self._is_awaited(member) for member in membership.present):
            await self._handle_event(await self._supervisor.next_event())
            self._forward_server_verdict()
            await self._release_barrier_if_full()
        await self._supervisor.dismiss_latecomers(
            [member for member in membership.present if member.rank not in self._finish_times]
        )
        if self._strategy.is_lock_step and not self._verdict.step:
            self.time = max(
                (time for rank, time in self._finish_times.items() if rank in self.counting_ranks), default=self.time
            )
        if self.views is not None and self.views.quorum.history.out_of_time_at is not None:
            self.time = self.views.quorum.history.out_of_time_at
            await self._end_in_pause(self.views.keep_latest_members(self._last_steps))
        self._warn_if_backend_unused()

    async def _end_in_pause(self, step: int) -> None:
        """Let the members evaluate and save their last step, after `max_time` has ended their wait for others."""
        self._membership.send_all(self._barrier_members, messages.EndInPause(step, self.time))
        while any(member.rank not in self._arrivals for member in self._barrier_members):
            await self._handle_event(await self._supervisor.next_event())
        if not any(row["step"] == step for row in self.evaluations.rows_until(step)[-1:]):
            await self._evaluate(step)
        self._membership.send_all(self._barrier_members, messages.ResumeAfterBarrier(step, go_on=False, pause=0.0))

    def _warn_if_backend_unused(self) -> None:
        engine = self._membership.layout.settings.collectives
        if engine != "tcp" and not self._num_engine_calls and len(self._finish_times) > 1:
            self._membership.warnings.append(
                Diagnostic(
                    "no-effect",
                    f"real.collectives: {engine} had no effect, because the strategy made no sum, gather or broadcast "
                    "among its workers; servers and gossip use TCP",
                    "real.collectives",
                )
            )

    async def _start(self, begin: float | None, down: Collection[int]) -> None:
        """Send the saved states to the ranks, and start the clocks."""
        membership = self._membership
        heirs: Sequence[int] = ()
        initial = [member for member in membership.members if not member.is_rejoining]
        for member in initial:
            member.stage = "training"
        if self.views is not None:
            heirs = self.views.seed_first_view(down)
        elif self._strategy.recovery.survives_loss or (
            self._strategy.recovery.awaits_lost and self._supervisor.can_replace
        ):
            membership.expendable = set(membership.workers).difference(
                self._all_counting_ranks if self._experiment.is_server_driven else [0]
            )
        initial = [member for member in initial if member is not membership.relay]
        saved = self._experiment.resumed
        if saved is not None:
            self._early_events += await distribute_states(
                self._supervisor, initial, states_by_rank(saved, self._all_counting_ranks[0], heirs)
            )
        if begin is None:
            begin = 0.0 if saved is None else saved.time
        membership.send_all(initial, messages.StartTraining(begin, self._resyncs_replicas, self.evaluations.since_best))
        self._clock.start(begin)
        self._begin_time = begin
        self.downtimes.record_restart(begin)
        self._timer = EvaluationTimer(self._schedule, begin)
        self.has_begun = True
        for event in self._early_events:
            if isinstance(event, MemberLeft) or not event.member.is_lost:
                await self._handle_event(event)
        if self.views is not None:
            self.views.apply_decisions()

    async def _handle_event(self, event: MessageReceived | MemberLeft) -> None:
        if isinstance(event, MessageReceived):
            await self._handle_message(event)
            return
        membership = self._membership
        member = event.member
        rejoin = RejoinDecision(returns=False)
        membership.send_all(membership.members, messages.RankLost(member.rank, event.cause, member.incarnation))
        self._arrivals.pop(member.rank, None)
        self._deadline.stop_waiting_for(member)
        if member.rank not in self._finish_times:
            if self.views is None:
                self.downtimes.record_loss(member.rank, self._clock() - member.absence)
            rejoin = self._supervisor.recover(event, is_needed=self._strategy.recovery.awaits_lost)
        if self.views is not None:
            self.views.on_loss(event, rejoin)

    def _is_awaited(self, member: Member) -> bool:
        """Whether the run must wait for this rank; a restarted rank may rejoin after the servers have finished."""
        if self.views is not None:
            return self.views.is_training(member.rank) and member.rank not in self._finish_times
        is_late = member.incarnation > 1 and not member.progress.messages_received
        return member.rank not in self._finish_times and not (
            is_late and self._finish_times.keys() >= set(self._all_counting_ranks)
        )

    def record_failure_time(self) -> None:
        """Record the time at which the run failed."""
        self.time = max(self.time, self._clock())

    async def _handle_message(self, event: MessageReceived) -> None:
        rank, message = event.member.rank, event.message
        if isinstance(message, messages.ProgramFinished):
            self._finish_times[rank] = message.time
            self._last_steps[rank] = message.last_step
            self._num_engine_calls += message.num_engine_calls
            self._warn_of_timed_evaluations(event.member, message)
            self._warn_of_partitions(event.member, message.lost if self.views is None else {})
        elif isinstance(message, messages.QuorumQuery) and self.views is not None:
            self.views.on_request(event.member, message)
        elif isinstance(message, messages.InputDigests):
            self._inputs.compare(event.member, message.digests)
        elif isinstance(message, messages.ProcessReady) and event.member.is_rejoining:
            self._start_newcomer(event.member, message)
        elif isinstance(message, messages.TimeUp | messages.StepPassed):
            self._deadline.on_message(event.member, message)
        elif isinstance(message, messages.BarrierReached):
            self._handle_barrier(event.member, message)
        elif isinstance(message, messages.ServerStepEnded):
            self._verdict = ServerVerdict(message.step, message.continues)
        elif isinstance(message, messages.HoldClock | messages.ReleaseClock):
            self._pass_on_pause(event.member, message)
        elif isinstance(message, messages.EvalResult) and message.time is not None:  # no barrier has asked for it
            self.record_evaluation(message)
        else:
            raise event.to_error()

    def _pass_on_pause(self, server: Member, message: messages.HoldClock | messages.ReleaseClock) -> None:
        """Hold or release all clocks for a leading server's evaluation."""
        if isinstance(message, messages.HoldClock):
            self._clock.hold()
        else:
            self._clock.release(message.pause)
        self._membership.send_all([member for member in self._membership.present if member is not server], message)

    def _handle_barrier(self, member: Member, barrier: messages.BarrierReached) -> None:
        self._arrivals[member.rank] = barrier
        if barrier.is_reached:
            counting = (other for other in self._membership.present if other.rank in self._all_counting_ranks)
            self._membership.send_all([other for other in counting if other is not member], messages.StopTraining())

    def _start_newcomer(self, member: Member, ready: messages.ProcessReady) -> None:
        if member.failure:  # it is being refused for its plugin
            return
        member.stage = "training"
        self.downtimes.record_return(member.rank, self._clock())
        self._compare_newcomer(member, ready.arithmetic)
        self._pool_sizes.add(ready.num_threads)
        start = messages.StartTraining(
            self._clock(), since_best=self.evaluations.since_best, is_late=self._deadline.is_late
        )
        self._membership.send_all([member], start)

    def _warn_of_timed_evaluations(self, member: Member, finished: messages.ProgramFinished) -> None:
        """Warn if a rank has waited for evaluations, as they could not keep up or not run beside its training."""
        seconds, total = finished.evaluation_seconds, finished.time - self._begin_time
        if seconds > max(MAX_EVALUATION_SECONDS, MAX_EVALUATION_SHARE * total):
            text = (
                f"evaluations have held up {member.name} for {time_text(seconds)} of {time_text(total)}, which counts "
                "as training time, unlike in a synchronous run; raise evaluate.every before you compare times"
            )
            self._membership.warnings.append(Diagnostic("uncertain-time", text, "evaluate.every"))

    def _warn_of_partitions(self, member: Member, lost: Mapping[int, str]) -> None:
        """Warn about live ranks that lost their connection to each other while the run continued."""
        for peer in (self._membership.workers[rank] for rank in lost):
            pair = frozenset((member.rank, peer.rank))
            if not peer.is_lost and pair not in self._partitioned_pairs:
                self._partitioned_pairs.add(pair)
                self._membership.warn(
                    "lost-peer", f"{member.name} lost {peer.name}, and the run continued: {lost[peer.rank]}"
                )

    @property
    def _barrier_members(self) -> list[Member]:
        """The present ranks that meet at the step barrier."""
        counting = set(self.counting_ranks)
        return [member for member in self._membership.present if member.rank in counting]

    def _forward_server_verdict(self) -> None:
        """Release the workers at barriers that a leading server has passed."""
        for rank in [rank for rank, barrier in self._arrivals.items() if barrier.step <= self._verdict.step]:
            step = self._arrivals.pop(rank).step
            resume = messages.ResumeAfterBarrier(step, self._verdict.continues_after(step), pause=0.0)
            self._membership.send_all([self._membership.workers[rank]], resume)

    async def _release_barrier_if_full(self) -> None:
        """Release the step barrier, to continue or to stop, once all counting ranks have arrived."""
        counting = [member.rank for member in self._barrier_members]
        ended = [rank for rank in counting if rank in self._finish_times]
        if not self._arrivals or len(self._arrivals) + len(ended) < len(counting):
            return
        if self._strategy.is_lock_step:
            check_together({rank: barrier.step for rank, barrier in self._arrivals.items()}, ended)
            step = self._arrivals[min(self._arrivals)].step
            await self._continue_or_stop(step, max(barrier.time for barrier in self._arrivals.values()))
        else:
            await self._evaluate_final_mean()
            for rank, barrier in self._arrivals.items():
                self._membership.send_all(
                    [self._membership.workers[rank]], messages.ResumeAfterBarrier(barrier.step, False, 0.0)
                )
        self._arrivals = {}

    async def _evaluate_final_mean(self) -> None:
        """Evaluate the mean model of asynchronous workers that have all finished, unless a target has ended the run."""
        barriers = self._arrivals.values()
        if self._experiment.task.measures.scores_mean and not any(barrier.is_reached for barrier in barriers):
            self.time = max(barrier.time for barrier in barriers)
            await self._evaluate(self._arrivals[min(self._arrivals)].step)

    async def _continue_or_stop(self, step: int, now: float) -> None:
        """Tell all ranks whether to continue after the barrier's step."""
        since = time.perf_counter()
        self._clock.hold()
        self.time = now
        is_evaluated = self._timer.is_due(step, now)
        score = await self._evaluate(step) if is_evaluated else None
        is_late = self._deadline.last_step is not None and step >= self._deadline.last_step
        continues = not (is_late or step >= self._schedule.last_step or self._schedule.is_reached(score))
        if not continues and not is_evaluated:
            await self._evaluate(step)
        resume = messages.ResumeAfterBarrier(step, continues, time.perf_counter() - since)
        self._membership.send_all(self._barrier_members, resume)
        self._clock.release(resume.pause)
        if self.views is not None and not continues:
            self.views.end()

    async def _evaluate(self, step: int) -> TargetScore:
        """Have the first rank evaluate the models; return `Schedule.score`."""
        asked = None
        while True:
            if not self._barrier_members:
                raise RankFailed("the workers", f"after step {step}", "all were lost before the evaluation")
            if (first := self._membership.workers[self.counting_ranks[0]]) is not asked:  # again after its loss
                self._membership.send_all([asked := first], messages.EvalRequest(step))
            event = await self._supervisor.next_event()
            if isinstance(event, MessageReceived) and isinstance(event.message, messages.EvalResult):
                self.record_evaluation(event.message)
                return self._schedule.score(event.message.rows, self.evaluations.since_best)
            if self.views is None and self._strategy.is_lock_step:
                raise event.to_error()
            await self._handle_event(event)

    def record_evaluation(self, evaluated: messages.EvalResult) -> None:
        """Record an evaluation."""
        start = {"time": self.time if evaluated.time is None else evaluated.time, "step": evaluated.step}
        self.evaluations.add([{**start, "model": model, **row} for model, row in enumerate(evaluated.rows)])


def _warn_of_devices(ready: messages.ProcessReady) -> None:
    for text in ready.warnings:
        warn("device-choice", text)
