"""A plan's arguments, its candidates, its search on known curves, and its answer."""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path

import pytest

import psgdsim
from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.planning import text
from psgdsim.planning.answer import Plan
from psgdsim.planning.axis import PlanAxis, read_axis
from psgdsim.planning.candidates import PlanVariants
from psgdsim.planning.factors import extra_csv_columns
from psgdsim.planning.methods import MethodVariant, neighbour_rate, sweep_variants
from psgdsim.planning.notes import UNSTEADY_WARNING, realism_warnings
from psgdsim.planning.search import MethodSearch, StepRatioBand
from psgdsim.planning.standings import CandidatePoint
from psgdsim.planning.trials import PlanRunStore, SearchArm, Trial, TrialCost, TrialResult, TrialRunner
from psgdsim.runs.sweeps.plan import as_assignments
from psgdsim.scenario.experiment import build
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
        ({"wider": ["model.hidden=[16]"]}, "wider: expected a scenario with timed_as"),
        ({"wider": ["model.wdth=16"], "overrides": ["timed_as={parameters: 3000}"]}, "wider model.wdth: unknown key"),
        ({"minimise": "money"}, "expected time or bytes"),
        ({"overrides": ["model={kind: sized}", "data={kind: none}"]}, "expected one that learns, with timed_as"),
        ({"overrides": ["sweep={grid: {optimizer.learning_rate: [fast]}}"]}, "expected a positive number; got 'fast'"),
    ],
)
def test_bad_arguments_are_refused_before_any_run(arguments, message, tiny, tmp_path):
    with pytest.raises(ScenarioError, match=message):
        psgdsim.plan(tiny, out=tmp_path / "plan", **arguments)
    assert not (tmp_path / "plan").exists()


def candidates_of(settings):
    """Return the candidates of a scenario, and each one's scenario by name."""
    base = scenario.read(settings)
    found = PlanVariants(settings, {}, base, build(base, is_timed=False), PlanAxis())
    return found, {each.name: scenario.read(settings, as_assignments(each.setting)) for each in found.variants}


def having(scenarios, key):
    """Return the value of a key of the strategy, by the methods that have it."""
    values = {name.partition(",")[0]: each.strategy.document().get(key) for name, each in scenarios.items()}
    return {method: value for method, value in values.items() if value is not None}


def test_the_shortlist_fits_an_ordinary_scenario_whose_method_is_the_baseline(tiny):
    found, scenarios = candidates_of(tiny)
    assert found.scenario_variant == found.variants[0] == MethodVariant("all-reduce")
    assert {"8-bit all-reduce", "SparseLoCo", "DeMo", "4-bit streaming DiLoCo"} < {
        each.method for each in found.variants
    }
    streaming = [each.strategy.parameters for each in scenarios.values() if each.strategy.kind == "streaming_diloco"]
    assert {each["period"] % each["fragments"] for each in streaming} == {0}
    assert all(each["delay"] < each["period"] // each["fragments"] for each in streaming)  # or torchft raises
    assert "DiLoCo per site" not in {each.method for each in found.variants}


def test_candidates_inherit_what_they_can_of_the_scenarios_own_method(tiny):
    own = {"kind": "slow_mo", "algorithm": "hierarchical", "group_size": 3, "on_peer_loss": "wait"}
    faults = [{"kind": "crash", "rank": 1, "at": "1 s", "restart_after": "1 s"}]
    found, scenarios = candidates_of(tiny | {"strategy": own, "faults": faults})
    assert scenarios[found.scenario_variant.name].strategy.kind == "slow_mo"
    assert found.scenario_variant.name == "your slow_mo"
    algorithms, survival = having(scenarios, "algorithm"), having(scenarios, "on_peer_loss")
    assert [algorithms[each] for each in ("all-reduce", "DiLoCo", "8-bit all-reduce")] == ["hierarchical"] * 3
    assert not any(each.has_default_algorithm for each in found.variants)
    assert [survival[each] for each in ("all-reduce", "top-k", "gossip")] == ["wait"] * 3
    assert len(survival) == len({each.method for each in found.variants})
    assert found.left_out == {"DeMo": "it has no strategy.on_peer_loss"}


def test_a_large_model_has_buckets_the_periods_of_practice_and_a_rank_that_follows_its_width(tiny):
    found, scenarios = candidates_of(tiny | {"timed_as": {"parameters": 10**7}, "max_steps": 480})
    assert having(scenarios, "bucket_size").keys() >= {"float16", "8-bit all-reduce", "PowerSGD", "top-k"}
    assert scenarios["all-reduce"].strategy.parameters["bucket_size"] == 25 * 2**20
    assert found.scenario_variant == MethodVariant("all-reduce", "your keys")
    assert {each.strategy.parameters.get("period") for each in scenarios.values()} == {None, 30, 32, 100}
    assert {name for name, each in scenarios.items() if each.timed_as.scale_rank} == {
        f"PowerSGD, rank {r}" for r in (1, 4, 16)
    }


@pytest.mark.parametrize(("name", "num_notes"), [("mine", 1), ("all-reduce", 0)])
def test_a_plan_says_if_only_its_baseline_has_buckets(name, num_notes, tiny):
    found, _ = candidates_of(tiny | {"timed_as": {"parameters": 10**7}, "sweep": {"settings": [{"name": name}]}})
    assert ["strategy.bucket_size: 25 MiB" in note for note in found.notes] == [True] * num_notes


def test_a_method_that_cannot_shard_is_left_out_of_a_sharded_plan(tiny):
    sharded = {"strategy": {"kind": "all_reduce", "shard": {"group": 3}}, "timed_as": {"parameters": 10**5}}
    found, scenarios = candidates_of(tiny | sharded | {"world_size": 6})
    assert all(each.strategy.parameters["shard"].group == 3 for each in scenarios.values())
    assert found.left_out.keys() == {"DeMo", "asynchronous server", "gossip"}


@pytest.mark.parametrize("kind", ["fedavg", "fedbuff"])
def test_a_federated_scenario_gets_federated_methods_with_its_clients(kind, tiny):
    found, scenarios = candidates_of(tiny | {"strategy": {"kind": kind, "client_fraction": 0.7, "local_epochs": 4}})
    assert (found.variants[0].name, found.scenario_variant.name) == (
        "FedAvg",
        "FedAvg" if kind == "fedavg" else "your fedbuff",
    )
    assert {*having(scenarios, "client_fraction").values()} == {0.7}
    epochs = having(scenarios, "local_epochs")
    assert [epochs[each] for each in ("less local work", "FedProx", "FedAdam", "FedBuff", "top-k FedAvg")] == [
        1,
        4,
        4,
        4,
        4,
    ]


def test_no_method_without_privacy_competes_with_a_private_one(tiny):
    own = {"kind": "fedavg", "client_fraction": 0.7, "privacy": {"clip": 1, "noise": 1, "delta": 1e-5}}
    found, scenarios = candidates_of(tiny | {"strategy": own, "sweep": None})
    assert all(each.strategy.parameters["privacy"] for each in scenarios.values())
    assert found.left_out["FedBuff"] == "it has no strategy.privacy"


@pytest.mark.parametrize("rate", [0.1, 3e-4, 0.05, 0.002, 1.0, 0.0015, 0.7])
def test_rates_move_by_about_a_factor_of_three(rate):
    for direction in (-1, 1):
        assert 2 <= (neighbour_rate(rate, direction) / rate) ** direction <= 4.01


def test_a_sweep_gives_methods_with_their_variants_and_rates():
    section = Sweep(
        settings=[{"name": "local", "strategy.kind": "local_sgd"}, {"name": "outer", "strategy.kind": "diloco"}],
        grid={"strategy.period": [2, 8], "optimizer.learning_rate": [0.3, 0.1], "topology.latency": ["1 ms", "2 ms"]},
    )
    baseline, *variants = sweep_variants(section, "topology.latency", MethodVariant("all-reduce"))
    assert baseline == MethodVariant("all-reduce")
    assert [each.name for each in variants] == [f"{name}, period {n}" for name in ("local", "outer") for n in (2, 8)]
    assert variants[1].setting == {"strategy.kind": "local_sgd", "strategy.period": "8"}
    assert variants[1].rates == (0.1, 0.3)


def test_a_setting_with_the_name_of_the_baseline_takes_its_place():
    section = Sweep(settings=[{"name": "signs", "codec.kind": "sign"}, {"name": "all-reduce", "strategy.buckets": 2}])
    assert [each.setting for each in sweep_variants(section, "", MethodVariant("all-reduce"))] == [
        {"strategy.buckets": "2"},
        {"codec.kind": "sign"},
    ]


def test_outer_settings_are_tuned_unless_a_sweep_names_them():
    section = Sweep(settings=[{"name": "a", "strategy": {"kind": "diloco", "outer_momentum": 0.8}}])
    _, variant = sweep_variants(section, "", MethodVariant("all-reduce"))
    knobs = variant.knobs({"strategy": {"outer_momentum": 0.8, "outer_learning_rate": 0.7}})
    assert [(knob.label, value) for knob, value in knobs] == [("outer rate", 0.7)]


class Curves(TrialRunner):
    """Trials that need `needed(trial)` steps of `seconds[method]`, and whose merit until then is `early(arm)`."""

    def __init__(self, source, needed, early, seconds=None, common=None):
        common = {"evaluate.every": "1 step", **(common or {})}
        super().__init__(
            source, common, PlanAxis(), PlanRunStore(Path(), list), MetricCriterion("test_loss", "min"), 1000
        )
        self._needed, self._early, self._seconds = needed, early, seconds or {}
        self.target, self.gain = -1.0, 1.0

    def _run(self, lengths, *, is_probe):
        for trial, most in lengths.items():
            needed = self._needed(trial)
            steps = min(most, needed)
            self.runs.samples += steps - is_probe * self[trial].steps
            cost = TrialCost(steps * self._seconds.get(trial.arm.variant.method, 1), 1)
            cost, length = (TrialCost(), 0) if is_probe else (cost, most)
            self.progress[trial] = TrialResult(
                steps, steps == needed, self._early(trial.arm), cost, None, length, self.gain
            )


@pytest.fixture(autouse=True)
def _without_timing(monkeypatch):
    monkeypatch.setattr(MethodSearch, "choose_algorithms", lambda *_: None)


def test_an_override_within_a_part_does_not_reach_the_methods_that_replace_it(tiny):
    trials = Curves(tiny | {"strategy": {"kind": "local_sgd"}}, None, None, common={"strategy.period": "4"})
    other = MethodVariant("other", setting={"strategy": "{kind: all_reduce}"})
    assert "strategy.period" not in trials.setting(Trial(SearchArm(other, 0.1), 0), 10)
    assert trials.setting(Trial(SearchArm(MethodVariant("own"), 0.1), 0), 10)["strategy.period"] == "4"


@pytest.mark.parametrize(("length", "total"), [(500, 900), (1000, 900), (1500, 1350)])
def test_a_longer_run_stretches_the_decay(length, total, tiny):
    tiny["optimizer"]["schedule"] = {"kind": "cosine", "total_steps": 900}
    setting = Curves(tiny, None, None).setting(Trial(SearchArm(MethodVariant("own"), 0.1), 0), length)
    assert scenario.read(tiny, as_assignments(setting)).optimizer.document()["schedule"]["total_steps"] == total


def search_on(trials, *names, is_late=False):
    search = MethodSearch(trials, 1000, "time", lambda: is_late)
    search.tune(search.admit(map(MethodVariant, names)), 25)
    search.race()
    search.settle_finalists(names[0], 3)
    return search


def searched(tiny, needed, early, *, is_late=False):
    trials = Curves(tiny, lambda trial: needed(trial.arm.rate, trial.seed), lambda arm: early(arm.rate))
    return search_on(trials, "one", is_late=is_late)


def distance(rate, best):
    return abs(math.log10(rate / best))


@pytest.mark.parametrize("best", [0.003, 0.1, 3.0])
def test_the_grid_grows_towards_the_best_rate_and_bad_rates_stop_early(best, tiny):
    search = searched(tiny, lambda rate, _: round(100 + 900 * distance(rate, best)), lambda rate: -distance(rate, best))
    [arm] = search.ranking(0)
    assert (arm.rate, len(search.seed_results(arm, 0))) == (best, 3)
    assert search.trials.runs.samples <= 3 * 100 + 50 + 2 * 100 + 3 * 25


def test_a_rate_that_starts_slowly_gets_a_second_look(tiny):
    search = searched(tiny, lambda rate, _: {0.1: 200, 0.03: 120}.get(rate, 900), lambda rate: -distance(rate, 0.11))
    assert search.ranking(0)[0].rate == 0.03


def test_a_variant_that_misses_the_target_gets_a_second_rate(tiny):
    search = searched(tiny, lambda rate, _: 300 if rate == 0.3 else 5000, lambda rate: -distance(rate, 0.11))
    assert [arm.rate for arm in search.ranking(0)] == [0.3]


def test_rates_with_a_decay_are_compared_by_whole_runs(tiny):
    tiny["optimizer"]["schedule"] = {"kind": "cosine", "total_steps": 1000}
    search = searched(tiny, lambda rate, _: 600 if rate == 0.3 else 900, lambda rate: -rate, is_late=True)
    assert search.ranking(0)[0].rate == 0.3


def test_the_rate_is_tuned_again_after_the_proximal_term(tiny):
    def needed(trial):
        [(_, proximal)] = trial.arm.knobs
        return round(20 + 60 * proximal + 20 * distance(trial.arm.rate, 0.1 if proximal == 1 else 1.0))

    trials = Curves(tiny | {"strategy": {"kind": "fedavg", "proximal": 1.0}}, needed, lambda _: 0)
    [best] = MethodSearch(trials, 1000, "time", lambda: False).tuning.tune([(MethodVariant("own"), 0)], 100)
    assert best.arm.rate == 1.0


def test_a_lucky_seed_does_not_win(tiny):
    needed = {0.1: (100, 190, 190), 0.3: (100, 110, 110)}
    search = searched(tiny, lambda rate, seed: needed.get(rate, (900,) * 3)[seed], lambda rate: -distance(rate, 0.1))
    assert search.ranking(0)[0].rate == 0.3


def test_a_late_search_still_has_an_answer(tiny):
    search = searched(tiny, lambda *_: 100, lambda rate: rate, is_late=True)
    assert (search.was_cut_short, len(search.trials.progress), len(search.ranking(0))) == (True, 3, 1)


def test_outer_rate_and_momentum_climb_to_their_best(tiny):
    def error(arm):
        momentum, rate = (value for _, value in arm.knobs)
        return distance(arm.rate, 0.1) + abs(momentum - 0.5) + distance(rate, 0.2)

    trials = Curves(
        tiny | {"strategy": {"kind": "diloco", "period": 1}},
        lambda trial: round(100 + 900 * error(trial.arm)),
        lambda arm: -error(arm),
    )
    assert search_on(trials, "one").ranking(0)[0].name == "one, rate 0.1, outer momentum 0.5, outer rate 0.2"


@pytest.mark.parametrize(
    ("seconds", "gain", "length", "winner"),
    [(0.01, 1, 16000, "rare"), (0.3, 1, 2000, "dense"), (0.6, 1, 1000, "dense"), (0.01, 0, 2000, "dense")],
    ids=["arrives", "falls behind", "is behind", "stalls"],
)
def test_a_candidate_continues_while_it_is_ahead_on_the_clock(seconds, gain, length, winner, tiny):
    needed = {"dense": 500, "rare": 9000}
    trials = Curves(
        tiny, lambda trial: needed[trial.arm.variant.method], lambda arm: -distance(arm.rate, 0.1), {"rare": seconds}
    )
    trials.gain = gain
    search = search_on(trials, "dense", "rare")
    assert search.ranking(0)[0].variant.method == winner
    assert trials[Trial(SearchArm(MethodVariant("rare"), 0.1), 0)].length == length
    assert bool(search.unfinished_leads()) == (gain == 0)


def plan_of(*values):
    points = [
        {
            name: CandidatePoint(f"{name}, rate 1", {}, each, (1e9,) * len(each), variant=name)
            for name, each in at.items()
        }
        for at in values
    ]
    axis = read_axis("topology.bandwidth", [f"{10**i} Mbit/s" for i in range(len(values))])
    return Plan(Path("runs"), "test_loss ≤ 2", "time", axis, tuple(points), "all-reduce")


def test_a_winner_may_have_sent_nothing():
    plan = plan_of(*[{"rare": (1,), "all-reduce": (2,)}] * 2)
    plan.points[0]["rare"] = plan.points[0]["rare"]._replace(nbytes=(0,))
    assert " 0 B 50 % of the time, 0 % of the bytes" in " ".join(str(plan).split())


def test_a_crossover_is_where_the_curves_meet():
    plan = plan_of({"rare": (100,), "all-reduce": (800,)}, {"all-reduce": (40,), "rare": (80,)})
    assert "\n1 Mbit/s to 6.7 Mbit/s   rare, learning rate 1\n" in str(plan)
    assert "12 % of the time, 100 % of the bytes" in str(plan)


@pytest.mark.parametrize(
    ("key", "values", "curves", "meet"),
    [
        ("topology.bandwidth", "1 Mbit/s,1 Gbit/s", lambda x: (3 + 1e6 / x, 1 + 69e6 / x), 34e6),
        ("topology.latency", "1 ms,1 s", lambda x: (1 + 50 * x, 3 + 10 * x), 0.05),
        ("world_size", "2,32", lambda x: (x, 4 * x**0.5), 16),
    ],
)
def test_a_crossover_between_distant_values_follows_the_shape_of_the_curves(key, values, curves, meet):
    axis = read_axis(key, values)
    first, second = map(curves, axis.numbers)
    plan = replace(plan_of({"a": first[:1], "b": first[1:]}, {"b": second[1:], "a": second[:1]}), axis=axis)
    assert plan.crossovers == [pytest.approx(meet)]


@pytest.mark.parametrize("second", [{}, {"b": (1,)}])
def test_no_crossover_is_named_if_a_winner_has_no_time_at_the_other_value(second):
    lines = str(plan_of({"a": (1,), "b": (2,)}, second)).splitlines()[2:4]
    assert [line.partition("  ")[0] for line in lines] == ["1 Mbit/s", "10 Mbit/s"]


@pytest.mark.parametrize(
    ("other", "is_close"),
    [((11.5, 23, 34.5), True), ((13, 23.1, 33), False), ((10.2, 20.2, 30.2), True), ((24,), True), ((50,), False)],
)
def test_seeds_are_paired_to_tell_a_rival_from_the_winner(other, is_close):
    assert plan_of({"first": (10, 20, 30), "other": other}).rivals(0) == ["other"] * is_close


def test_the_answer_has_no_room_for_many_close_calls_and_names_values_without_a_winner():
    plan = plan_of({}, *({f"method {i}": (1,), "close": (1,)} for i in range(12)))
    lines = str(plan).splitlines()
    assert (str(plan).count("too close to call"), lines[-2]) == (3, "9 more close calls are in plan.txt")
    assert "no method reaches the target" in lines[2]


def test_each_range_names_the_candidate_that_wins_in_all_of_it():
    def point(period, time):
        return CandidatePoint(f"local SGD, period {period}", {}, (time,), (1e9,))

    every = [point(16, 10), point(4, 40)], [point(4, 1), point(16, 2)]
    plan = replace(plan_of({}, {}), points=tuple({"local SGD": each[0]} for each in every))
    plan = replace(plan, candidates=tuple({point.name: point for point in each} for each in every))
    assert [" ".join(line.split()[:8]) for line in str(plan).splitlines()[2:4]] == [
        "1 Mbit/s to 7.8 Mbit/s local SGD, period",
        "7.8 Mbit/s to 10 Mbit/s local SGD, period",
    ]
    assert [line.split()[-1] for line in str(plan).splitlines()[2:4]] == ["16", "4"]
    assert [" ".join(line.split()[:4]) for line in str(plan).splitlines()[6:8]] == ["1 Mbit/s 10 s", "10 Mbit/s 1 s"]


def timed_plan(seconds, wider):
    """All-reduce needs 100 steps of 3.1 s; PowerSGD 130 of the given seconds, or `wider` with the second model."""
    points = {
        "PowerSGD": CandidatePoint(
            "PowerSGD, rank 4, rate 1",
            {},
            (130 * seconds,),
            (1.0,),
            (130,),
            (),
            wider,
            (5.7, 7.3),
            variant="PowerSGD, rank 4",
        ),
        "all-reduce": CandidatePoint("all-reduce, rate 1", {}, (310.0,), (9.0,), (100,), variant="all-reduce"),
    }
    return replace(plan_of({}), points=(points,), missed=({},), is_timed=True)


def test_a_large_models_answer_has_both_factors_and_the_break_even():
    plan = timed_plan(1.0, 190)
    assert (plan.band("PowerSGD", 0), plan.break_even("PowerSGD", 0)) == (pytest.approx((130, 190)), pytest.approx(3.1))
    lines = [" ".join(line.split()) for line in str(plan).splitlines()]
    assert lines[2].startswith("1 Mbit/s PowerSGD, rank 4, learning rate 1")
    assert "PowerSGD, rank 4 1.30 to 1.90 short run 1 s (3.1)" in lines
    assert (
        "PowerSGD beats all-reduce if it needs fewer than 3.1 times its steps; the small models needed 1.30 to 1.90"
        in str(plan)
    )
    assert "PowerSGD, rank 4: 5.7 and 7.3" in str(plan)


def test_a_plan_warns_that_faults_are_in_its_times_per_step(tiny):
    plan = timed_plan(1.0, 190)
    faults = [{"kind": "freeze", "rank": 0, "at": "1 s", "for": "1 s"}]
    assert UNSTEADY_WARNING in realism_warnings(plan, scenario.from_dict(tiny | {"faults": faults}), 100, {})
    assert UNSTEADY_WARNING not in realism_warnings(plan, scenario.from_dict(tiny), 100, {})


def test_a_candidate_has_one_row_although_the_baselines_steps_differ():
    plan = timed_plan(1.0, 190)
    other = plan.points[0] | {
        "all-reduce": CandidatePoint(
            "all-reduce, your keys, rate 1", {}, (260.0,), (9.0,), (130,), variant="all-reduce, your keys"
        )
    }
    plan = replace(plan, axis=plan_of({}, {}).axis, points=(plan.points[0], other), missed=({}, {}))
    assert "PowerSGD, rank 4 1.00 to 1.90 short run 1 s (3.1) 1 s (2)" in [
        " ".join(x.split()) for x in str(plan).splitlines()
    ]
    assert "ranks grow" not in str(plan)


@pytest.mark.parametrize(("wider", "is_named"), [(150, True), (160, False), (math.inf, False)])
def test_a_winner_is_named_only_if_it_wins_over_its_whole_band(wider, is_named):
    plan = timed_plan(2.0, wider)
    assert ("undecided: PowerSGD or all-reduce" not in str(plan)) == is_named == (plan.undecided(0) == [])
    assert "if it needs fewer than 1.55 times its steps" in str(plan)


def test_without_a_setting_the_plot_has_the_methods_side_by_side():
    axes = replace(plan_of({"first": (0.02,), "equal": (0.02,), "last": (3,)}), axis=PlanAxis()).plot()
    assert [label.get_text() for label in axes.get_xticklabels()] == ["first", "equal", "last"]
    assert [line.get_xydata().tolist() for line in axes.lines[:3]] == [[[0, 0.02]], [[1, 0.02]], [[2, 3]]]


def test_the_plot_shows_missed_methods_and_single_seeds():
    plan = plan_of({"first": (1, 2, 3), "second": (4,)})
    axes = replace(plan, missed=({"slow": CandidatePoint("slow", {}, (9.0,), (1.0,))},)).plot()
    legend = [text.get_text() for text in axes.get_legend().get_texts()]
    assert legend[:4] == ["first", "second", "slow (missed)", "one seed"]
    marks = {
        (float(line.get_ydata()[0]), line.get_markerfacecolor() == "white")
        for line in axes.lines
        if len(line.get_ydata())
    }
    assert {(2, False), (4, True), (9, False)} <= marks
    assert (4, False) not in marks
    assert (axes.get_xlabel(), axes.get_title("left") or axes.get_title()) == ("bandwidth", "test loss ≤ 2")


def test_a_band_replaces_the_steps_of_the_short_run():
    plan = timed_plan(1.0, None)
    point = plan.points[0]["PowerSGD"]._replace(band=StepRatioBand((4.0, 1.0), (100, 200)), steady_seconds=0.5)
    plan = replace(plan, points=(plan.points[0] | {"PowerSGD": point},))
    assert (*plan.band("PowerSGD", 0), plan.mean("PowerSGD", 0)) == pytest.approx((50, 200, 100))
    assert "PowerSGD, rank 4 1.00 to 4.00 100, 200 500 ms (6.2)" in " ".join(str(plan).split())


def test_the_best_method_in_a_library_is_named_beside_the_winner():
    plan = plan_of({"new": (1,), "all-reduce": (8,)}, {"new": (1,), "all-reduce": (2,)}, {"new": (1,)})
    for points in plan.points[:2]:
        points["all-reduce"] = points["all-reduce"]._replace(library="DDP")
    own = "best library method at 1 Mbit/s, 10 Mbit/s: all-reduce (DDP), with 2 to 8 times the winner's time"
    assert text.all_lines(plan)[-3:-1] == [own, "best library method at 100 Mbit/s: none reaches the target"]
    assert [line for line in str(plan).splitlines() if "library" in line] == [own]


def test_a_plan_prints_what_qualifies_its_answer_and_keeps_the_rest_in_its_file():
    notes = Diagnostic("plan-detail", "effort: 9 runs"), Diagnostic("plan-answer", "left out: gossip")
    plan = replace(plan_of({"new": (1,), "all-reduce": (8,)}), notes=notes)
    assert ["effort" in str(plan), "left out" in str(plan), "effort: 9 runs" in text.all_lines(plan)] == [
        False,
        True,
        True,
    ]


def test_methods_in_libraries_are_ranked_with_their_own_algorithms():
    plan = plan_of(*[{"local SGD": (1,), "all-reduce": (2,)}] * 3)
    points = plan.points[0]
    points["local SGD"] = points["local SGD"]._replace(library="torchft", library_algorithm="ring", library_factor=8)
    points["all-reduce"] = points["all-reduce"]._replace(library="DDP", library_algorithm="ring", library_factor=3)
    assert "all-reduce (DDP), with 6 times the winner's time using the library's algorithm (ring)" in str(plan)


@pytest.mark.parametrize(("second", "is_close"), [(1.02, True), (2, False)])
def test_the_plot_greys_the_losers_and_shades_a_close_crossover(second, is_close):
    rest = {"c": (5,), "d": (6,), "e": (7,), "all-reduce": (9,)}
    axes = plan_of({"a": (1,), "b": (3,)} | rest, {"b": (1,), "a": (second,)} | rest).plot()
    assert [line.get_ydata()[0] for line in axes.lines if line.get_color() == "0.72"] == [5, 6, 7]
    assert [text.get_text() for text in axes.get_legend().get_texts()][:4] == [
        "a",
        "b",
        "all-reduce",
        "3 other methods",
    ]
    assert [text.get_text() for text in axes.texts] == ["≈ 9.2 Mbit/s" if is_close else "2.5 Mbit/s"]
    assert len(axes.patches) == is_close


def test_the_csv_file_has_the_time_in_the_middle_of_a_band():
    plan = timed_plan(1.0, None)
    plan.points[0]["PowerSGD"] = plan.points[0]["PowerSGD"]._replace(band=StepRatioBand((1.0, 4.0), (100, 200)))
    times = [extra_csv_columns(plan, method, 0)["estimated_time_s"] for method in ("PowerSGD", "all-reduce")]
    assert times == pytest.approx([200, 310])
