"""The coordinator's bookkeeping: it records requests and losses, and carries out the decisions of `rules.decide`."""

from __future__ import annotations

from typing import Any, NamedTuple

from psgdsim.base.errors import RankFailed
from psgdsim.core.views.history import History
from psgdsim.core.views.protocol import CHANGING, COMMITTED, FAILED, Request, View
from psgdsim.core.views.rules import Commit, Evict, Fail, Pause, QuorumState, decide


class Answer(NamedTuple):
    """The answer to a worker's request."""

    rank: int
    request: Request
    value: Any


class Quorum:
    """The membership of one run. A driver reports each event, and then acts on the result of `settle`.

    Attributes:
        state: the facts.
        history: the views so far.
        paused_until: during a pause, when `settle` must be called even without an event [s]; otherwise None.
        is_over: whether the run has ended, so that no further view begins.
    """

    def __init__(self, state: QuorumState) -> None:
        self.state, self.history = state, History(state.size, state.committed)
        self.paused_until: float | None = None
        self.is_over = False
        self._watching: dict[int, Request] = {}
        self._answers: list[Answer] = []
        self._asked_at: dict[int, float] = {}  # when members asked for the next view [s]
        self._last_loss = "the workers", "too few are there"

    def on_request(self, rank: int, request: Request) -> None:
        """Record a worker's request."""
        state = self.state
        if request.kind == "regroup":
            state.waiting[rank] = request
            if rank in state.members:
                self._revoke()
        elif state.is_revoked or request.view != state.view.number:
            self._answers.append(Answer(rank, request, FAILED if request.kind == "commit" else None))
        else:
            (state.votes if request.kind == "commit" else self._watching)[rank] = request

    def lose(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None:
        """Record that a worker has lost its memory.

        Args:
            rank: the worker.
            cause: the reason, for an error.
            returns: whether another process may take its place.
            at_step: the step from which that process takes part, so that the others wait for it.
        """
        state = self.state
        self._last_loss = f"rank {rank}", cause
        self._remove(rank)
        state.awaited.discard(rank)
        if not returns:
            state.gone.add(rank)
        elif at_step is not None:
            state.from_step[rank] = at_step
            state.awaited.add(rank)

    def end(self) -> None:
        """Record that the last step has ended."""
        self.is_over, self.paused_until = True, None

    def settle(self, now: float) -> list[Answer | Evict]:
        """Decide all that can be decided at time `now` [s]; return the answers to send and the workers to stop.

        Raises:
            RankFailed: the run cannot continue.
        """
        for rank in self.state.members.intersection(self.state.waiting):
            self._asked_at.setdefault(rank, now)
        evictions: list[Evict] = []
        while not self.is_over and isinstance(decision := self._apply(now), Evict):
            evictions.append(decision)
        if self.is_over:
            self._answer(self.state.waiting, None)
        answers, self._answers = self._answers, []
        return [*answers, *evictions]

    def _apply(self, now: float) -> object:
        state, decision = self.state, decide(self.state, now)
        self.paused_until = decision.until if isinstance(decision, Pause) else None
        match decision:
            case View():
                self._begin(decision, now)
            case Commit(step, is_changing):
                state.committed = step
                self.history.commit(step, now)
                self._answer(state.votes, CHANGING if is_changing else COMMITTED)
            case Evict(rank, peer):
                self._last_loss = f"rank {rank}", f"it cannot reach rank {peer}"
                self._remove(rank)
            case Pause():
                state.paused_since = now if state.paused_since is None else state.paused_since
                self.history.stop(now)
            case Fail(cause):
                who, why = self._last_loss
                raise RankFailed(who, f"after step {max(state.committed, state.view.step)}", f"{why}; {cause}")
        return decision

    def _begin(self, view: View, now: float) -> None:
        state = self.state
        self.history.begin(view, [(state.waiting[rank].wasted, self._asked_at[rank]) for rank in state.members], now)
        self._asked_at = {}
        state.view, state.members, state.is_revoked, state.paused_since = view, set(view.members), False, None
        state.former |= state.members
        state.awaited -= state.members
        self._answer({rank: state.waiting.pop(rank) for rank in view.members}, view)

    def _remove(self, rank: int) -> None:
        state = self.state
        for requests in (state.votes, state.waiting, self._watching):
            requests.pop(rank, None)
        if rank in state.members:
            state.members.remove(rank)
            self.history.members = tuple(sorted(state.members))
            self._revoke()

    def _revoke(self) -> None:
        self.state.is_revoked = True
        self._answer(self.state.votes, FAILED)
        self._answer(self._watching, None)

    def _answer(self, requests: dict[int, Request], value: Any) -> None:
        """Answer requests in the order of the ranks, and forget them."""
        self._answers += [Answer(rank, requests.pop(rank), value) for rank in sorted(requests)]
