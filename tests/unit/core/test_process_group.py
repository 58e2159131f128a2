"""core.process_group: the decisions about members, without processes or a clock."""

from __future__ import annotations

from dataclasses import replace

import pytest

from psgdsim.core.process_group import ProcessGroupState, RecoveryAction, choose_recovery, group_status

ALL = dict.fromkeys(range(3), 0.0)


def test_the_rendezvous_is_complete_when_every_member_has_joined():
    joining = group_status(ProcessGroupState(3, {2: 0.0, 0: 0.0}), 0.0)
    assert (joining.present, joining.missing, joining.vacant, joining.is_complete) == ((0, 2), (1,), (1,), False)
    assert group_status(ProcessGroupState(3, ALL), 0.0).is_complete


@pytest.mark.parametrize(("now", "is_timed_out"), [(45.0, False), (104.9, False), (105.0, True)])
@pytest.mark.parametrize(
    "state", [ProcessGroupState(3, {0: 0.0}), ProcessGroupState(3, ALL, lost={1}, awaited={1})], ids=["join", "rejoin"]
)
def test_a_wait_for_a_member_times_out(state, now, is_timed_out):
    found = group_status(replace(state, waiting_since=45.0, join_timeout=60.0), now)
    assert (found.deadline, found.is_timed_out) == (105.0, is_timed_out)


@pytest.mark.parametrize(
    "state",
    [
        ProcessGroupState(3, ALL, join_timeout=1.0),
        ProcessGroupState(3, ALL, lost={1}, join_timeout=1.0),
        ProcessGroupState(3),
    ],
    ids=["complete", "dropped", "no limit"],
)
def test_join_timeout_needs_an_awaited_member_and_a_limit(state):
    found = group_status(state, 1e9)
    assert (found.deadline, found.is_timed_out) == (None, False)


def test_a_member_is_silent_until_it_is_lost():
    state = ProcessGroupState(4, {0: 10.0, 1: 8.0, 2: 7.0, 3: 0.0}, lost={3})
    assert (group_status(state, 10.0).present, group_status(state, 10.0).silent) == ((0, 1, 2), {2: 3.0})
    assert group_status(state, 10.5).silent == {1: 2.5, 2: 3.5}


@pytest.mark.parametrize(
    ("allows_rejoin", "expendable", "vacant"), [(True, {1, 2}, (1,)), (False, {1}, ()), (True, {2}, ())]
)
def test_only_a_lost_expendable_member_may_be_replaced(allows_rejoin, expendable, vacant):
    found = group_status(ProcessGroupState(3, ALL, lost={1}, expendable=expendable, allows_rejoin=allows_rejoin), 0.0)
    assert (found.vacant, found.is_complete) == (vacant, True)


@pytest.mark.parametrize(
    ("allows_rejoin", "restarts_left", "if_needed", "otherwise"),
    [
        (True, 1, RecoveryAction.RESTART, RecoveryAction.RESTART),
        (True, None, RecoveryAction.INVITE, RecoveryAction.INVITE),
        (True, 0, RecoveryAction.FAIL, RecoveryAction.DROP),
        (False, 1, RecoveryAction.FAIL, RecoveryAction.DROP),
        (False, None, RecoveryAction.FAIL, RecoveryAction.DROP),
    ],
)
def test_the_response_to_a_loss(allows_rejoin, restarts_left, if_needed, otherwise):
    state = ProcessGroupState(3, ALL, expendable={1}, allows_rejoin=allows_rejoin, restarts_left=restarts_left)
    assert [choose_recovery(state, 1, is_needed=is_needed) for is_needed in (True, False)] == [if_needed, otherwise]
    assert choose_recovery(state, 0, is_needed=False) is RecoveryAction.FAIL
