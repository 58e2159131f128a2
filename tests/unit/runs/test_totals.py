"""runs.results.totals and worker_totals: what a run takes over from its earlier attempts."""

from types import SimpleNamespace

import pytest

from psgdsim.core.trace import Outcome, RankReport, RestartRecord
from psgdsim.core.views.history import ViewChange, ViewHistory
from psgdsim.runs.results import worker_totals
from psgdsim.runs.results.totals import STATUS_KEY, RunTotals

VIEWS = [
    ViewChange(float(time), step, members, False, 0.0, 1.0)
    for time, (step, members) in enumerate([(0, (0, 1, 2)), (4, (0, 1)), (12, (0,)), (10, ()), (10, (0, 1, 2))])
]
TOTALS = RunTotals(9.0, 1.0, 500, [RestartRecord(3.0, 10, 5, 1.0, 1.0)], VIEWS)


def test_the_status_of_a_killed_run_has_its_totals():
    assert RunTotals.from_summary({"wall_s": 9.0, STATUS_KEY: TOTALS.status_entry()}) == TOTALS._replace(downtimes=[])


@pytest.mark.parametrize(("step", "worker_steps", "num_restarts"), [(20, 12 + 12 + 30, 1), (10, 24, 0), (2, 6, 0)])
def test_only_the_steps_up_to_the_checkpoint_count(step, worker_steps, num_restarts):
    totals = TOTALS.up_to_step(step)
    history = ViewHistory.resumed(3, step, totals.views, [0])
    assert (history.num_steps, history.samples([1, 1, 1]), len(totals.restarts)) == (step, worker_steps, num_restarts)


def test_the_workers_of_the_checkpoint_stand_in_for_unknown_views():
    assert ViewHistory.resumed(3, 14, VIEWS[-1:], [0, 2]).samples([1, 1, 1]) == 10 * 2 + 4 * 3


def attempt(folder, first, last, nbytes_per_step, *, is_estimated=False):
    """Return the bytes of a server's one worker, after an attempt."""
    experiment = SimpleNamespace(
        world_size=1,
        counting_ranks=[1],
        is_protected=False,
        task=SimpleNamespace(schedule=SimpleNamespace(is_saved=True)),
        resumed=SimpleNamespace(step=first),
        num_steps=lambda _: last,
    )
    report = RankReport(0, [], [], 0, {"wait": 1.0}, (last - first) * nbytes_per_step, 0, 0, "", 0, {1: last - first})
    outcome = Outcome(1.0, [report], [], [])
    worker_totals.carry_over(folder, experiment, outcome)
    assert (worker_totals.ESTIMATE_WARNING in outcome.warnings) == is_estimated
    assert report.staleness == {1: last}
    return report.sent_nbytes


def test_workers_keep_their_counts_in_proportion_to_the_steps(tmp_path):
    assert attempt(tmp_path, 0, 10, 100) == 1000
    assert attempt(tmp_path, 10, 20, 300) == 4000
    assert attempt(tmp_path, 15, 25, 100, is_estimated=True) == 3000 + 1000
    # A killed coordinator has not recorded steps 26 to 30.
    assert attempt(tmp_path, 30, 40, 10, is_estimated=True) == 4000 + 50 + 100
    assert attempt(tmp_path, 40, 50, 10, is_estimated=True) == 4150 + 100
