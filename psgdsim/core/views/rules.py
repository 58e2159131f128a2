"""The coordinator's decisions, as a pure function of state and time: no clock, no I/O and no processes."""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from psgdsim.core.views.groups import RankGroups
from psgdsim.core.views.protocol import MembershipRequest, View

MAX_LISTED: Final = 16
MAX_SPANS: Final = 6
"""A message lists up to `MAX_LISTED` ranks one by one; beyond that, only the first spans of neighbours."""


class Elasticity(NamedTuple):
    """A strategy's conditions for training.

    Attributes:
        min_workers: training pauses with fewer members.
        waits: whether training also pauses until every former member is back.
        groups: the ranks that leave and join together.
    """

    min_workers: int = 1
    waits: bool = False
    groups: RankGroups = RankGroups()


@dataclass
class QuorumState:
    """The facts about the workers of a run.

    Attributes:
        size: the largest number of workers.
        elasticity: the strategy's conditions.
        timeout: the longest pause [s].
        view: the latest view.
        members: the view's members whose group has lost no rank.
        is_revoked: whether the view has ended, so that no further step of the view counts.
        committed: the last step that all members voted for.
        votes: the members' votes for the current step.
        waiting: the workers that have asked for a new view.
        former: the workers that have ever been members.
        gone: the lost workers that cannot return.
        from_step: the first step in which each listed worker may take part.
        from_time: the time from which each listed worker may take part [s].
        awaited: the workers that the others wait for once the awaited worker's first step is due.
        paused_since: when the current pause began [s], or None.
        stranded: the view's ranks whose group is broken and that have not yet asked for a new view; such ranks may
            still end a step.
        down: the lost workers that have not asked for a view since.
        max_time: the time at which a pause ends the run [s].
    """

    size: int
    elasticity: Elasticity
    timeout: float
    view: View
    members: set[int]
    is_revoked: bool = True
    committed: int = 0
    votes: dict[int, MembershipRequest] = field(default_factory=dict)
    waiting: dict[int, MembershipRequest] = field(default_factory=dict)
    former: set[int] = field(default_factory=set)
    gone: set[int] = field(default_factory=set)
    from_step: dict[int, int] = field(default_factory=dict)
    from_time: dict[int, float] = field(default_factory=dict)
    awaited: set[int] = field(default_factory=set)
    paused_since: float | None = None
    stranded: set[int] = field(default_factory=set)
    down: set[int] = field(default_factory=set)
    max_time: float = math.inf

    @property
    def groups(self) -> RankGroups:
        """The ranks that leave and join together."""
        return self.elasticity.groups

    def may_join(self, rank: int, step: int, now: float) -> bool:
        """Return whether the scenario lets a worker take part after a step, at time `now` [s]."""
        return self.from_step.get(rank, 0) <= step + 1 and self.from_time.get(rank, 0) <= now

    def has_timed_out(self, now: float) -> bool:
        """Return whether a pause has lasted for the timeout at time `now` [s]."""
        return self.paused_since is not None and now >= self.paused_since + self.timeout

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which a new view may begin without a further fault, and the first time [s]."""
        if self.is_revoked:
            return 0, 0.0
        later = {rank: step - 1 for rank, step in self.from_step.items() if step > self.committed + 1}
        outside = self.groups.in_complete_groups({*self.waiting, *self.awaited}.difference(later))
        groups = set(map(self.groups.group_of, outside))
        times = [max(self.from_time.get(rank, 0.0) for rank in group) for group in groups]
        return min(later.values(), default=math.inf), min(times, default=math.inf)

    def eligible(self, ranks: set[int], now: float) -> set[int]:
        """Return the workers among `ranks` that may take part in the next step, at time `now` [s]."""
        return self.groups.in_complete_groups([rank for rank in ranks if self.may_join(rank, self.committed, now)])

    def are_enough(self, ranks: set[int]) -> bool:
        """Return whether these workers may train without the others."""
        return len(ranks) >= self.elasticity.min_workers and (not self.elasticity.waits or self.former <= ranks)

    def admit(self, ranks: Collection[int], down: Collection[int], gone: Collection[int]) -> None:
        """Make the workers that read a checkpoint the members."""
        self.members = set(ranks)
        self.down = set(down)
        self.gone = set(gone)


class CommitStep(NamedTuple):
    """A step counts; `is_changing` if a new view follows."""

    step: int
    is_changing: bool


class EvictMember(NamedTuple):
    """A member must leave, because it cannot reach `peer`."""

    rank: int
    peer: int


class PauseTraining(NamedTuple):
    """Too few workers are present. Barring a loss, training pauses to `until` [s] or `num_lacking` requests."""

    until: float
    num_lacking: int = 0


class FailRun(NamedTuple):
    """The run cannot continue."""

    cause: str


class EndRun(NamedTuple):
    """The time is up during a pause, so the run ends with the members' last step."""

    step: int


QuorumDecision = View | CommitStep | EvictMember | PauseTraining | EndRun | FailRun | None


def next_decision(state: QuorumState, now: float) -> QuorumDecision:
    """Return the next decision at time `now` [s]; None while a member has yet to vote or to ask for a view.

    Example:
        >>> waiting = {0: MembershipRequest("regroup", 1, step=8), 2: MembershipRequest("regroup", 0)}
        >>> state = QuorumState(3, Elasticity(), 60.0, View(1, (0, 1)), {0}, committed=8, waiting=waiting)
        >>> next_decision(state, now=5.0)
        View(number=2, members=(0, 2), step=8, copies=((0, 2),))
    """
    if not state.members:
        return FailRun(_state_lost_message(state))
    if state.is_revoked:
        have_all_asked = not state.stranded and state.members <= state.waiting.keys()
        return _decide_next_view(state, now) if have_all_asked else None
    if len(state.votes) < len(state.members):
        return None
    return decide_commit(state, min(vote.step for vote in state.votes.values()), now)


def decide_commit(state: QuorumState, step: int, now: float) -> CommitStep:
    """Return the decision once all members have voted for a step, at time `now` [s]."""
    return CommitStep(
        step, is_changing=bool(_admissible_workers(state, step, now) or _required_workers(state, step, now))
    )


def _state_lost_message(state: QuorumState) -> str:
    holder = "worker" if state.groups.size == 1 else f"whole group of {state.groups.size} ranks"
    return f"no {holder} is left that has the model of step {max(state.committed, state.view.step)}"


def _decide_next_view(state: QuorumState, now: float) -> QuorumDecision:
    steps = {rank: request.step for rank, request in state.waiting.items()}
    step = max(steps[rank] for rank in state.members)
    holders = state.groups.in_complete_groups([rank for rank in state.members if steps[rank] == step])
    if not holders or step < max(state.committed, state.view.step):  # the last donor was lost during a copy
        return FailRun(_state_lost_message(state))
    if (eviction := _choose_eviction(state, holders)) is not None:
        return eviction
    # Between two votes the members' models differ, so newcomers wait for the next one unless they are needed now.
    is_open = step == state.committed or not state.are_enough(state.members)
    members = state.members | (_admissible_workers(state, step, now) if is_open else set())
    if not state.are_enough(members) or (is_open and not _required_workers(state, step, now) <= members):
        return _pause_or_fail(state, members, step, now)
    return View(
        state.view.number + 1, tuple(sorted(members)), step, _assign_donors(state, holders, members - holders, step)
    )


def _assign_donors(state: QuorumState, holders: set[int], others: set[int], step: int) -> tuple[tuple[int, int], ...]:
    """Return a donor for each of the other members that needs the state after a step."""
    # A group takes all its state from one other group. What its survivors have kept would not match that.
    is_replaced = state.groups.size > 1 and step > 0
    receivers = [rank for rank in others if is_replaced or state.waiting[rank].step != step]
    # Both sides are whole groups, so the ranks of each pair have the same place in theirs.
    return tuple(zip(itertools.cycle(sorted(holders)), sorted(receivers)))


def _joinable_ranks(state: QuorumState, step: int, now: float) -> set[int]:
    """Return the workers that await admission after a step, and are eligible once their group is whole."""
    return {rank for rank in state.waiting if rank not in state.members and state.may_join(rank, step, now)}


def _admissible_workers(state: QuorumState, step: int, now: float) -> set[int]:
    """Return the workers that can be admitted after a step."""
    return state.groups.in_complete_groups(_joinable_ranks(state, step, now))


def _required_workers(state: QuorumState, step: int, now: float) -> set[int]:
    """Return the workers that must be admitted after a step; no rank is awaited whose group would lack another."""
    due = {rank for rank in state.awaited if state.from_step[rank] <= step + 1}
    alive = state.groups.expand_to_groups(due) - state.down
    return state.groups.in_complete_groups(due.union(rank for rank in alive if state.may_join(rank, step, now)))


def _choose_eviction(state: QuorumState, holders: set[int]) -> EvictMember | None:
    """Choose a member to evict while any two cannot reach each other; repeats leave the larger side of a cut."""
    # The ranks of broken groups count too, or they would return with their lost connections.
    ranks = state.members.union(rank for rank in state.view.members if _has_left_view(state, rank))
    accused = {(rank, peer) for rank in ranks for peer in ranks.intersection(state.waiting[rank].lost)}
    apart: dict[int, set[int]] = {}
    for rank, peer in accused:
        apart.setdefault(rank, set()).add(peer)
        apart.setdefault(peer, set()).add(rank)

    def blame(rank: int) -> tuple[bool, int, int, int]:
        return rank not in holders, len(apart[rank]), sum((peer, rank) in accused for peer in apart[rank]), rank

    worst = max(apart, key=blame, default=None)
    return None if worst is None else EvictMember(worst, min(apart[worst]))


def _has_left_view(state: QuorumState, rank: int) -> bool:
    """Return whether a worker waits, and its present process was a member of the latest view."""
    return rank in state.waiting and state.waiting[rank].view == state.view.number


def _pause_or_fail(state: QuorumState, members: set[int], step: int, now: float) -> QuorumDecision:
    everyone, least = set(range(state.size)), state.elasticity.min_workers
    absent = describe_ranks(everyone - members - _joinable_ranks(state, step, now))
    later = {rank for rank, first in state.from_step.items() if first > step + 1}
    if not state.are_enough(state.groups.in_complete_groups(everyone - state.gone - later)):
        needs = "on_peer_loss: wait needs all workers" if state.elasticity.waits else f"min_workers is {least}"
        why = (
            f"{describe_ranks(state.gone)} will not come back"
            if state.gone
            else f"{describe_ranks(later)} may only join at a later step"
        )
        return FailRun(f"{needs}, and {why}")
    if now >= state.max_time:
        return EndRun(step) if step else FailRun(f"max_time has passed before the first step, in a wait for {absent}")
    deadline = (now if state.paused_since is None else state.paused_since) + state.timeout
    if now >= deadline:
        return FailRun(f"training has paused for {state.timeout:g} s (real.join_timeout) without {absent}")
    until = min([deadline, state.max_time, *(time for time in state.from_time.values() if time > now)])
    return PauseTraining(until, _num_lacking(state, step, now))


def _num_lacking(state: QuorumState, step: int, now: float) -> int:
    """Return the fewest further requests that can end a pause."""
    present = state.members | _joinable_ranks(state, step, now)
    needed = _required_workers(state, step, now)
    if state.elasticity.waits:
        needed |= state.former
    return max(len(needed - present), state.groups.num_missing(present, state.elasticity.min_workers))


def describe_ranks(ranks: Collection[int]) -> str:
    """Format ranks for a message."""
    noun = "ranks" if len(ranks) > 1 else "rank"
    return f"{noun} {format_rank_list(ranks)}"


def format_rank_list(ranks: Collection[int]) -> str:
    """Return the ranks as a short text, with ranges if there are many.

    Example:
        >>> format_rank_list({3, 1, 2}), format_rank_list([*range(8, 4096), 5000]), format_rank_list(range(0, 100, 2))
        ('1, 2, 3', '8 to 4095, 5000', '0, 2, 4, 6, 8, 10 and 44 more')
    """
    if len(ranks) <= MAX_LISTED:
        return ", ".join(map(str, sorted(ranks)))
    neighbours = itertools.groupby(enumerate(sorted(ranks)), key=lambda pair: pair[1] - pair[0])
    spans = [[rank for _, rank in pairs] for _, pairs in itertools.islice(neighbours, MAX_SPANS)]
    text = ", ".join(f"{span[0]} to {span[-1]}" if len(span) > 1 else str(span[0]) for span in spans)
    num_left = len(ranks) - sum(map(len, spans))
    return f"{text} and {num_left} more" if num_left else text
