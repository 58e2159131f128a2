"""A plan's arguments, its candidates, its search on known curves, and its answer."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

import psgdsim
from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.core.metrics.base import Criterion
from psgdsim.planning.answer import Plan, Point
from psgdsim.planning.axis import Axis, read_axis
from psgdsim.planning.clock import Cost
from psgdsim.planning.methods import SHORTLIST, Variant, neighbour, of_sweep
from psgdsim.planning.search import Search
from psgdsim.planning.trials import Arm, Progress, Trial, Trials
from psgdsim.runs.sweeps.plan import as_assignments
from psgdsim.scenario.sweep_section import Sweep


@pytest.mark.parametrize(
    ("given", "values"),
    [
        ("10 Mbit/s..1 Gbit/s", ("10 Mbit/s", "32 Mbit/s", "100 Mbit/s", "320 Mbit/s", "1 Gbit/s")),
        ("1 Gbit/s,10 Mbit/s", ("10 Mbit/s", "1 Gbit/s")),
        ("1 ms .. 2 ms", ("1 ms", "1.4 ms", "2 ms")),
        ([16, 4], ("4", "16")),
        ("star,ring", ("star", "ring")),
    ],
)
def test_the_values_of_an_axis(given, values):
    assert read_axis("key", given).values == values


def test_the_nearest_value_is_nearest_on_a_logarithmic_scale():
    assert read_axis("key", "1 Mbit/s,100 Mbit/s,10 Gbit/s").nearest("20 Mbit/s") == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"over": {"topology.bandwidth": "1 Gbit/s..1 Mbit/s"}}, "expected a range from a positive value to a larger"),
        ({"over": {"world_size": "1,2", "batch_size": "1,2"}}, "expected one key"),
        ({"over": {"strategy.period": "1,2"}}, "expected a key that the plan does not choose"),
        ({"over": {"topology.bandwith": "1,2"}}, "over topology.bandwith: unknown key; did you mean 'bandwidth'"),
        ({"target_loss": math.nan}, "target: expected a finite number; got nan"),
        ({"budget": "soon"}, "budget: "),
        ({"target": 90}, "expected a test accuracy above 0 and up to 1, or a metric; got 90"),
        ({"target": 0.5, "target_loss": 1.0}, "got both"),
        ({"minimise": "money"}, "expected time or bytes"),
        ({"overrides": ["model={kind: sized}", "data={kind: none}"]}, "expected one that learns, with timed_as"),
        ({"overrides": ["sweep={grid: {optimizer.learning_rate: [fast]}}"]}, "expected a positive number; got 'fast'"),
    ],
)
def test_bad_arguments_are_refused_before_any_run(arguments, message, tiny, tmp_path):
    with pytest.raises(ScenarioError, match=message):
        psgdsim.plan(tiny, out=tmp_path / "plan", **arguments)
    assert not (tmp_path / "plan").exists()


@pytest.mark.parametrize("variant", SHORTLIST, ids=lambda each: each.name)
def test_the_shortlist_fits_an_ordinary_scenario(variant, tiny):
    assert scenario.read(tiny, as_assignments(variant.setting)).strategy.kind in variant.setting["strategy"]


@pytest.mark.parametrize("rate", [0.1, 3e-4, 0.05, 0.002, 1.0, 0.0015, 0.7])
def test_rates_move_by_about_a_factor_of_three(rate):
    for direction in (-1, 1):
        assert 2 <= (neighbour(rate, direction) / rate) ** direction <= 4.01


def test_a_sweep_gives_methods_with_their_variants_and_rates():
    section = Sweep(
        settings=[{"name": "local", "strategy.kind": "local_sgd"}, {"name": "outer", "strategy.kind": "diloco"}],
        grid={"strategy.period": [2, 8], "optimizer.learning_rate": [0.3, 0.1], "topology.latency": ["1 ms", "2 ms"]},
    )
    baseline, *variants = of_sweep(section, "topology.latency")
    assert baseline == SHORTLIST[0]
    assert [each.name for each in variants] == [f"{name}, period {n}" for name in ("local", "outer") for n in (2, 8)]
    assert variants[1].setting == {"strategy.kind": "local_sgd", "strategy.period": "8"}
    assert variants[1].rates == (0.1, 0.3)


def test_a_setting_with_the_name_of_the_baseline_takes_its_place():
    section = Sweep(settings=[{"name": "signs", "codec.kind": "sign"}, {"name": "all-reduce", "strategy.buckets": 2}])
    assert [each.setting for each in of_sweep(section, "")] == [{"strategy.buckets": "2"}, {"codec.kind": "sign"}]


def test_an_override_within_a_part_does_not_reach_the_methods_that_replace_it(tiny):
    tiny |= {"strategy": {"kind": "local_sgd"}}
    trials = Trials(tiny, {"strategy.period": "4"}, Axis(), Path(), list)
    search = Search(trials, Criterion("test_loss", "min"), 10, "time", lambda: False)
    assert search.admit([SHORTLIST[0]]) == [SHORTLIST[0]]
    assert "strategy.period" not in trials.setting(Trial(Arm(SHORTLIST[0], 0.1), 0))
    assert trials.setting(Trial(Arm(Variant("own"), 0.1), 0))["strategy.period"] == "4"


class Curves(Trials):
    """Trials that need `needed(rate, seed)` steps of one second, and whose merit after n steps is `early(rate)`."""

    def __init__(self, source, needed, early):
        super().__init__(source, {"evaluate.every": "1 step"}, Axis(), Path(), list)
        self._needed, self._early = needed, early

    def advance(self, lengths, criterion, *, is_final=False):
        for trial, length in lengths.items():
            needed = self._needed(trial.arm.rate, trial.seed)
            steps = max(self[trial].steps, min(length, needed))
            self.samples += steps - self[trial].steps
            self.progress[trial] = Progress(steps, steps == needed, self._early(trial.arm.rate), Cost(steps, 1))


def searched(tiny, needed, early, *, is_late=False):
    search = Search(Curves(tiny, needed, early), Criterion("test_loss", "min"), 1000, "time", lambda: is_late)
    search.tune(search.admit([Variant("one")]), 25)
    search.look_again()
    search.confirm(Variant("one"), 3)
    return search


def distance(rate, best):
    return abs(math.log10(rate / best))


@pytest.mark.parametrize("best", [0.003, 0.1, 3.0])
def test_the_grid_grows_towards_the_best_rate_and_bad_rates_stop_early(best, tiny):
    search = searched(tiny, lambda rate, _: round(100 + 900 * distance(rate, best)), lambda rate: -distance(rate, best))
    [arm] = search.ranking(0)
    assert (arm.rate, len(search.costs(arm, 0))) == (best, 3)
    assert search.trials.samples <= 3 * 100 + 2 * 100 + 3 * 25


def test_a_rate_that_starts_slowly_gets_a_second_look(tiny):
    search = searched(tiny, lambda rate, _: {0.1: 200, 0.03: 120}.get(rate, 900), lambda rate: -distance(rate, 0.11))
    assert search.ranking(0)[0].rate == 0.03


def test_a_variant_that_misses_the_target_gets_a_second_rate(tiny):
    search = searched(tiny, lambda rate, _: 300 if rate == 0.3 else 5000, lambda rate: -distance(rate, 0.11))
    assert [arm.rate for arm in search.ranking(0)] == [0.3]


def test_a_lucky_seed_does_not_win(tiny):
    needed = {0.1: (100, 190, 190), 0.3: (100, 110, 110)}
    search = searched(tiny, lambda rate, seed: needed.get(rate, (900,) * 3)[seed], lambda rate: -distance(rate, 0.1))
    assert search.ranking(0)[0].rate == 0.3


def test_a_late_search_still_has_an_answer(tiny):
    search = searched(tiny, lambda *_: 100, lambda rate: rate, is_late=True)
    assert (search.was_late, len(search.trials.progress), len(search.ranking(0))) == (True, 3, 1)


def plan_of(*values):
    points = [
        {name: Point(f"{name}, rate 1", {}, each, (1e9,) * len(each)) for name, each in at.items()} for at in values
    ]
    axis = read_axis("topology.bandwidth", [f"{10**i} Mbit/s" for i in range(len(values))])
    return Plan(Path("runs"), "test_loss ≤ 2", "time", axis, tuple(points), "all-reduce")


def test_a_crossover_is_where_the_curves_meet():
    plan = plan_of({"rare": (100,), "all-reduce": (800,)}, {"all-reduce": (40,), "rare": (80,)})
    assert plan.crossovers == [pytest.approx(10**6.75)]
    assert "\n1 Mbit/s to 5.6 Mbit/s   rare, rate 1 " in str(plan)
    assert "12 % of the time, 100 % of the bytes" in str(plan)


@pytest.mark.parametrize(
    ("other", "is_close"),
    [((11.5, 23, 34.5), True), ((13, 23.1, 33), False), ((10.2, 20.2, 30.2), True), ((24,), True), ((50,), False)],
)
def test_seeds_are_paired_to_tell_a_rival_from_the_winner(other, is_close):
    assert plan_of({"first": (10, 20, 30), "other": other}).rivals(0) == ["other"] * is_close


def test_the_answer_has_at_most_15_lines_and_names_values_without_a_winner():
    plan = plan_of({}, *({f"method {i}": (1,), "close": (1,)} for i in range(9)))
    lines = str(plan).splitlines()
    assert (len(lines), lines[-2]) == (15, f"more in {Path('runs/plan.txt')}")
    assert "no method reaches the target" in lines[2]
