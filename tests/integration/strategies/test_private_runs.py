"""Private runs as users meet them: refusals, repeated rounds, the budget as a stop rule, resume and plots."""

from __future__ import annotations

import csv
import json
import sys
from contextlib import nullcontext

import pytest
from builders.private_study import private_study, write_patients
from ground_truth.by_hand import SCENARIO

import psgdsim
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.comparisons import plot
from psgdsim.core import privacy
from psgdsim.scenario import from_dict
from psgdsim.scenario.building.privacy_checks import check_privacy
from psgdsim.scenario.experiment import build
from psgdsim.scenario.refusals import check_new_scenario

NOISE = {"clip": {"quantile": 0.5}, "noise": 2}
FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1, "privacy": NOISE}
TIMED = {"compute": {"kind": "constant", "time": "1 ms"}, "evaluate": {"every": "2 steps"}}
RESNET = {"model": {"kind": "resnet", "width": 2, "depth": 8, "norm": "batch"}, "data": {"kind": "digits"}}


def scenario(strategy=None, **changes):
    return {**SCENARIO, **TIMED, "strategy": FEDAVG | (strategy or {}), **changes}


def budget(value):
    return {"target": {"metric": "epsilon", "value": value}}


@pytest.mark.parametrize(
    ("strategy", "changes", "words"),
    [
        ({"selection": {"kind": "round_robin"}}, {}, "selection: expected none with privacy"),
        ({"aggregation": {"kind": "median"}}, {}, "aggregation: expected none with privacy"),
        ({"control_variates": True}, {}, "control_variates: expected none with privacy"),
        ({}, RESNET, "expected no shared running means"),
        ({"privacy": {"clip": 1}}, {}, "either noise or epsilon; got neither"),
        ({"privacy": {"clip": 1, "noise": 1, "epsilon": 1}}, {}, "either noise or epsilon; got both"),
        ({"privacy": {"clip": 0, "noise": 1}}, {}, r"strategy.privacy.clip: expected more than 0"),
        ({"privacy": {"clip": {"quantile": 2}, "noise": 1}}, {}, r"strategy.privacy.clip.quantile: expected less"),
        ({"privacy": {"clip": 1, "epsilon": 1}}, {"max_steps": None, "max_time": "1 s"}, "needs max_steps"),
        ({"privacy": {"clip": 1, "epsilon": 9}}, budget(5), "give noise instead"),
        ({}, {"target": {"metric": "epsilon", "patience": 2}}, "no patience"),
        ({}, {"evaluate": {"keep_best": "epsilon"}}, "only grows"),
        ({}, budget(0.1), "at least the epsilon of one round"),
        ({"privacy": None}, budget(1), "expected a column of evals.csv"),
    ],
)
def test_what_the_accountant_does_not_cover_is_refused(strategy, changes, words):
    with pytest.raises(ScenarioError, match=words):
        build(from_dict(scenario(strategy, **changes)))


def test_a_missing_library_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "dp_accounting", None)
    privacy._rdp_of_round.cache_clear()
    with pytest.raises(ScenarioError, match=r"strategy.privacy: needs dp-accounting: .* install .*dp-accounting"):
        build(from_dict(scenario()))


def test_a_quorum_has_no_effect():
    with pytest.raises(ScenarioError, match="quorum has no effect"):
        check_new_scenario(from_dict(scenario({"timeout": "1 s", "quorum": 0.5})))


@pytest.mark.parametrize(
    ("strategy", "changes", "words"),
    [
        ({"privacy": NOISE | {"delta": 0.2}}, {}, "delta: expected well below 1 / world_size, 0.2"),
        ({}, {"faults": [{"kind": "byzantine", "ranks": [1], "attack": {"kind": "alie"}}]}, "see the honest updates"),
        ({}, RESNET | {"codec": {"kind": "sign"}}, "running means would be recomputed"),
    ],
)
def test_what_would_void_epsilon_is_refused_before_a_folder_exists(tmp_path, strategy, changes, words):
    with pytest.raises(ScenarioError, match=words):
        psgdsim.run(scenario(strategy, **changes), out=tmp_path / "run")
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"classes": []}, r"write data.classes: \[NAME"),
        ({"categories": None}, r"write data.categories: \{diagnosis: \[WORD"),
        ({"scales": None}, r"write data.scales: \{income: \[MEAN, STD"),
        ({"partition": {"kind": "by_group"}}, None),
        ({"partition": {"kind": "contiguous"}}, "a group is on several clients"),
    ],
)
def test_a_table_gives_the_model_nothing_without_noise(tmp_path, keys, words):
    keys = private_study(write_patients(tmp_path / "rows.csv") | keys)
    with pytest.raises(ScenarioError, match=words) if words else nullcontext():
        check_privacy(from_dict(keys), build(from_dict(keys)).task)


@pytest.mark.parametrize(("world_size", "unit"), [(3, "group"), (2, "client")])
def test_a_simulation_names_its_unit_and_is_not_exported_as_private(tmp_path, world_size, unit):
    data = write_patients(tmp_path / "rows.csv") | {"hold_out": "rows"}
    run = psgdsim.run(private_study(data, world_size=world_size), out=tmp_path / "run")
    assert f"per {unit} at delta" in str(run)
    assert "this run's is seeded" in " ".join(str(run).split())
    said = []
    psgdsim.save_model(run.folder, tmp_path / "model", announce=said.append)
    assert any("the model is not private" in line for line in said)


def test_conversations_need_a_stated_scale_and_length(tmp_path):
    talks = [{"prompt": "hi", "completion": "ho" * (1 + i % 3)} for i in range(30)]
    (tmp_path / "talks.jsonl").write_text("\n".join(map(json.dumps, talks)), encoding="utf-8")

    def task(privacy, **data):
        data |= {"kind": "chat", "path": str(tmp_path / "talks.jsonl")}
        model = {"kind": "transformer", "layers": 1, "width": 8, "heads": 1}
        resolved = from_dict(scenario({"privacy": NOISE | privacy}, model=model, data=data, batch_size=2))
        check_privacy(resolved, task := build(resolved).task)
        return task

    with pytest.raises(ScenarioError, match=r"(?s)answer_length: 50.*data.length of at most \d+") as refusal:
        task({})
    assert task({"answer_length": 5}, length=int(str(refusal.value).split()[-1])).dataset.answer_length == 5


@pytest.mark.parametrize(
    ("strategy", "changes", "words"),
    [
        ({"timeout": "1 s"}, {}, "strategy.timeout: expected none in real mode"),
        ({"local_parameters": ["bias"]}, {}, "strategy.local_parameters: expected none in real mode"),
        ({}, {"evaluate": {"per_worker": True}}, "evaluate.per_worker: expected none in real mode"),
        ({}, {"max_time": "9 s"}, "max_time: the rounds in 9 s would show"),
        ({}, {"evaluate": {"every": "9 s"}}, "evaluate.every: the rounds in 9 s would show"),
        ({}, {"checkpoint": {"every": "9 s"}}, "checkpoint.every: the rounds in 9 s would show"),
        ({}, {"real": {"record": "order"}}, "real.record: expected none in real mode"),
        ({}, {"evaluate": {"keep_best": "test_loss"}}, "test_loss: the clients' samples would choose the model"),
        ({"privacy": NOISE | {"public": ["test"]}}, {}, "the test samples are the clients' own"),
    ],
)
def test_a_real_run_refuses_to_save_what_has_no_noise(tmp_path, strategy, changes, words):
    study = private_study(write_patients(tmp_path / "rows.csv"), **changes)
    with pytest.raises(ScenarioError, match=words):
        psgdsim.run(study | {"strategy": study["strategy"] | strategy}, mode="real", out=tmp_path / "run")


@pytest.mark.parametrize(("privacy", "mode"), [(None, "sim"), (NOISE, "real")], ids=["no noise", "seeded noise"])
def test_initial_weights_that_are_not_private_must_be_called_public(tmp_path, privacy, mode):
    first = psgdsim.run(scenario({"privacy": privacy}, max_steps=1), out=tmp_path / "first")
    model = SCENARIO["model"] | {"weights": str(first.folder)}
    with pytest.raises(ScenarioError, match=r"write strategy.privacy.public: \[weights\]"):
        psgdsim.run(scenario(model=model), mode=mode, out=tmp_path / "second")
    public = from_dict(scenario({"privacy": NOISE | {"public": ["weights"]}}, model=model))
    check_privacy(public, build(public).in_real_mode().task)


def test_no_batch_and_no_weight_follows_the_clients_sizes():
    data = SCENARIO["data"] | {"partition": {"kind": "quantity_skew", "alpha": 1}}
    experiment = build(from_dict(scenario(data=data)))
    task = experiment.task
    assert len(set(task.blocks(experiment.world_size).weights)) == 1
    assert task.block_weights is task.step_factors is task.model.setup.batch_weight is None


def test_a_simulated_restart_counts_its_repeated_rounds(tmp_path):
    faults = [{"kind": "crash", "rank": 1, "at_step": 4, "restart_after": "1 ms"}]
    run = psgdsim.run(scenario(faults=faults, checkpoint={"every": "2 steps"}, max_steps=6), out=tmp_path / "run")
    epsilon = privacy.PrivacyAccountant(1.0, 2, 1e-6).epsilon
    assert (run.summary["privacy"]["repeated_rounds"], run.summary["privacy"]["epsilon"]) == (1, epsilon(7))
    assert run.evals["epsilon"].tolist() == [epsilon(2), epsilon(5), epsilon(7)]


@pytest.mark.parametrize("limit", [budget(5), {"strategy": FEDAVG | {"privacy": {"clip": 1, "epsilon": 5}}}])
def test_repeated_rounds_shorten_a_real_run_that_has_a_budget(limit):
    planned = build(from_dict(scenario() | limit))
    task = planned.in_real_mode(repeated_rounds=2).task
    assert task.schedule.last_step == planned.task.schedule.last_step - 2
    assert task.measures.accountant.noise == planned.task.measures.accountant.noise
    assert task.measures.accountant.epsilon(task.schedule.last_step) <= 5


def test_a_target_ends_the_run_within_its_budget_and_can_be_raised(tmp_path):
    said, saved = [], {"checkpoint": {"every": "2 steps"}}
    short = psgdsim.run(scenario(**budget(5), **saved), out=tmp_path / "short", announce=said.append).summary
    accountant = privacy.PrivacyAccountant(sampling_rate=1.0, noise=2, delta=1e-6)
    settings = {"sampling_rate": 1.0, "noise": 2, "delta": 1e-6, "is_seeded": True, "unit": "client"}
    assert short["privacy"] == settings | {"epsilon": accountant.epsilon(3)}
    assert (short["steps"], short["ended_by"]) == (3, "target")
    assert short["final"]["epsilon"] == accountant.epsilon(3) <= 5 < accountant.epsilon(4)
    assert any("protects no real data" in line for line in said)
    with pytest.raises(ScenarioError, match="has spent its epsilon by step 3"):
        psgdsim.resume(tmp_path / "short", overrides="max_steps=20")
    longer = psgdsim.resume(tmp_path / "short", overrides="target.value=7").summary
    whole = psgdsim.run(scenario(**budget(7)), out=tmp_path / "whole").summary
    assert (longer["params_sha256"], longer["final"]) == (whole["params_sha256"], whole["final"])


def test_a_run_whose_noise_was_found_for_its_length_is_not_extended_or_planned(tmp_path):
    calibrated = scenario({"privacy": {"clip": 1, "epsilon": 3}}, checkpoint={"every": "4 steps"})
    assert 2.99 < psgdsim.run(calibrated, out=tmp_path / "run").summary["final"]["epsilon"] <= 3
    with pytest.raises(ScenarioError, match="has set the noise for the run's length"):
        psgdsim.resume(tmp_path / "run", overrides="max_steps=20")
    with pytest.raises(ScenarioError, match="a plan tries runs of several lengths"):
        psgdsim.plan(calibrated | {"sweep": {"settings": [{"name": "private"}]}}, out=tmp_path / "plan")


def test_accuracy_is_drawn_over_epsilon_without_the_runs_that_have_none(tmp_path):
    private = psgdsim.run(scenario(), out=tmp_path / "private")
    plain = psgdsim.run(scenario({"privacy": None}), out=tmp_path / "plain")
    axes = plot(private.folder, plain.folder, x="epsilon", y="train_loss", csv=tmp_path / "points.csv")
    [line] = axes.lines
    assert (list(line.get_xdata()), axes.get_xlabel()) == (list(private.evals["epsilon"]), "epsilon")
    with (tmp_path / "points.csv").open() as file:
        assert [float(row["epsilon"]) for row in csv.DictReader(file)] == list(private.evals["epsilon"])
    with pytest.raises(PsgdsimError, match=r"expected runs with noise in strategy\.privacy"):
        plot(plain.folder, x="epsilon", y="train_loss")
    with pytest.raises(PsgdsimError, match="expected a metric that improves"):
        psgdsim.compare(private.folder, metric="epsilon", target=5)


def test_a_loss_that_rises_is_blamed_on_the_noise(tmp_path):
    run = psgdsim.run(scenario({"privacy": {"clip": 50, "noise": 1}}), out=tmp_path / "run")
    assert "likely cause: the noise of strategy.privacy" in run.summary["remarks"][-1]
