"""Private runs as users meet them: refusals, warnings, the budget as a stop rule, resume and plots."""

from __future__ import annotations

import csv
import sys

import pytest
from ground_truth.by_hand import SCENARIO

import psgdsim
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.comparisons import plot
from psgdsim.core import privacy
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.rules import warnings_before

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


@pytest.mark.parametrize(
    ("strategy", "changes", "words"),
    [
        ({"timeout": "1 s", "quorum": 0.5}, {}, "quorum has no effect"),
        ({"privacy": NOISE | {"delta": 0.2}}, {}, "choose well below 0.2"),
        ({}, {"faults": [{"kind": "byzantine", "ranks": [1], "attack": {"kind": "alie"}}]}, "see the honest updates"),
        ({}, RESNET | {"codec": {"kind": "sign"}}, "does not cover its running means"),
        ({"local_parameters": ["state"]}, RESNET, None),
    ],
)
def test_gaps_are_named(strategy, changes, words):
    lines = list(warnings_before(build(from_dict(scenario(strategy, **changes)))))
    assert [words in line for line in lines] == ([True] if words else [])


def test_a_target_ends_the_run_within_its_budget_and_can_be_raised(tmp_path):
    said, saved = [], {"checkpoint": {"every": "2 steps"}}
    short = psgdsim.run(scenario(**budget(5), **saved), out=tmp_path / "short", announce=said.append).summary
    accountant = privacy.PrivacyAccountant(sampling_rate=1.0, noise=2, delta=1e-6)
    assert short["privacy"] == {"sampling_rate": 1.0, "noise": 2, "delta": 1e-6, "epsilon": accountant.epsilon(3)}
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
