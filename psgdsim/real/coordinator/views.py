"""The coordinator's side of a run whose workers may leave and join; `psgdsim.core.views` makes the decisions."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

from psgdsim.base.errors import PsgdsimError, RankFailed
from psgdsim.base.output.log import logger
from psgdsim.core.views.protocol import CHANGING, COMMITTED, View
from psgdsim.core.views.quorum import Quorum, QuorumAnswer
from psgdsim.core.views.rules import describe_ranks, format_rank_list
from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import Member, MemberLeft
from psgdsim.real.coordinator.supervisor import RejoinDecision, Supervisor

NOTICE_CAUSE = "it has left after a notice (SIGTERM)"


class ViewManager:
    """Connects the processes of a run to a `Quorum`, and lets workers with a notice leave.

    Attributes:
        is_deserted: whether all workers that have the model want to leave, and are ready to send the model.
    """

    def __init__(self, quorum: Quorum, supervisor: Supervisor, clock: Callable[[], float]) -> None:
        self.quorum, self._supervisor, self._clock = quorum, supervisor, clock
        self._membership = supervisor.membership
        self.is_deserted = False
        self._leaving: set[Member] = set()
        self._newcomers: set[int] = set()  # members that have not ended a step since they were given a copy

    @property
    def active_ranks(self) -> list[int]:
        """The members that still end steps, ascending; all members if there are none."""
        state = self.quorum.state
        training = state.members | state.stranded
        return sorted(training - self._stopped_ranks or training)

    @property
    def _stopped_ranks(self) -> set[int]:
        """The ranks whose group has stopped training because a group member has a notice."""
        state = self.quorum.state
        leavers = {member.rank for member in self._leaving if not member.is_lost and member.rank in state.waiting}
        return state.groups.expand_to_groups(leavers & state.members)

    @property
    def idle_ranks(self) -> set[int]:
        """The workers present during a pause: the members, and the waiting workers of incomplete groups."""
        state = self.quorum.state
        return state.members | (state.waiting.keys() - state.groups.in_complete_groups(state.waiting))

    @property
    def awaited_ranks(self) -> list[int]:
        """The missing workers if training is paused, and otherwise none."""
        state = self.quorum.state
        return [] if self.quorum.paused_until is None else sorted(set(range(state.size)) - self.idle_ranks - state.gone)

    def is_training(self, rank: int) -> bool:
        """Return whether a rank may still end a step in this view."""
        return rank in self.quorum.state.members or rank in self.quorum.state.stranded

    def record_early_loss(self, rank: int, cause: str, rejoin: RejoinDecision) -> None:
        """Record that a worker is missing before the first view."""
        if self.quorum.state.elasticity.waits:
            self.quorum.state.former.add(rank)
        self.quorum.record_loss(rank, cause, returns=rejoin.returns)

    def seed_first_view(self, down: Collection[int]) -> Sequence[int]:
        """Make sure that the first view has a member, though the scenario's faults keep some ranks `down`.

        Returns:
            The group that must be given other ranks' saved state, if none of the checkpoint's groups is there.
        """
        state = self.quorum.state
        state.members -= state.groups.expand_to_groups(down)
        state.down.update(down)
        state.awaited.difference_update(down)
        ready = [
            member.rank for member in self._membership.present if not member.is_rejoining and member.rank not in down
        ]
        groups = set(map(state.groups.group_of, state.groups.in_complete_groups(ready)))
        if state.members or not groups:
            return ()

        def lateness(rank: int) -> tuple[bool, float, int]:
            return rank in state.gone, state.from_time.get(rank, 0.0), rank

        heirs = min(groups, key=lambda group: max(map(lateness, group)))
        state.members.update(heirs)
        return heirs

    def on_notice(self, member: Member) -> None:
        """Let a worker leave as soon as the others lose nothing by that."""
        self._leaving.add(member)
        self.apply_decisions()

    def _dismiss_leavers(self) -> None:
        """Dismiss the workers with a notice that are between two views, unless no other worker has the model.

        Raises:
            RankFailed: only leaving workers have the model, and all are ready to send the model.
        """
        state, workers = self.quorum.state, self._membership.workers
        self._leaving = {member for member in self._leaving if not member.is_lost}
        self._newcomers = {rank for rank in self._newcomers if workers[rank].progress.step <= state.view.step}
        holders = state.groups.in_complete_groups(state.members - self._newcomers) or state.members
        holder_remains = bool(holders - state.groups.expand_to_groups(member.rank for member in self._leaving))
        for member in sorted(self._leaving, key=lambda member: member.rank):
            rank = member.rank
            if not self.is_training(rank) or (rank in state.waiting and (holder_remains or rank not in holders)):
                self.quorum.record_loss(rank, NOTICE_CAUSE, returns=True)
                self._membership.events.put_nowait(MemberLeft(member, NOTICE_CAUSE, is_orderly=True))
        if holders and not holder_remains and holders <= self._stopped_ranks:
            self.is_deserted = True
            step = max(state.waiting[rank].step for rank in holders & state.waiting.keys())
            cause = "the last workers have left after a notice (SIGTERM)"
            raise RankFailed(describe_ranks(holders), f"after step {step}", cause)

    def on_request(self, member: Member, message: messages.QuorumQuery) -> None:
        """Pass on a worker's request."""
        self.quorum.on_request(member.rank, message.request)
        self.apply_decisions()

    def on_loss(self, left: MemberLeft, rejoin: RejoinDecision) -> None:
        """Report a loss."""
        self.quorum.record_loss(left.member.rank, left.cause, returns=rejoin.returns, at_step=rejoin.at_step)
        self.apply_decisions()

    def end(self) -> None:
        """Dismiss the workers that wait to be admitted."""
        self.quorum.end()
        self.apply_decisions()

    def keep_latest_members(self, last_steps: Mapping[int, int]) -> int:
        """Keep only the members that have ended the latest step, given each one's last; return that step.

        Raises:
            PsgdsimError: no member has ended a step.
        """
        state = self.quorum.state
        step = max((last_steps[rank] for rank in state.members), default=0)
        if not step:
            raise PsgdsimError("max_time has passed in a wait for workers, before any remaining one ended a step")
        state.members = {rank for rank in state.members if last_steps[rank] == step}
        self.quorum.history.members = tuple(sorted(state.members))
        return step

    def apply_decisions(self) -> None:
        """Carry out the decisions that are due; during a pause, a decision may depend on the time alone.

        Raises:
            RankFailed: the run cannot continue.
        """
        if self._leaving and not self.quorum.is_over:
            self._dismiss_leavers()
        now, before = self._clock(), self.quorum.state.view
        for effect in self.quorum.resolve_requests(now):
            member = self._membership.workers[effect.rank]
            if not isinstance(effect, QuorumAnswer):
                self._supervisor.evict(member, effect.peer)
            elif not member.is_lost:
                view, verdict = (effect.value, None) if isinstance(effect.value, View) else (None, effect.value)
                # The vote has committed a training step, not just the state copies for new members.
                if verdict in (COMMITTED, CHANGING) and effect.request.step > before.step:
                    self._newcomers.clear()
                    verdict = CHANGING if self._leaving else verdict
                reply = messages.QuorumReply(effect.request.kind, effect.request.view, now, view, verdict)
                self._membership.send_all([member], reply)
        if (view := self.quorum.state.view) is before:
            return
        self._newcomers = self._newcomers.intersection(view.members).union(receiver for _, receiver in view.copies)
        if before.number:
            logger.info(f"step {view.step + 1} begins with ranks {format_rank_list(view.members)}")
