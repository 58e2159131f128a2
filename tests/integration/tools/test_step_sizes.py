"""A ranking says if its strategies move by different amounts per sample at one learning rate."""

from __future__ import annotations

import pytest
from builders.scenarios import SMALL, star

import psgdsim
from psgdsim.report.compare.step_sizes import updates_per_step
from psgdsim.strategies import Steps
from psgdsim.strategies.server.parameter_server import parameter_server

SCENARIO = SMALL | {"world_size": 4, "max_steps": 2, "compute": {"kind": "constant", "time": "10 ms"}}
UNEQUAL = {"compute": {"kind": "exponential", "mean": "10 ms"}}
CLIENTS = {"client_fraction": 1.0, "local_steps": 1}
DROPS_STRAGGLERS = {"local_steps": 3, "stragglers": 0.5, "drop_stragglers": True}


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
    assert warning.endswith("for asgd (4 times as many as ssgd, so try 0.025)")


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
    ],
)
def test_declared_updates_per_step_match_those_inferred_for_old_runs(settings, expected):
    scenario = {"world_size": 8, "strategy": {"kind": "parameter_server", **settings}}
    assert parameter_server(**settings).steps.num_updates(8) == updates_per_step({}, scenario) == expected


def test_updates_per_step_of_old_runs_use_the_staleness_histogram():
    scenario = {"world_size": 8, "strategy": {"kind": "parameter_server", "sync": "staleness_aware"}}
    summary = {"staleness": {"histogram": {"0": 10, "4": 10}}}
    assert updates_per_step(summary, scenario) == 8 * (1 + 1 / 4) / 2
    assert updates_per_step({}, scenario) is None


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "diloco", "period": 2},
        {"kind": "fedavg", **CLIENTS, "full_batch": True},
        {"kind": "fedavg", **CLIENTS, "server_optimizer": {"kind": "sgd", "learning_rate": 4}},
    ],
)
def test_no_factor_is_given_against_another_optimizer_or_batch(strategy, runs, tmp_path):
    other = psgdsim.run(SCENARIO | {"strategy": strategy}, out=tmp_path / "run")
    assert not warnings(other, runs["asgd"])


def test_with_adam_no_learning_rate_is_advised(tmp_path):
    scenario = SCENARIO | {"optimizer": {"kind": "adam", "learning_rate": 0.01}}
    [warning] = warnings(
        *(psgdsim.run(scenario | {"strategy": kind}, out=tmp_path / kind) for kind in ("ssgd", "asgd"))
    )
    assert warning.endswith("for asgd (4 times as many as ssgd)")


@pytest.mark.parametrize(
    ("settings", "rate"),
    [
        ({"kind": "fedavg", "client_fraction": 0.5}, 0.05),
        ({"kind": "fedavg", "client_fraction": 0.5, "server_optimizer": {"kind": "sgd", "learning_rate": 1}}, 0.05),
        ({"kind": "fedbuff", "buffer_size": 8, "staleness_decay": 0}, 0.2),
    ],
)
def test_the_advice_leads_to_the_steps_of_synchronous_sgd(settings, rate, runs, tmp_path):
    strategy = CLIENTS | settings
    [warning] = warnings(runs["ssgd"], psgdsim.run(SCENARIO | {"strategy": strategy}, out=tmp_path / "run"))
    assert f"as many as ssgd, so try {rate})" in warning


def progress_per_sample(scenario, folder):
    """Return the summary, and the fall of a loss that is nearly linear over so short a way."""
    scenario = scenario | {"max_steps": 120, "evaluate": {"every": "40 steps"}}
    run = psgdsim.run(scenario, out=folder, overrides={"optimizer.learning_rate": 1e-4})
    *_, early, _, late = run.evals["train_loss"]
    return run.summary, (early - late) / run.summary["samples"]


@pytest.fixture(scope="module")
def progress_of_ssgd(tmp_path_factory):
    return progress_per_sample(SCENARIO | {"strategy": "ssgd"}, tmp_path_factory.mktemp("ssgd") / "run")[1]


@pytest.mark.parametrize("speeds", [{}, UNEQUAL], ids=["equal", "unequal"])
@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "asgd"},
        {"kind": "parameter_server", "sync": "staleness_aware"},
        {"kind": "easgd", "period": 1},
        {"kind": "fedavg", **CLIENTS, "client_fraction": 0.5},
        {"kind": "fedavg", **CLIENTS, **DROPS_STRAGGLERS, "stragglers": 0.25},  # more would need a longer run
        {"kind": "fedbuff", **CLIENTS, "buffer_size": 1},
        {"kind": "fedbuff", **CLIENTS, "buffer_size": 1, "max_staleness": 1},
        {"kind": "fedbuff", **CLIENTS, "buffer_size": 8},
        {"kind": "fedasync", **CLIENTS},
        {"kind": "fedasync", **CLIENTS, "max_staleness": 1},
    ],
)
def test_the_declared_number_is_the_measured_progress(strategy, speeds, progress_of_ssgd, tmp_path):
    summary, progress = progress_per_sample(SCENARIO | speeds | {"strategy": strategy}, tmp_path / "run")
    assert summary["updates_per_step"] == pytest.approx(progress / progress_of_ssgd, rel=0.1)


def test_with_a_timeout_only_the_clients_that_finish_count(progress_of_ssgd, tmp_path):
    strategy = {"kind": "fedavg", **CLIENTS, "local_steps": 3, "timeout": "20 ms", "quorum": 0.25}
    summary, progress = progress_per_sample(SCENARIO | UNEQUAL | {"strategy": strategy}, tmp_path / "run")
    assert summary["updates_per_step"] > 2
    assert summary["updates_per_step"] == pytest.approx(progress / progress_of_ssgd, rel=0.1)


@pytest.mark.parametrize("trace", ["full", "off"])
def test_the_samples_of_dropped_updates_do_not_count(trace, tmp_path):
    strategy = {"kind": "fedbuff", **CLIENTS, "buffer_size": 2, "max_staleness": 0}
    run = psgdsim.run(
        SCENARIO | UNEQUAL | {"strategy": strategy, "max_steps": 20, "trace": trace}, out=tmp_path / "run"
    )
    assert (run.steps["dropped"] > 10).any()
    assert run.summary["samples"] == 20 * 2 * SCENARIO["batch_size"]


@pytest.mark.parametrize("settings", [{"timeout": "20 ms", "quorum": 0.25}, DROPS_STRAGGLERS], ids=["late", "partial"])
def test_fedavg_counts_the_samples_that_its_server_used(settings, tmp_path):
    strategy = {"kind": "fedavg", **CLIENTS, **settings}
    scenario = SCENARIO | UNEQUAL | {"strategy": strategy, "max_steps": 20}
    scenario["topology"] = star("1 Gbit/s", "5 ms")
    run, untraced = (psgdsim.run(scenario | {"trace": trace}, out=tmp_path / trace) for trace in ("full", "off"))
    assert (run.steps["dropped"] > 10).any()
    num_used = run.steps["clients"][run.steps["rank"] == 4].sum()
    expected = num_used * strategy["local_steps"] * SCENARIO["batch_size"]
    assert run.summary["samples"] == untraced.summary["samples"] == expected
    assert run.summary["updates_per_step"] == pytest.approx(4 * 20 / num_used, rel=0.2)


def test_a_number_of_updates_must_be_a_function():
    with pytest.raises(ValueError, match="num_updates: expected a function of world_size; got 4"):
        Steps(num_updates=4)
