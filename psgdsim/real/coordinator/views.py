"""The coordinator's side of a run whose workers may leave and join; `psgdsim.core.views` makes the decisions."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from psgdsim.base.errors import RankFailed
from psgdsim.base.log import logger
from psgdsim.core.views.protocol import CHANGING, COMMITTED, View
from psgdsim.core.views.quorum import Answer, Quorum
from psgdsim.core.views.rules import listed, named
from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import Left, Member
from psgdsim.real.coordinator.supervisor import Comeback, Supervisor

NOTICE = "it has left after a notice (SIGTERM)"


class Views:
    """Connects the processes of a run to a `Quorum`, and lets workers with a notice leave.

    Attributes:
        is_deserted: whether all workers that have the model want to leave, and are ready to send it.
    """

    def __init__(self, quorum: Quorum, supervisor: Supervisor, clock: Callable[[], float]) -> None:
        self.quorum, self._supervisor, self._clock = quorum, supervisor, clock
        self._membership = supervisor.membership
        self.is_deserted = False
        self._leaving: set[Member] = set()
        self._fresh: set[int] = set()  # members that have not ended a step since they were given a copy

    @property
    def active(self) -> list[int]:
        """The members that still end steps, ascending; all members if there are none."""
        state = self.quorum.state
        training = state.members | state.stranded
        return sorted(training - self._resting or training)

    @property
    def _resting(self) -> set[int]:
        """The ranks whose group has stopped training, because one of them has a notice."""
        state = self.quorum.state
        leavers = {member.rank for member in self._leaving if not member.is_lost and member.rank in state.waiting}
        return state.groups.around(leavers & state.members)

    @property
    def idle(self) -> set[int]:
        """The workers that are there during a pause: the members, and those that wait for the rest of their group."""
        state = self.quorum.state
        return state.members | (state.waiting.keys() - state.groups.whole(state.waiting))

    @property
    def awaited(self) -> list[int]:
        """The missing workers if training is paused, and otherwise none."""
        state = self.quorum.state
        return [] if self.quorum.paused_until is None else sorted(set(range(state.size)) - self.idle - state.gone)

    def is_training(self, rank: int) -> bool:
        """Return whether a rank may still end a step in this view."""
        return rank in self.quorum.state.members or rank in self.quorum.state.stranded

    def note_loss(self, rank: int, cause: str, comeback: Comeback) -> None:
        """Record that a worker is missing before the first view."""
        if self.quorum.state.elasticity.waits:
            self.quorum.state.former.add(rank)
        self.quorum.lose(rank, cause, returns=comeback.returns)

    def begin(self, down: Collection[int]) -> Sequence[int]:
        """Make sure that the first view has a member, though the scenario's faults keep some ranks `down`.

        Returns:
            The group that must be given other ranks' saved state, if none of the checkpoint's groups is there.
        """
        state = self.quorum.state
        state.members -= state.groups.around(down)
        state.down.update(down)
        state.awaited.difference_update(down)
        ready = [each.rank for each in self._membership.present if not each.is_returning and each.rank not in down]
        groups = set(map(state.groups.of, state.groups.whole(ready)))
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
        self.settle()

    def _dismiss_leavers(self) -> None:
        """Dismiss the workers with a notice that are between two views, unless they alone have the model.

        Raises:
            RankFailed: only leaving workers have the model, and all of them are ready to send it.
        """
        state, workers = self.quorum.state, self._membership.workers
        self._leaving = {member for member in self._leaving if not member.is_lost}
        self._fresh = {rank for rank in self._fresh if workers[rank].progress.step <= state.view.step}
        holders = state.groups.whole(state.members - self._fresh) or state.members
        has_heir = bool(holders - state.groups.around(member.rank for member in self._leaving))
        for member in sorted(self._leaving, key=lambda member: member.rank):
            rank = member.rank
            if not self.is_training(rank) or (rank in state.waiting and (has_heir or rank not in holders)):
                self.quorum.lose(rank, NOTICE, returns=True)
                self._membership.events.put_nowait(Left(member, NOTICE, is_orderly=True))
        if holders and not has_heir and holders <= self._resting:
            self.is_deserted = True
            step = max(state.waiting[rank].step for rank in holders & state.waiting.keys())
            cause = "the last workers have left after a notice (SIGTERM)"
            raise RankFailed(named(holders), f"after step {step}", cause)

    def on_ask(self, member: Member, ask: messages.Ask) -> None:
        """Pass on a worker's request."""
        self.quorum.on_request(member.rank, ask.request)
        self.settle()

    def lose(self, left: Left, comeback: Comeback) -> None:
        """Report a loss."""
        self.quorum.lose(left.member.rank, left.cause, returns=comeback.returns, at_step=comeback.at_step)
        self.settle()

    def end(self) -> None:
        """Dismiss the workers that wait to be admitted."""
        self.quorum.end()
        self.settle()

    def settle(self) -> None:
        """Carry out the decisions that are due; during a pause, some depend only on the time.

        Raises:
            RankFailed: the run cannot continue.
        """
        if self._leaving and not self.quorum.is_over:
            self._dismiss_leavers()
        now, before = self._clock(), self.quorum.state.view
        for effect in self.quorum.settle(now):
            member = self._membership.workers[effect.rank]
            if not isinstance(effect, Answer):
                self._supervisor.evict(member, effect.peer)
            elif not member.is_lost:
                view, verdict = (effect.value, None) if isinstance(effect.value, View) else (None, effect.value)
                # The vote has committed a training step, not just the state copies for new members.
                if verdict in (COMMITTED, CHANGING) and effect.request.step > before.step:
                    self._fresh.clear()
                    verdict = CHANGING if self._leaving else verdict
                reply = messages.Reply(effect.request.kind, effect.request.view, now, view, verdict)
                self._membership.send_all([member], reply)
        if (view := self.quorum.state.view) is before:
            return
        self._fresh = self._fresh.intersection(view.members).union(receiver for _, receiver in view.copies)
        if before.number:
            logger.info(f"step {view.step + 1} begins with ranks {listed(view.members)}")
