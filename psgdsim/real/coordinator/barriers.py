"""The coordinator's side of training: step barriers, stop decisions and evaluation results."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.errors import StrategyError
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.log import warn
from psgdsim.core.evaluation_log import EvaluationLog
from psgdsim.core.node import check_together
from psgdsim.core.stop_rules import EvaluationTimer, Score, ServerVerdict
from psgdsim.core.views.downtimes import Downtimes
from psgdsim.real.clock import Clock
from psgdsim.real.control import messages
from psgdsim.real.coordinator.deadline import Deadline
from psgdsim.real.coordinator.hand_out import hand_out, states_of
from psgdsim.real.coordinator.inputs import InputCheck
from psgdsim.real.coordinator.members import Left, Member, Said
from psgdsim.real.coordinator.supervisor import Comeback, Supervisor
from psgdsim.real.coordinator.views import Views
from psgdsim.real.fingerprint import can_adopt
from psgdsim.real.inputs import Digests
from psgdsim.scenario.cluster.quorum import start_quorum
from psgdsim.scenario.experiment import Experiment


class Training:
    """The training loop of one run, including the warm-up.

    Attributes:
        time: the finish time of the last rank, as far as it is known [s].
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
        inputs: Digests | None = None,
        row_file: RowFile | None = None,
    ) -> None:
        self._experiment = experiment
        self._supervisor = supervisor
        self._membership = supervisor.membership
        self._inputs = InputCheck(inputs or {}, self._membership)
        self._schedule, self._strategy = experiment.task.schedule, experiment.strategy
        self._counting_ranks = experiment.counting_ranks
        earlier = () if experiment.resumed is None else experiment.resumed.evals
        self.evaluations = EvaluationLog(self._schedule, row_file, earlier)
        self._arrived: dict[int, messages.Barrier] = {}
        self._finished: dict[int, float] = {}
        self._verdict = ServerVerdict()
        self._num_engine_calls = 0
        self._early: list[Said | Left] = []  # events from before the start that only training can handle
        self._cuts: set[frozenset[int]] = set()
        self._deadline = Deadline(self._membership)
        self._timer = EvaluationTimer(self._schedule)
        self.has_begun = False
        self.time = 0.0
        self._clock = Clock()
        self.is_exact = True
        self._is_mixed = self._are_unlike = False
        self._first_arithmetic: tuple[Member, str] | None = None
        self.downtimes = Downtimes()
        self.views: Views | None = None
        if (elasticity := experiment.strategy.recovery.elasticity) is not None:
            faults = () if experiment.scenario.real.emulate == "none" else experiment.faults
            quorum = start_quorum(experiment.scenario, elasticity, faults, experiment.resumed)
            self.views = Views(quorum, supervisor, self._clock)

    @property
    def counting(self) -> Sequence[int]:
        """The ranks that end the steps together, ascending."""
        if self.views is None:
            return self._counting_ranks
        return self.views.active or self._counting_ranks

    @property
    def first(self) -> int:
        """The rank whose progress and models are the run's: a leading server, or else the first counting rank."""
        return self._experiment.world_size if self._verdict.step else self.counting[0]

    @property
    def awaited(self) -> list[int]:
        """The missing ranks if training is paused, and otherwise none."""
        return sorted(self._membership.awaited) if self.views is None else self.views.awaited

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
                self._lose_in_warm_up(Left(member, "it was not there at the start"))
        while not all(member in ready for member in membership.members if not member.is_returning):
            event = await self._supervisor.next()
            if isinstance(event, Left):
                self._lose_in_warm_up(event)
            elif isinstance(event.message, messages.Inputs):
                self._inputs.compare(event.member, event.message.digests)
            elif isinstance(event.message, messages.Ready) and event.member.is_returning:
                self._early.append(event)
            elif isinstance(event.message, messages.Ready):
                ready[event.member] = event.message.arithmetic
                _warn_of_devices(event.message)
            elif isinstance(event.message, messages.Barrier):
                arrived[event.member] = event.message.step
            else:
                raise event.unexpected()
            first = [member for member in membership.present if not member.is_returning]
            steps = {member.rank: arrived[member] for member in first if member in arrived}
            if steps and all(member in arrived or member in ready for member in first):
                check_together(steps, [member.rank for member in first if member in ready])
                membership.send_all(first, messages.Resume(steps[min(steps)], go_on=False, pause=0.0))
                arrived = {}
        self._compare({member: text for member, text in ready.items() if member in membership.present})

    def _lose_in_warm_up(self, left: Left) -> None:
        """Continue without a worker of an elastic run, unless it was the last one."""
        membership, member = self._membership, left.member
        if self.views is None or all(each.is_returning for each in membership.present):
            raise left.unexpected()
        if member.stage == "warm-up":  # the others were told that it is there
            membership.send_all(membership.members, messages.Lost(member.rank, left.cause, member.incarnation))
        self.views.note_loss(member.rank, left.cause, self._supervisor.recover(left, is_needed=False))

    def _compare(self, arithmetics: Mapping[Member, str]) -> None:
        """Record ranks that round differently; raise `StrategyError` if the strategy needs identical bits."""
        self._first_arithmetic = min(arithmetics.items(), key=lambda pair: pair[0].rank)
        first, *others = sorted(arithmetics, key=lambda member: member.rank)
        odd = next((member for member in others if arithmetics[member] != arithmetics[first]), None)
        settings = self._experiment.scenario.real
        self.is_exact = odd is None and (arithmetics[first].startswith("cpu") or settings.replicas == "exact")
        if odd is None:
            return
        on_cpu = all(arithmetics[member].startswith("cpu") for member in (first, odd))
        why = "different CPUs" if on_cpu else f"other devices or kernels ({odd.device} against {first.device})"
        unlike = f"{odd.name} at {odd.place} rounds differently from {first.name} at {first.place}: {why}"
        if self._strategy.models.is_bitwise:
            raise StrategyError(f"{unlike}; this strategy needs the same bits from all, so that machines must be alike")
        if settings.replicas == "exact":
            raise StrategyError(f"{unlike}; use machines that are alike, or real.replicas: close")
        self._is_mixed, self._are_unlike = can_adopt(self._experiment), True
        text = f"{unlike}; replicas of the parameters differ in their last digits"
        if self._is_mixed:
            text += f", and adopt those of rank 0 every {settings.adopt_every} steps (real.adopt_every)"
        self._membership.warnings.append(Diagnostic("different-replicas", text))

    def _compare_newcomer(self, member: Member, arithmetic: str) -> None:
        """Record a replacement that rounds differently, if it holds a replica."""
        if self.views is not None and self._first_arithmetic is not None and not self._are_unlike:
            first, expected = self._first_arithmetic
            if arithmetic != expected:
                self._compare({first: expected, member: arithmetic})

    def compare_replicas(self) -> None:
        """Warn if replicas end with different parameters although their GPUs rounded alike in the warm-up."""
        if self.is_exact or self._are_unlike:
            return
        replicas = set(self._strategy.replicas(self._experiment.world_size)).intersection(self.counting)
        reports = [member.report for member in self._membership.present if member.rank in replicas]
        if len({report.digest for report in reports if report is not None}) > 1:
            self._membership.warnings.append(
                Diagnostic(
                    "different-replicas",
                    "replicas of the parameters differ at the end, as GPU kernels may round differently from call to "
                    "call; real.replicas: exact asks for deterministic kernels",
                )
            )

    async def run(self, begin: float | None = None, down: Collection[int] = ()) -> None:
        """Coordinate the training steps until all programs have ended.

        Args:
            begin: the training time at which to start [s]; by default that of the checkpoint.
            down: the ranks that the scenario's faults keep away at that time.
        """
        membership = self._membership
        await self._start(begin, down)
        while any(self._is_awaited(member) for member in membership.present):
            await self._handle(await self._supervisor.next())
            self._pass_on_verdict()
            await self._meet_if_all_are_there()
        await self._supervisor.dismiss([member for member in membership.present if member.rank not in self._finished])
        if self._strategy.is_lock_step and not self._verdict.step:
            self.time = max((time for rank, time in self._finished.items() if rank in self.counting), default=self.time)
        self._note_idle_engine()

    def _note_idle_engine(self) -> None:
        engine = self._membership.layout.settings.collectives
        if engine != "tcp" and not self._num_engine_calls and len(self._finished) > 1:
            self._membership.warnings.append(
                Diagnostic(
                    "no-effect",
                    f"real.collectives: {engine} had no effect, because the strategy made no sum, gather or broadcast "
                    "among its workers; servers and gossip use TCP",
                    "real.collectives",
                )
            )

    async def _start(self, begin: float | None, down: Collection[int]) -> None:
        """Give the ranks their saved states, and start the clocks."""
        membership = self._membership
        heirs: Sequence[int] = ()
        first = [member for member in membership.members if not member.is_returning]
        for member in first:
            member.stage = "training"
        if self.views is not None:
            heirs = self.views.begin(down)
        elif self._strategy.recovery.survives_loss or (
            self._strategy.recovery.awaits_lost and self._supervisor.can_replace
        ):
            membership.expendable = set(membership.workers).difference(
                self._counting_ranks if self._experiment.is_server_driven else [0]
            )
        first = [member for member in first if member is not membership.relay]
        saved = self._experiment.resumed
        if saved is not None:
            self._early += await hand_out(self._supervisor, first, states_of(saved, self._counting_ranks[0], heirs))
        if begin is None:
            begin = 0.0 if saved is None else saved.time
        membership.send_all(first, messages.Start(begin, self._is_mixed, self.evaluations.since_best))
        self._clock.start(begin)
        self.downtimes.restart(begin)
        self._timer = EvaluationTimer(self._schedule, begin)
        self.has_begun = True
        for event in self._early:
            if isinstance(event, Left) or not event.member.is_lost:
                await self._handle(event)
        if self.views is not None:
            self.views.settle()

    async def _handle(self, event: Said | Left) -> None:
        if isinstance(event, Said):
            await self._handle_message(event)
            return
        membership = self._membership
        member = event.member
        comeback = Comeback(returns=False)
        membership.send_all(membership.members, messages.Lost(member.rank, event.cause, member.incarnation))
        self._arrived.pop(member.rank, None)
        self._deadline.forget(member)
        if member.rank not in self._finished:
            if self.views is None:
                self.downtimes.lose(member.rank, self._clock() - member.absence)
            comeback = self._supervisor.recover(event, is_needed=self._strategy.recovery.awaits_lost)
        if self.views is not None:
            self.views.lose(event, comeback)

    def _is_awaited(self, member: Member) -> bool:
        """Whether the run must wait for this rank; a restarted rank may rejoin after the servers have finished."""
        if self.views is not None:
            return self.views.is_training(member.rank) and member.rank not in self._finished
        is_late = member.incarnation > 1 and not member.progress.messages_received
        return member.rank not in self._finished and not (
            is_late and self._finished.keys() >= set(self._counting_ranks)
        )

    def fail(self) -> None:
        """Record the time at which the run failed."""
        self.time = max(self.time, self._clock())

    async def _handle_message(self, said: Said) -> None:
        rank, message = said.member.rank, said.message
        if isinstance(message, messages.Finished):
            self._finished[rank] = message.time
            self._num_engine_calls += message.num_engine_calls
            self._note_cuts(said.member, message.lost if self.views is None else {})
        elif isinstance(message, messages.Ask) and self.views is not None:
            self.views.on_ask(said.member, message)
        elif isinstance(message, messages.Inputs):
            self._inputs.compare(said.member, message.digests)
        elif isinstance(message, messages.Ready) and said.member.is_returning:
            self._start_newcomer(said.member, message)
        elif isinstance(message, messages.TimeUp | messages.Passed):
            self._deadline.on_message(said.member, message)
        elif isinstance(message, messages.Barrier):
            self._arrived[rank] = message
            if message.is_reached:
                others = [
                    member
                    for member in self._membership.present
                    if member.rank in self._counting_ranks and member is not said.member
                ]
                self._membership.send_all(others, messages.Stop())
        elif isinstance(message, messages.ServerStepEnded):
            self._verdict = ServerVerdict(message.step, message.continues)
        elif isinstance(message, messages.Evaluated) and message.time is not None:  # no barrier has asked for it
            self.take(message)
        else:
            raise said.unexpected()

    def _start_newcomer(self, member: Member, ready: messages.Ready) -> None:
        if member.failure:  # it is being refused for its plugin
            return
        member.stage = "training"
        self.downtimes.take_back(member.rank, self._clock())
        self._compare_newcomer(member, ready.arithmetic)
        start = messages.Start(self._clock(), since_best=self.evaluations.since_best, is_late=self._deadline.is_late)
        self._membership.send_all([member], start)

    def _note_cuts(self, member: Member, lost: Mapping[int, str]) -> None:
        """Warn about live ranks that lost their connection to each other while the run continued."""
        for peer in (self._membership.workers[rank] for rank in lost):
            pair = frozenset((member.rank, peer.rank))
            if not peer.is_lost and pair not in self._cuts:
                self._cuts.add(pair)
                self._membership.warnings.append(
                    Diagnostic("lost-peer", f"{member.name} lost {peer.name}, and the run continued: {lost[peer.rank]}")
                )

    @property
    def _at_barrier(self) -> list[Member]:
        """The present ranks that meet at the step barrier."""
        counting = set(self.counting)
        return [member for member in self._membership.present if member.rank in counting]

    def _pass_on_verdict(self) -> None:
        """Release the workers at barriers that a leading server has passed."""
        for rank in [rank for rank, barrier in self._arrived.items() if barrier.step <= self._verdict.step]:
            step = self._arrived.pop(rank).step
            resume = messages.Resume(step, self._verdict.continues_after(step), pause=0.0)
            self._membership.send_all([self._membership.workers[rank]], resume)

    async def _meet_if_all_are_there(self) -> None:
        """Release the step barrier, to continue or to stop, once all counting ranks have reached it."""
        counting = [member.rank for member in self._at_barrier]
        ended = [rank for rank in counting if rank in self._finished]
        if not self._arrived or len(self._arrived) + len(ended) < len(counting):
            return
        if self._strategy.is_lock_step:
            check_together({rank: met.step for rank, met in self._arrived.items()}, ended)
            step = self._arrived[min(self._arrived)].step
            await self._decide(step, max(barrier.time for barrier in self._arrived.values()))
        else:
            for rank, barrier in self._arrived.items():
                self._membership.send_all([self._membership.workers[rank]], messages.Resume(barrier.step, False, 0.0))
        self._arrived = {}

    async def _decide(self, step: int, now: float) -> None:
        """Tell all ranks whether to continue after the barrier's step."""
        since = time.perf_counter()
        self._clock.hold()
        self.time = now
        is_evaluated = self._timer.is_due(step, now)
        score = await self._evaluate(step) if is_evaluated else None
        is_late = self._deadline.last_step is not None and step >= self._deadline.last_step
        go_on = not (is_late or step >= self._schedule.last_step or self._schedule.is_reached(score))
        if not go_on and not is_evaluated:
            await self._evaluate(step)
        resume = messages.Resume(step, go_on, time.perf_counter() - since)
        self._membership.send_all(self._at_barrier, resume)
        self._clock.release(resume.pause)
        if self.views is not None and not go_on:
            self.views.end()

    async def _evaluate(self, step: int) -> Score:
        """Have the first rank evaluate its models; return `Schedule.score`."""
        asked = None
        while True:
            if (first := self._membership.workers[self.counting[0]]) is not asked:  # again after its loss
                self._membership.send_all([asked := first], messages.Evaluate(step))
            event = await self._supervisor.next()
            if isinstance(event, Said) and isinstance(event.message, messages.Evaluated):
                self.take(event.message)
                return self._schedule.score(event.message.rows, self.evaluations.since_best)
            if self.views is None:
                raise event.unexpected()
            await self._handle(event)

    def take(self, evaluated: messages.Evaluated) -> None:
        """Record an evaluation."""
        start = {"time": self.time if evaluated.time is None else evaluated.time, "step": evaluated.step}
        self.evaluations.add([{**start, "model": model, **row} for model, row in enumerate(evaluated.rows)])


def _warn_of_devices(ready: messages.Ready) -> None:
    for text in ready.warnings:
        warn("device-choice", text)
