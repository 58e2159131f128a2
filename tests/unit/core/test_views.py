"""The coordinator's decisions about the members, without a clock or processes."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from psgdsim.base.errors import RankFailed
from psgdsim.core.views.groups import RankGroups
from psgdsim.core.views.protocol import (
    CHANGING,
    COMMITTED,
    FAILED,
    MembershipRequest,
    View,
    is_from_older_view,
    tag_with_view,
)
from psgdsim.core.views.quorum import Quorum
from psgdsim.core.views.rules import Elasticity, EvictMember, QuorumState, next_decision


def started(size=3, **elasticity):
    """Return a quorum whose first view has committed step 1."""
    quorum = Quorum(QuorumState(size, Elasticity(**elasticity), 60.0, View(0, ()), set(range(size))))
    assert set(ask(quorum, range(size), MembershipRequest("regroup", 0)).values()) == {View(1, tuple(range(size)))}
    assert set(ask(quorum, range(size), MembershipRequest("commit", 1, 1)).values()) == {COMMITTED}
    return quorum


def ask(quorum, ranks, request, now=0.0):
    for rank in ranks:
        quorum.on_request(rank, request)
    return {
        effect.rank: effect if isinstance(effect, EvictMember) else effect.value
        for effect in quorum.resolve_requests(now)
    }


def test_a_step_fails_for_all_members_if_one_is_lost_before_it_votes():
    quorum = started()
    assert ask(quorum, [0], MembershipRequest("commit", 1, 2)) == {}
    quorum.record_loss(2, "it crashed", returns=False)
    assert ask(quorum, [1], MembershipRequest("commit", 1, 2)) == {0: FAILED, 1: FAILED}
    assert ask(quorum, [0, 1], MembershipRequest("regroup", 1, 1, 0.5)) == dict.fromkeys([0, 1], View(2, (0, 1), 1))
    assert quorum.history.summary()["steps_repeated"] == 1


def test_the_wait_for_a_second_silent_member_counts_as_detecting():
    quorum = started()
    quorum.record_loss(2, "no heartbeat", returns=True)
    assert ask(quorum, [0], MembershipRequest("regroup", 1, 1, 1.5), now=4.0) == {}
    quorum.record_loss(1, "no heartbeat", returns=True)
    quorum.resolve_requests(6.0)
    assert quorum.history.summary()["detect_s"] == 3.5


def test_a_member_that_gives_up_interrupts_the_others():
    quorum = started()
    assert ask(quorum, [0, 1], MembershipRequest("watch", 1)) == {}
    assert ask(quorum, [2], MembershipRequest("regroup", 1, 1)) == {0: None, 1: None}


def test_a_newcomer_waits_for_the_end_of_a_round_and_gets_a_donor():
    quorum = started()
    quorum.record_loss(0, "it crashed", returns=True)
    assert ask(quorum, [0], MembershipRequest("regroup", 0)) == {}
    assert ask(quorum, [1, 2], MembershipRequest("regroup", 1, 4))[1] == View(2, (1, 2), 4)
    assert ask(quorum, [1, 2], MembershipRequest("commit", 2, 5)) == {1: CHANGING, 2: CHANGING}
    assert ask(quorum, [1, 2], MembershipRequest("regroup", 2, 5))[0] == View(3, (0, 1, 2), 5, ((1, 0),))


def test_the_run_fails_if_the_last_donor_is_lost_during_the_copy():
    quorum = started(2)
    quorum.record_loss(1, "it crashed", returns=True)
    quorum.on_request(1, MembershipRequest("regroup", 0))
    assert ask(quorum, [0], MembershipRequest("regroup", 1, 1))[1].copies == ((0, 1),)
    quorum.record_loss(0, "it crashed", returns=True)
    with pytest.raises(RankFailed, match=r"rank 0: .*no worker is left that has the model of step 1"):
        ask(quorum, [1], MembershipRequest("regroup", 2, 0))


@pytest.mark.parametrize(("side", "evicted"), [({0}, {0}), ({0, 4}, {0, 4}), ({1, 2, 3}, {0, 4})])
def test_only_the_larger_side_of_a_partition_continues(side, evicted):
    quorum, everyone = started(5), set(range(5))
    for rank in everyone:
        quorum.on_request(
            rank, MembershipRequest("regroup", 1, 1, lost=tuple(everyone - side if rank in side else side))
        )
    effects = ask(quorum, [], None)
    assert {rank for rank, effect in effects.items() if isinstance(effect, EvictMember)} == evicted
    assert quorum.state.view.members == tuple(sorted(everyone - evicted))


@pytest.mark.parametrize("elasticity", [{"min_workers": 3}, {"waits": True}])
def test_a_pause_ends_when_the_worker_returns_or_at_the_timeout(elasticity):
    returning, late, gone = (started(**elasticity) for _ in range(3))
    for quorum in (returning, late):
        quorum.record_loss(2, "it crashed", returns=True)
        assert (ask(quorum, [0, 1], MembershipRequest("regroup", 1, 3), now=5.0), quorum.paused_until) == ({}, 65.0)
    assert ask(returning, [2], MembershipRequest("regroup", 0), now=9.0)[2] == View(2, (0, 1, 2), 3, ((0, 2),))
    ask(returning, range(3), MembershipRequest("commit", 2, 3), now=10.0)
    assert returning.history.summary()["recover_s"] == 5.0
    with pytest.raises(RankFailed, match=r"paused for 60 s \(real.join_timeout\) without rank 2"):
        late.resolve_requests(65.0)
    gone.record_loss(2, "it crashed", returns=False)
    with pytest.raises(RankFailed, match="rank 2 will not come back"):
        ask(gone, [0, 1], MembershipRequest("regroup", 1, 3))


def test_tags_of_any_length_tell_their_view():
    tags = [tag_with_view(12, tag) for tag in ("share 3.1", "x" * 32, "x" * 31 + "y")]
    assert (len(set(tags)), max(map(len, tags)) <= 32) == (3, True)
    assert [(is_from_older_view(12, tag), is_from_older_view(13, tag)) for tag in tags] == [(False, True)] * 3


def test_a_loss_strands_its_group_which_returns_whole_and_copies_place_by_place():
    quorum = started(4, groups=RankGroups(2))
    quorum.record_loss(0, "it crashed", returns=True)
    assert ask(quorum, [1, 2], MembershipRequest("watch_group", 1)) == {1: None}
    ask(quorum, [2, 3], MembershipRequest("regroup", 1, 1))
    assert ask(quorum, [1], MembershipRequest("regroup", 1, 1)) == dict.fromkeys([2, 3], View(2, (2, 3), 1))
    assert ask(quorum, [2, 3], MembershipRequest("commit", 2, 2))[2] == COMMITTED
    ask(quorum, [0], MembershipRequest("regroup", 0))
    assert ask(quorum, [2, 3], MembershipRequest("commit", 2, 3))[2] == CHANGING
    assert ask(quorum, [2, 3], MembershipRequest("regroup", 2, 3))[1] == View(3, (0, 1, 2, 3), 3, ((2, 0), (3, 1)))


def test_min_workers_counts_the_ranks_of_whole_groups_and_a_survivor_copies_too():
    quorum = started(4, groups=RankGroups(2), min_workers=3)
    quorum.record_loss(3, "it crashed", returns=True)
    assert ask(quorum, [0, 1, 2], MembershipRequest("regroup", 1, 1)) == {}
    assert ask(quorum, [3], MembershipRequest("regroup", 0))[3].copies == ((0, 2), (1, 3))
    quorum.record_loss(1, "it crashed", returns=True)
    ask(quorum, [0, 2], MembershipRequest("regroup", 2, 1))
    with pytest.raises(RankFailed, match="no whole group of 2 ranks is left"):  # rank 3 has not got its shard
        ask(quorum, [3], MembershipRequest("regroup", 2, 0))


def test_no_rank_is_awaited_whose_group_lacks_another():
    quorum = started(4, groups=RankGroups(2))
    quorum.record_loss(0, "it crashed", returns=True, at_step=2)
    quorum.record_loss(1, "it crashed", returns=True)
    assert ask(quorum, [2, 3], MembershipRequest("regroup", 1, 1))[2] == View(2, (2, 3), 1)


def test_all_ranks_of_a_group_beyond_a_cut_are_evicted_at_once():
    quorum = started(6, groups=RankGroups(2))
    ask(quorum, [0, 1], MembershipRequest("regroup", 1, 1, lost=(2, 3, 4, 5)))
    effects = ask(quorum, [2, 3, 4, 5], MembershipRequest("regroup", 1, 1, lost=(0, 1)))
    assert [effects[rank] for rank in range(3)] == [EvictMember(0, 2), EvictMember(1, 2), View(2, (2, 3, 4, 5), 1)]


def test_only_the_last_request_before_a_pause_or_a_view_looks_at_the_members(monkeypatch):
    quorum = started(512, groups=RankGroups(8), waits=True)
    for rank in range(256):
        quorum.record_loss(rank, "it crashed", returns=True)
    decisions = Mock(wraps=next_decision)
    monkeypatch.setattr("psgdsim.core.views.quorum.next_decision", decisions)
    for rank in reversed(range(512)):
        ask(quorum, [rank], MembershipRequest("regroup", 1, 1) if rank >= 256 else MembershipRequest("regroup", 0))
    assert (len(quorum.state.view.copies), decisions.call_count) == (256, 2)
