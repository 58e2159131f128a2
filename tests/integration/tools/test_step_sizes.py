"""A ranking says if its strategies move by different amounts per sample at one learning rate."""

from __future__ import annotations

import pytest
from small_scenario import SMALL

import psgdsim
from psgdsim.report.compare.step_sizes import declared_updates
from psgdsim.strategies import Steps
from psgdsim.strategies.server.parameter_server import parameter_server

SCENARIO = SMALL | {"world_size": 4, "max_steps": 2, "compute": {"kind": "constant", "time": "10 ms"}}


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("runs")
    settings = {"ssgd": ("ssgd", 0.1), "asgd": ("asgd", 0.1), "scaled": ("asgd", 0.025)}
    return {
        name: psgdsim.run(SCENARIO | {"strategy": kind}, out=folder / name, overrides={"optimizer.learning_rate": rate})
        for name, (kind, rate) in settings.items()
    }


def warnings(*runs, **options):
    return [remark for remark in psgdsim.compare(*runs, **options).remarks if "per sample" in remark]


def test_the_warning_has_the_factor_and_the_learning_rate(runs):
    [warning] = warnings(runs["ssgd"], runs["asgd"])
    assert warning.endswith("set it to 0.025 for asgd (4 times as far)")


def test_scaled_tuned_and_separately_ranked_strategies_get_no_warning(runs):
    assert not warnings(runs["ssgd"], runs["scaled"])
    assert not warnings(*runs.values())
    assert not warnings(*runs.values(), best_of="optimizer.learning_rate")
    assert not warnings(runs["ssgd"], runs["asgd"], by="strategy")


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"sync": "bsp"}, 1),
        ({"sync": "async"}, 8),
        ({"sync": "ssp", "staleness_bound": 2}, 8),
        ({"sync": "k_async", "k": 2}, 4),
        ({"sync": "backup", "backup": 3}, 8 / 5),
        ({"sync": "staleness_aware"}, 8 / 7),
    ],
)
def test_a_server_declares_its_updates_and_an_earlier_scenario_tells_them(settings, expected):
    scenario = {"world_size": 8, "strategy": {"kind": "parameter_server", **settings}}
    assert parameter_server(**settings).steps.num_updates(8) == declared_updates(scenario) == expected


def progress_per_sample(strategy, folder):
    """Return the summary, and the fall of a loss that is nearly linear over so short a way."""
    scenario = SCENARIO | {"strategy": strategy, "max_steps": 60, "evaluate": {"every": "20 steps"}}
    run = psgdsim.run(scenario, out=folder, overrides={"optimizer.learning_rate": 1e-4})
    *_, early, _, late = run.evals["train_loss"]
    return run.summary, (early - late) / run.summary["samples"]


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "asgd"},
        {"kind": "easgd", "period": 1},
        {"kind": "fedbuff", "client_fraction": 1.0, "local_steps": 1, "buffer_size": 1},
        {"kind": "fedbuff", "client_fraction": 1.0, "local_steps": 1, "buffer_size": 1, "max_staleness": 1},
        {"kind": "fedbuff", "client_fraction": 1.0, "local_steps": 1, "buffer_size": 8},
        {"kind": "fedasync", "client_fraction": 1.0, "local_steps": 1},
    ],
)
def test_the_declared_number_is_the_measured_progress(strategy, tmp_path):
    summary, progress = progress_per_sample(strategy, tmp_path / "run")
    _, of_ssgd = progress_per_sample("ssgd", tmp_path / "ssgd")
    assert summary["updates_per_step"] == pytest.approx(progress / of_ssgd, rel=0.1)


def test_a_number_of_updates_must_be_a_function():
    with pytest.raises(ValueError, match="num_updates: expected a function of world_size; got 4"):
        Steps(num_updates=4)
