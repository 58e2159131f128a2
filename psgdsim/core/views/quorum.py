"""The coordinator's bookkeeping: records requests and losses, and carries out `rules.next_decision`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from psgdsim.base.errors import RankFailed
from psgdsim.core.views.history import ViewHistory
from psgdsim.core.views.protocol import CHANGING, COMMITTED, FAILED, MembershipRequest, View
from psgdsim.core.views.rules import (
    CommitStep,
    EndRun,
    EvictMember,
    FailRun,
    PauseTraining,
    QuorumState,
    decide_commit,
    next_decision,
)


class QuorumAnswer(NamedTuple):
    """The answer to a worker's request."""

    rank: int
    request: MembershipRequest
    value: Any


class Quorum:
    """The membership of one run. A driver reports each event, and then acts on the result of `resolve_requests`.

    Only a loss, and the last request before a commit or a view, iterate over all members.

    Attributes:
        state: the members, votes and requests on which `next_decision` works.
        history: the views so far.
        paused_until: during a pause, when `resolve_requests` must be called even without an event [s]; otherwise None.
        is_over: whether the run has ended, so that no further view begins.
    """

    def __init__(self, state: QuorumState) -> None:
        self.state, self.history = state, ViewHistory(state.size, state.committed)
        self.paused_until: float | None = None
        self.is_over = False
        self._watching: dict[int, MembershipRequest] = {}
        self._watching_group: dict[int, MembershipRequest] = {}
        self._just_asked: list[
            int
        ] = []  # the members that have asked for the next view since the last `resolve_requests`
        self._num_lacking = 0  # the fewest further requests that can end the pause
        self._answers: list[QuorumAnswer] = []
        self._asked_at: dict[int, float] = {}  # when members asked for the next view [s]
        self._last_loss = "the workers", "too few are there"

    def on_request(self, rank: int, request: MembershipRequest) -> None:
        """Record a worker's request."""
        state = self.state
        if request.kind == "regroup":
            self._on_regroup(rank, request)
        elif request.kind == "watch_group":
            self._watching_group[rank] = request
            if rank not in state.members:
                self._end_group_watch(rank)
        elif state.is_revoked or request.view != state.view.number:
            self._answers.append(QuorumAnswer(rank, request, FAILED if request.kind == "commit" else None))
        else:
            (state.votes if request.kind == "commit" else self._watching)[rank] = request

    def _on_regroup(self, rank: int, request: MembershipRequest) -> None:
        state = self.state
        state.waiting[rank] = request
        state.stranded.discard(rank)
        state.down.discard(rank)
        self._num_lacking -= 1
        self._end_group_watch(rank)
        if rank not in state.members:
            return
        self._just_asked.append(rank)
        self._revoke_view()
        # A cut within a group cannot wait for the next vote, which the group's local steps would never reach.
        group = state.groups.group_of(rank)
        peer = next(filter(group.__contains__, request.lost), None)
        if peer is not None and not self.is_over:
            self._last_loss = f"rank {peer}", f"rank {rank} of its group cannot reach it"
            self._remove_members(group)

    def record_loss(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None:
        """Record that a worker was lost, along with its state.

        Args:
            rank: the worker.
            cause: the reason, for an error.
            returns: whether another process may replace the worker.
            at_step: the step from which that process takes part, so that the other workers wait at that step.
        """
        state = self.state
        self._last_loss = f"rank {rank}", cause
        self._remove_worker(rank)
        state.awaited.discard(rank)
        if not returns:
            state.gone.add(rank)
        elif at_step is not None:
            state.from_step[rank] = at_step
            state.awaited.add(rank)

    def commit_all(self, step: int, now: float) -> bool:
        """Commit all steps up to `step` without votes, at time `now` [s]; return whether a new view follows."""
        self.state.committed = step
        self.history.commit(step, now)
        return decide_commit(self.state, step, now).is_changing

    def rewind_to(self, step: int, now: float) -> Quorum:
        """Return the quorum without members and requests, for a run that goes back to the end of a step."""
        state = self.state
        self.history.rewind(step, now)
        # A worker that has joined at its step need not wait for that step a second time.
        joined = state.former - state.awaited
        rewound = replace(
            state,
            view=View(state.view.number, (), step),
            members=set(),
            stranded=set(),
            committed=step,
            votes={},
            waiting={},
            from_step={rank: first for rank, first in state.from_step.items() if rank not in joined},
            is_revoked=True,
            paused_since=None,
        )
        quorum = Quorum(rewound)
        quorum.history = self.history
        return quorum

    def end(self) -> None:
        """Record that the last step has ended."""
        self.is_over, self.paused_until = True, None

    def resolve_requests(self, now: float) -> list[QuorumAnswer | EvictMember]:
        """Decide all that can be decided at time `now` [s]; return the answers to send and the workers to stop.

        Raises:
            RankFailed: the run cannot continue.
        """
        for rank in self.state.members.intersection(self._just_asked):
            self._asked_at.setdefault(rank, now)
        self._just_asked = []
        evictions: list[EvictMember] = []
        while self._may_decide(now) and isinstance(decision := self._apply_decision(now), EvictMember):
            evictions.append(decision)
        if self.is_over:
            self._answer_requests(self.state.waiting, None)
        answers, self._answers = self._answers, []
        return [*answers, *evictions]

    def _may_decide(self, now: float) -> bool:
        """Return False if counts alone show that `next_decision` has nothing new to say."""
        if self.is_over:
            return False
        if self.paused_until is not None:
            return self._num_lacking <= 0 or now >= self.paused_until
        return not self.state.is_revoked or len(self._asked_at) >= len(self.state.members)

    def _apply_decision(self, now: float) -> object:
        state, decision = self.state, next_decision(self.state, now)
        self.paused_until = decision.until if isinstance(decision, PauseTraining) else None
        match decision:
            case View():
                self._begin_view(decision, now)
            case CommitStep(step, is_changing):
                state.committed = step
                self.history.commit(step, now)
                self._answer_requests(state.votes, CHANGING if is_changing else COMMITTED)
            case EvictMember(rank, peer):
                self._last_loss = f"rank {rank}", f"it cannot reach rank {peer}"
                self._remove_worker(rank)
            case PauseTraining(_, num_lacking):
                self._num_lacking = num_lacking
                state.paused_since = now if state.paused_since is None else state.paused_since
                self.history.stop(now)
            case EndRun(step):
                self.history.end_pause(step, now)
                self.end()
            case FailRun(cause):
                who, why = self._last_loss
                raise RankFailed(who, f"after step {max(state.committed, state.view.step)}", f"{why}; {cause}")
        return decision

    def _begin_view(self, view: View, now: float) -> None:
        state = self.state
        self.history.begin(view, [(state.waiting[rank].wasted, self._asked_at[rank]) for rank in state.members], now)
        self._asked_at = {}
        state.view, state.members, state.is_revoked, state.paused_since = view, set(view.members), False, None
        state.former |= state.members
        state.awaited -= state.members
        self._answer_requests({rank: state.waiting.pop(rank) for rank in view.members}, view)

    def _remove_worker(self, rank: int) -> None:
        state = self.state
        for requests in (state.votes, state.waiting, self._watching, self._watching_group):
            requests.pop(rank, None)
        if rank in state.members:
            # After the last step, the rest of its group has the final model like any member.
            self._remove_members([rank] if self.is_over else state.groups.group_of(rank))
        state.stranded.discard(rank)
        state.down.add(rank)
        self._num_lacking = 0

    def _remove_members(self, ranks: Sequence[int]) -> None:
        """End the membership of the given ranks, and revoke the view."""
        state = self.state
        state.members.difference_update(ranks)
        self.history.members = tuple(sorted(state.members))
        self._revoke_view()
        for rank in ranks:
            self._asked_at.pop(rank, None)
            self._end_group_watch(rank)
        if state.view.members:  # otherwise no rank trains yet
            state.stranded.update(rank for rank in ranks if rank not in state.waiting)

    def _end_group_watch(self, rank: int) -> None:
        if (request := self._watching_group.pop(rank, None)) is not None:
            self._answers.append(QuorumAnswer(rank, request, None))

    def _revoke_view(self) -> None:
        self.state.is_revoked = True
        self._answer_requests(self.state.votes, FAILED)
        self._answer_requests(self._watching, None)

    def _answer_requests(self, requests: dict[int, MembershipRequest], value: Any) -> None:
        """Answer and clear the requests, in rank order."""
        self._answers += [QuorumAnswer(rank, requests[rank], value) for rank in sorted(requests)]
        requests.clear()
