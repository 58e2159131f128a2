"""real.coordinator.views: when a worker with a notice may leave."""

from __future__ import annotations

import pytest
from clusters.quiet_group import group

from psgdsim.base.errors import RankFailed
from psgdsim.core.views.groups import RankGroups
from psgdsim.core.views.protocol import CHANGING, MembershipRequest, View
from psgdsim.core.views.quorum import Quorum
from psgdsim.core.views.rules import Elasticity, QuorumState
from psgdsim.real.control import messages
from psgdsim.real.coordinator.views import ViewManager


class Run:
    """Workers in their first view."""

    def __init__(self, min_workers=1, size=3, group_size=1):
        made = group(size)
        self.workers, self.events = made.membership.workers, made.membership.events
        elasticity = Elasticity(min_workers, groups=RankGroups(group_size))
        state = QuorumState(size, elasticity, 60.0, View(0, ()), set(range(size)))
        self.views = ViewManager(Quorum(state), made.supervisor, lambda: 0.0)
        self.ask("regroup", 0, 0, *range(size))

    def ask(self, kind, view, step, *ranks):
        for rank in ranks:
            self.views.on_request(self.workers[rank], messages.QuorumQuery(MembershipRequest(kind, view, step)))
        return self.workers[ranks[0]].channel.said[-1:]

    def give_notice(self, *ranks):
        for rank in ranks:
            self.views.on_notice(self.workers[rank])


def test_a_worker_leaves_after_the_next_vote():
    run = Run()
    run.give_notice(1)
    assert run.ask("commit", 1, 1, 0, 1, 2)[0].verdict == CHANGING
    assert run.events.empty()
    assert run.ask("regroup", 1, 1, 0, 1, 2)[0].view == View(2, (0, 2), 1)
    assert run.events.get_nowait().member.rank == 1


def test_the_last_workers_stay_until_all_can_send_their_state():
    run = Run()
    run.give_notice(0, 1, 2)
    run.ask("regroup", 1, 7, 0)  # in mid-round
    assert (run.views.active_ranks, run.events.empty()) == ([1, 2], True)
    with pytest.raises(RankFailed, match="ranks 0, 1, 2: after step 9: the last workers have left"):
        run.ask("regroup", 1, 9, 1, 2)
    assert run.views.is_deserted


def test_a_pause_names_the_missing_workers():
    run = Run(min_workers=3)
    run.give_notice(2)
    run.ask("regroup", 1, 0, 0, 1, 2)
    assert run.views.awaited_ranks == [2]


def test_preemption_notice_in_every_group_fails_the_run():
    run = Run(size=4, group_size=2)
    run.give_notice(0, 3)
    run.ask("regroup", 1, 7, 0)  # in mid-round, so that rank 1 can end no further step
    assert (run.views.active_ranks, run.events.empty()) == ([2, 3], True)
    with pytest.raises(RankFailed, match="after step 9: the last workers have left"):
        run.ask("regroup", 1, 9, 3)


def test_a_pause_does_not_name_the_rest_of_a_broken_group():
    run = Run(min_workers=4, size=4, group_size=2)
    run.give_notice(2)
    run.ask("regroup", 1, 0, 0, 1, 2, 3)
    assert run.views.awaited_ranks == [2]
