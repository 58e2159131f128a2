"""The coordinator's decisions, as a pure function of state and time: no clock, no I/O and no processes."""

from __future__ import annotations

import itertools
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NamedTuple

from psgdsim.core.views.protocol import Request, View


class Elasticity(NamedTuple):
    """A strategy's conditions for training.

    Attributes:
        min_workers: training pauses with fewer members.
        waits: whether training also pauses until every former member is back.
    """

    min_workers: int = 1
    waits: bool = False


@dataclass
class QuorumState:
    """The facts about the workers of a run.

    Attributes:
        size: the largest number of workers.
        elasticity: the strategy's conditions.
        timeout: the longest pause [s].
        view: the latest view.
        members: those of its members that are not lost.
        is_revoked: whether the view has ended, so that no further step counts in it.
        committed: the last step that all members voted for.
        votes: the members' votes for the current step.
        waiting: the workers that have asked for a new view.
        former: the workers that have ever been members.
        gone: the lost workers that cannot return.
        from_step: for some workers, the first step in which they may take part.
        from_time: for some workers, the time from which they may take part [s].
        awaited: the workers that the others wait for once their first step is due.
        paused_since: when the current pause began [s], or None.
    """

    size: int
    elasticity: Elasticity
    timeout: float
    view: View
    members: set[int]
    is_revoked: bool = True
    committed: int = 0
    votes: dict[int, Request] = field(default_factory=dict)
    waiting: dict[int, Request] = field(default_factory=dict)
    former: set[int] = field(default_factory=set)
    gone: set[int] = field(default_factory=set)
    from_step: dict[int, int] = field(default_factory=dict)
    from_time: dict[int, float] = field(default_factory=dict)
    awaited: set[int] = field(default_factory=set)
    paused_since: float | None = None


class Commit(NamedTuple):
    """A step counts; `is_changing` if a new view follows."""

    step: int
    is_changing: bool


class Evict(NamedTuple):
    """A member must leave, because it cannot reach `peer`."""

    rank: int
    peer: int


class Pause(NamedTuple):
    """Too few workers are there. Without further events, the decision changes at `until` [s]."""

    until: float


class Fail(NamedTuple):
    """The run cannot continue."""

    cause: str


Decision = View | Commit | Evict | Pause | Fail | None


def decide(state: QuorumState, now: float) -> Decision:
    """Return what happens next at time `now` [s]; None while a member has yet to vote or to ask for a view.

    Example:
        >>> waiting = {0: Request("regroup", 1, step=8), 2: Request("regroup", 0)}
        >>> state = QuorumState(3, Elasticity(), 60.0, View(1, (0, 1)), {0}, committed=8, waiting=waiting)
        >>> decide(state, now=5.0)
        View(number=2, members=(0, 2), step=8, copies=((0, 2),))
    """
    if not state.members:
        return Fail(_no_state(state))
    if state.is_revoked:
        return _regroup(state, now) if state.members <= state.waiting.keys() else None
    if len(state.votes) < len(state.members):
        return None
    step = min(vote.step for vote in state.votes.values())
    return Commit(step, is_changing=bool(_ready(state, step, now) or _due(state, step)))


def _no_state(state: QuorumState) -> str:
    return f"no worker is left that has the model of step {max(state.committed, state.view.step)}"


def _regroup(state: QuorumState, now: float) -> Decision:
    steps = {rank: request.step for rank, request in state.waiting.items()}
    step = max(steps[rank] for rank in state.members)
    if step < max(state.committed, state.view.step):  # the last donor was lost during a copy
        return Fail(_no_state(state))
    holders = sorted(rank for rank in state.members if steps[rank] == step)
    if (eviction := _eviction(state, holders)) is not None:
        return eviction
    # Between two votes the members' models differ, so newcomers wait for the next one unless they are needed now.
    is_open = step == state.committed or not _is_enough(state, state.members)
    members = state.members | (_ready(state, step, now) if is_open else set())
    if not _is_enough(state, members) or (is_open and not _due(state, step) <= members):
        return _pause(state, members, step, now)
    receivers = sorted(rank for rank in members if steps[rank] != step)
    return View(state.view.number + 1, tuple(sorted(members)), step, tuple(zip(itertools.cycle(holders), receivers)))


def _ready(state: QuorumState, step: int, now: float) -> set[int]:
    """Return the workers that wait to be admitted after a step, and may be."""
    outside = state.waiting.keys() - state.members
    return {
        rank for rank in outside if state.from_step.get(rank, 0) <= step + 1 and state.from_time.get(rank, 0) <= now
    }


def _due(state: QuorumState, step: int) -> set[int]:
    """Return the workers that must be admitted after a step."""
    return {rank for rank in state.awaited if state.from_step[rank] <= step + 1}


def _is_enough(state: QuorumState, members: set[int]) -> bool:
    return len(members) >= state.elasticity.min_workers and (not state.elasticity.waits or state.former <= members)


def _eviction(state: QuorumState, holders: list[int]) -> Evict | None:
    """Choose a member to evict while some cannot reach each other; repeated, this leaves the larger side of a cut."""
    accused = {(rank, peer) for rank in state.members for peer in state.waiting[rank].lost if peer in state.members}
    apart: dict[int, set[int]] = {}
    for rank, peer in accused:
        apart.setdefault(rank, set()).add(peer)
        apart.setdefault(peer, set()).add(rank)

    def blame(rank: int) -> tuple[bool, int, int, int]:
        return rank not in holders, len(apart[rank]), sum((peer, rank) in accused for peer in apart[rank]), rank

    worst = max(apart, key=blame, default=None)
    return None if worst is None else Evict(worst, min(apart[worst]))


def _pause(state: QuorumState, members: set[int], step: int, now: float) -> Pause | Fail:
    everyone, least = set(range(state.size)), state.elasticity.min_workers
    absent = named(everyone - members)
    later = {rank for rank, first in state.from_step.items() if first > step + 1}
    if not _is_enough(state, everyone - state.gone - later):
        needs = "on_peer_loss: wait needs all workers" if state.elasticity.waits else f"min_workers is {least}"
        why = (
            f"{named(state.gone)} will not come back" if state.gone else f"{named(later)} may only join at a later step"
        )
        return Fail(f"{needs}, and {why}")
    deadline = (now if state.paused_since is None else state.paused_since) + state.timeout
    if now >= deadline:
        return Fail(f"training has paused for {state.timeout:g} s (real.join_timeout) without {absent}")
    return Pause(min([deadline, *(time for time in state.from_time.values() if time > now)]))


def named(ranks: Collection[int]) -> str:
    """Return ranks as they are named in messages."""
    return f"rank{'s' * (len(ranks) > 1)} {', '.join(map(str, sorted(ranks)))}"
