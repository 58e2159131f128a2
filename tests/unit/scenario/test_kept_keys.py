"""An override that changes a kind gives the scenario that a user would write out by hand."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.runs.sweeps.plan import validate
from psgdsim.scenario import from_dict, read
from psgdsim.scenario.reading.overrides import to_assignments
from psgdsim.strategies.catalogue.methods import METHODS

JOB = {"client_fraction": 0.5, "local_epochs": 1}
FEDAVG = {"kind": "fedavg", **JOB}
FEDPROX = {"kind": "fedprox", **JOB}
DROPPING = {"on_peer_loss": "drop", "quorum": 0.5}
SCHEDULE = {"schedule": {"kind": "warmup", "steps": 2}}
SGD = {"kind": "sgd", "learning_rate": 0.3, **SCHEDULE}
DECAY = {"weight_decay": 0.2}
ADAM = {"kind": "adam", "learning_rate": 0.05, **DECAY}
FEEDBACK = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.2}}
SHARDS = {"partition": {"kind": "label_shards"}}
LINKS = {"bandwidth": "1 Mbit/s", "latency": "1 ms"}


@pytest.mark.parametrize(
    ("key", "old", "new", "meant"),
    [
        ("strategy", FEDAVG, "fedprox", FEDPROX),
        ("strategy", FEDAVG, {"kind": "fedprox", "E": 2}, FEDPROX | {"local_epochs": 2}),
        ("strategy", FEDAVG, {"kind": "fedavg", "proximal": 0.01}, FEDPROX),
        ("strategy", FEDAVG, "fedbuff", FEDAVG | {"kind": "fedbuff"}),
        ("strategy", FEDAVG | {"proximal": 0.3}, "fedprox", FEDPROX | {"proximal": 0.3}),
        ("strategy", FEDAVG | {"proximal": 0.3}, "fedavg", FEDAVG),
        ("strategy", FEDAVG | {"local_epochs": 3}, "fedsgd", FEDAVG | {"kind": "fedsgd"}),
        ("strategy", {"kind": "fedavg", "cohort_size": 2}, {"kind": "fedprox"}, {"kind": "fedprox", "cohort_size": 2}),
        ("strategy", {"kind": "fedavg", "local_steps": 2}, {"kind": "fedavg", "local_epochs": 5}, "fedavg"),
        ("strategy", FEDAVG | DROPPING, {"kind": "fedprox"}, FEDPROX | DROPPING),
        ("strategy", {"kind": "all_reduce", "on_peer_loss": "wait"}, "fedavg", "fedavg"),
        ("strategy", {"kind": "local_sgd", "period": 4}, "diloco", {"kind": "diloco", "period": 4}),
        ("strategy", {"kind": "all_reduce", "algorithm": "tree"}, {"kind": "all_reduce"}, "all_reduce"),
        ("strategy", {"kind": "all_reduce", "accumulation": 2}, "halos", "halos"),
        ("codec", {"kind": "top_k", "ratio": 0.2}, "random_k", {"kind": "random_k", "ratio": 0.2}),
        ("codec", FEEDBACK, "dgc", {"kind": "dgc", "ratio": 0.2}),
        ("codec", FEEDBACK, "ef21", FEEDBACK | {"kind": "ef21"}),
        ("codec", FEEDBACK, {"kind": "dgc"}, "dgc"),
        ("optimizer", ADAM, "adamw", ADAM | {"kind": "adamw"}),
        ("optimizer", ADAM, "lion", "lion"),
        ("optimizer", SGD | DECAY, "momentum", SGD | DECAY | {"kind": "momentum"}),
        ("optimizer", SGD, "adam", {"kind": "adam", **SCHEDULE}),
        ("optimizer", SGD, "momentum", SGD | {"kind": "momentum"}),
        ("data", {"kind": "digits", **SHARDS}, {"kind": "mnist"}, {"kind": "mnist", **SHARDS}),
        ("topology", {"kind": "star", **LINKS}, "ring", {"kind": "ring", **LINKS}),
    ],
)
@pytest.mark.parametrize("is_written_out", [False, True])
def test_a_new_kind_keeps_the_keys_that_still_apply(key, old, new, meant, is_written_out):
    base = small_scenario(world_size=4, **{key: old})
    changed = read(from_dict(base) if is_written_out else base, to_assignments({key: new}))
    assert changed == from_dict(base | {key: meant})


def test_a_new_kind_of_a_wrapper_keeps_the_keys_of_the_codec_inside():
    changed = from_dict(small_scenario(codec=FEEDBACK), ["codec.kind=dgc"])
    assert changed == from_dict(small_scenario(codec={"kind": "dgc", "ratio": 0.2}))


def test_an_optimizer_of_another_scale_says_what_it_drops(tmp_path, caplog):
    scenario = small_scenario(optimizer=SGD | DECAY, max_steps=1)
    psgdsim.run(scenario, overrides="optimizer=adam", out=tmp_path / "run")
    assert "adam keeps the scenario's schedule, and drops the scenario's learning_rate, weight_decay" in caplog.text


def test_privacy_is_never_dropped_to_make_a_method_valid():
    base = small_scenario(strategy=FEDAVG | {"privacy": {"clip": 1.0, "noise": 1.0}})
    with pytest.raises(ScenarioError, match="control_variates"):
        from_dict(base, ["strategy=scaffold"])
    assert from_dict(base, ["strategy=null", "strategy=scaffold"]).strategy.parameters["privacy"] is None


def test_an_override_of_a_loaded_scenario_chooses_the_algorithm_again():
    assert read(from_dict(small_scenario()), ["codec=sign"]) == from_dict(small_scenario(codec="sign"))


def test_a_sweep_may_cross_a_key_with_a_value_that_makes_it_idle():
    base = small_scenario(strategy=FEDAVG | {"local_epochs": 2, "stragglers": 0.5, "drop_stragglers": True})
    valid, _, _ = validate(base, {"strategy.stragglers": ["0", "0.5"]}, 2)
    assert [variant.resolved.strategy.parameters["drop_stragglers"] for variant in valid] == [False, True]
    _, [refused], _ = validate(small_scenario(strategy=FEDAVG), {"strategy.drop_stragglers": ["false", "true"]}, 2)
    assert "drop_stragglers has no effect without stragglers" in refused.why


def test_only_a_sweep_drops_an_idle_key_that_an_override_has_set():
    base, axes = small_scenario(strategy=FEDAVG), {"strategy.drop_stragglers": ["true"], "strategy.stragglers": ["0"]}
    [row], _, _ = validate(base, axes, 1)
    assert not row.resolved.strategy.parameters["drop_stragglers"]
    assert from_dict(base, [f"{key}={value}" for key, [value] in axes.items()]).strategy.parameters["drop_stragglers"]


@pytest.mark.parametrize(("rate", "at_top"), [({"learning_rate": 0.001}, {}), ({}, {}), ({}, {"lr": 0.001})])
def test_the_learning_rates_of_groups_follow_an_overridden_one(rate, at_top):
    base = small_scenario(optimizer={"kind": "adam", **rate, "groups": [{"params": "*bias", "learning_rate": 0.01}]})

    def of_group(*overrides):
        return from_dict(base | at_top, overrides).optimizer.parameters["groups"][0].learning_rate

    assert of_group("lr=0.003") == 0.03
    assert of_group("optimizer.groups.0.learning_rate=0.5", "lr=0.003") == 0.5


def test_a_grid_may_not_overrule_a_named_setting():
    base = small_scenario(sweep={"settings": [{"name": "alone", "world_size": 1}], "grid": {"world_size": [2, 4]}})
    with pytest.raises(ScenarioError, match="which would replace the 1 of alone"):
        validate(base, {}, 2)


@pytest.mark.parametrize("title", ["FedProx", "FedAvgM", "FedAdam"])
def test_a_plans_method_is_the_preset_of_its_name(title):
    [method] = [method for method in METHODS if method.title == title]
    assert from_dict(small_scenario(strategy=method.strategy)) == from_dict(small_scenario(strategy=title))
