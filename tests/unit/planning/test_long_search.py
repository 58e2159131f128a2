"""The bands of a plan for a large model, on learning curves that are known."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from psgdsim import scenario
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.lengths import LongRuns
from psgdsim.planning.long_search import LargeModelSearch
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.trials import PlanRunStore, SearchArm, Trial, TrialCost, TrialResult, TrialRunner
from psgdsim.runs.sweeps.plan import as_assignments

LOST = 1000
"""The steps that a local method loses at its start; after them it learns like the baseline."""


def local(method, period, **keys):
    return MethodVariant(method, str(period), {"strategy": f"{{kind: local_sgd, period: {period}}}"}, **keys)


def trials_of(settings):
    return TrialRunner(
        settings,
        {"evaluate.every": "1 step"},
        PlanAxis(),
        PlanRunStore(Path(), list),
        MetricCriterion("test_loss", "min"),
        200,
    )


@pytest.fixture
def searched(tiny, monkeypatch):
    """Return a search in which the merit is the logarithm of the useful steps, up to `most`; the target needs 100."""

    def search(seconds, most=math.inf):
        def run(self, lengths, *, is_probe):
            for trial, length in lengths.items():
                lost = LOST * (trial.arm.variant.method != "dense")
                needed = math.inf if math.isnan(self.target) else 100 + lost
                steps = min(length, needed)
                cost, merit = (
                    TrialCost(steps * seconds[trial.arm.variant.name], 1),
                    math.log(min(most, max(1, steps - lost))),
                )
                self.progress[trial] = TrialResult(steps, steps == needed, merit, cost, None, 0 if is_probe else length)

        monkeypatch.setattr(TrialRunner, "_run", run)
        monkeypatch.setattr(LargeModelSearch, "choose_algorithms", lambda *_: None)
        found = LargeModelSearch(trials_of(tiny), 200, "time", lambda: False, {})
        found.trials.set_target(-math.log(100))
        variants = [MethodVariant("dense"), local("slow", 30), local("rare", 30), local("rare", 100, is_reserve=True)]
        found.tune(found.admit(variants[:-1]), 25)
        found.race()
        found.try_reserves(variants, 25)
        found.settle_finalists("dense", 2)
        return found

    return search


@pytest.mark.parametrize(("longer", "period"), [(0.5, 30), (0.2, 100)])
def test_a_method_that_loses_short_runs_wins_by_long_ones_and_only_contenders_get_them(longer, period, searched):
    search = searched({"dense": 1, "slow, 30": 0.9, "rare, 30": 0.5, "rare, 100": longer})
    winner = search.ranking(0)[0]
    band = search.band(winner, 0)
    assert (winner.variant.name, band.rounds, band.num_seeds) == (f"rare, {period}", (100, 200), 2)
    assert band.ratios == pytest.approx([steps / (steps - LOST) for steps in (100 * period, 200 * period)])
    assert {arm.variant.name for arm in search.arms(0) if search.band(arm, 0)} == {"rare, 30", winner.variant.name}


def test_there_is_no_band_if_the_baseline_has_stopped_learning(searched):
    search = searched({"dense": 1, "slow, 30": 2, "rare, 30": 0.5}, most=400)
    assert search.without_band == {local("rare", 30): "more steps no longer improve dense"}
    assert search.ranking(0)[0].variant.name == "dense"


@pytest.mark.parametrize(("length", "warmup"), [(1, 0), (100, 10), (3000, 300)])
def test_each_length_has_a_whole_schedule(length, warmup, tiny):
    tiny["optimizer"]["schedule"] = {"kind": "cosine", "total_steps": 200, "warmup_steps": 20}
    tiny["strategy"] = {"kind": "sparse_loco"}  # its `chunk` is not that of a ring, which long runs leave out
    setting = (
        LongRuns(trials_of(tiny), {})
        .trials_of_length(length)
        .setting(Trial(SearchArm(MethodVariant("own"), 0.1), 0), length)
    )
    schedule = scenario.read(tiny, as_assignments(setting)).optimizer.document()["schedule"]
    assert (schedule["total_steps"], schedule["warmup_steps"]) == (length, warmup)
