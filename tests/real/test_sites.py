"""Real runs whose data stays at its sites, with workers that are started by hand."""

from __future__ import annotations

import signal

import pytest
from builders.scenarios import PATIENT
from builders.site_files import DATA, FEDAVG, MARKER, SEXES, SITES, SPECIES, edit_site, scenario, set_cell, write_sites
from clusters.site_deployment import TIMEOUT, Deployment
from rank_plugins import slow_warm_up

import psgdsim

pytestmark = pytest.mark.real

DROPPING = {**FEDAVG, "on_peer_loss": "drop", "quorum": 0.3}

TELLING_METRIC = """
import psgdsim
from psgdsim.metrics import Metric


def score(outputs, targets):
    if len(targets) == 25:  # only at one site
        print(outputs, marker := "-".join(["Jane", "Doe", "1971"]))
        raise KeyError(marker)
    return 0.0


@psgdsim.register_metric("telling")
def telling():
    return Metric(score)
"""


@pytest.fixture
def sites(tmp_path, bin_folder, monkeypatch):
    write_sites(tmp_path)
    monkeypatch.chdir(tmp_path)
    deployment = Deployment(tmp_path, bin_folder / "psgdsim")
    yield deployment
    deployment.close()


def scores(run):
    return {
        name: column.tolist() for name, column in run.evals.items() if name.startswith(("t", "f1")) and name != "time"
    }


def test_a_site_that_is_still_warming_up_scores_the_initial_model(sites):
    keys = scenario(strategy=FEDAVG, evaluate={"at_start": True}, plugins=[slow_warm_up.__name__], **PATIENT)
    assert psgdsim.run(keys, mode="real").evals["step"][0] == 0


@pytest.mark.parametrize(
    "strategy",
    [FEDAVG, {**FEDAVG, "local_parameters": ["bias"]}, {"kind": "all_reduce"}, {"kind": "d_psgd"}],
    ids=["fedavg", "personal", "all_reduce", "gossip"],
)
def test_sites_give_the_bits_and_the_scores_of_the_simulation(sites, strategy):
    evaluate = {"every": "2 steps", "metrics": ["f1"], "at_start": True}
    assert sites.run(strategy=strategy, evaluate=evaluate) == 0, sites.output("coordinator")
    real, simulated = sites.result(), psgdsim.run("s.yaml", out="sim")
    assert real.summary["params_sha256"] == simulated.summary["params_sha256"]
    assert real.summary["sites"] == simulated.summary["sites"]
    assert scores(real) == scores(simulated)
    for name in ("meaning.json", "sites.json"):
        assert (real.folder / name).read_bytes() == (simulated.folder / name).read_bytes()


@pytest.mark.parametrize("kind", ["fedbuff", "asgd"])
def test_an_asynchronous_run_scores_every_site_at_its_end(sites, kind):
    assert sites.run(strategy={"kind": kind}, max_steps=12) == 0, sites.output("coordinator")
    summary = sites.result().summary
    right = sum(site["test"] * site["final"]["test_accuracy"] for site in summary["sites"].values())
    assert summary["final"]["test_accuracy"] == pytest.approx(right / 70)
    assert "missing_sites" not in summary["final"]


@pytest.mark.parametrize(
    ("column", "keys"),
    [
        ("body_mass_g", {}),
        ("species", {}),
        ("sex", {"categories": {"sex": SEXES}}),
        ("species", {"classes": SPECIES}),
    ],
    ids=["number", "class", "listed category", "listed class"],
)
def test_a_bad_cell_is_quoted_only_at_its_site(sites, column, keys):
    set_cell(sites.folder / "dream" / "train.csv", column, MARKER)
    assert sites.run(data=DATA | keys) == 2
    assert "site dream: " in sites.output("coordinator")
    assert MARKER in sites.output("dream")
    assert MARKER.encode() not in sites.all_at_coordinator()
    assert MARKER not in sites.output("biscoe")


def test_a_rare_category_stays_at_its_site_in_a_run_with_the_bits_of_the_simulation(sites):
    set_cell(sites.folder / "dream" / "train.csv", "sex", MARKER)
    assert sites.run() == 0, sites.output("coordinator")
    assert MARKER.encode() not in sites.all_at_coordinator()
    assert "'sex' has 1 word that fewer than 10 samples share" in sites.output("dream")
    assert sites.result().summary["params_sha256"] == psgdsim.run("s.yaml", out="sim").summary["params_sha256"]


def test_what_users_code_prints_or_raises_stays_at_a_site_that_the_coordinator_has_started(sites, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(sites.folder / "cache"))
    write_sites(home := sites.run_folder.parent)
    (home / "telling.py").write_text(TELLING_METRIC, encoding="utf-8")
    coordinator = sites.start_coordinator(
        {"processes": "local"}, plugins=["telling"], evaluate={"metrics": ["telling"]}
    )
    coordinator.wait(TIMEOUT)
    assert "site dream: a metric has failed" in sites.output("coordinator")
    assert MARKER.encode() not in sites.all_at_coordinator()
    assert MARKER in (sites.folder / "cache" / "psgdsim" / "site_dream.log").read_text(encoding="utf-8")


def test_a_missing_column_ends_the_run_before_any_value_has_left_a_site(sites):
    edit_site(sites.folder, "torgersen", lambda row: {name: row[name] for name in row if name != "sex"})
    assert sites.run() == 2
    for machine in ("coordinator", "torgersen"):
        assert "the column 'sex' is missing at site torgersen, but not at biscoe, dream" in sites.output(machine)
    assert b"Adelie" not in sites.all_at_coordinator()


def test_the_run_waits_for_late_sites_each_of_which_must_give_a_free_name(sites):
    coordinator = sites.start_coordinator()
    assert sites.start_site("dream", ["--site", "draem"]).wait(TIMEOUT) == 1
    assert sites.start_site("torgersen", []).wait(TIMEOUT) == 1
    workers = [sites.start_site("dream")]
    sites.wait_until(lambda: "missing sites: biscoe, torgersen" in sites.output("coordinator"))
    assert sites.start_site("biscoe", ["--site", "dream"]).wait(TIMEOUT) == 1
    workers += [sites.start_site("biscoe"), sites.start_site("torgersen")]
    assert [process.wait(TIMEOUT) for process in (coordinator, *workers)] == [0] * 4
    assert "this run has no site 'draem'; did you mean 'dream'?" in sites.output("dream")
    assert "expected --site with the name of this worker's site" in sites.output("torgersen")
    assert "site dream is taken" in sites.output("biscoe")


@pytest.mark.parametrize("strategy", [DROPPING, {"kind": "all_reduce", "on_peer_loss": "drop"}], ids=["fedavg", "ring"])
def test_a_site_leaves_and_returns_but_not_with_other_data(sites, strategy):
    coordinator = sites.start_coordinator(strategy=strategy, max_steps=10**6, evaluate={"every": "5 steps"})
    workers = {site: sites.start_site(site) for site in SITES}
    sites.wait_until(lambda: sites.num_missing() == 0)
    workers["dream"].kill()
    sites.wait_until(lambda: sites.num_missing() == 1)
    original = (path := sites.folder / "dream" / "train.csv").read_bytes()
    set_cell(path, "body_mass_g", "4000")
    assert sites.start_site("dream").wait(TIMEOUT) == 1
    assert "site dream: its data has changed since the run began" in sites.output("dream")
    path.write_bytes(original)
    sites.start_site("dream")
    sites.wait_until(lambda: sites.num_missing() == 0)
    coordinator.send_signal(signal.SIGINT)
    assert coordinator.wait(TIMEOUT) == 130
    assert all(site["final"]["test_loss"] > 0 for site in sites.result().summary["sites"].values())


def test_resume_continues_on_the_same_files_and_notices_a_changed_one(sites):
    assert sites.run(checkpoint={"every": "2 steps"}) == 0
    original = (path := sites.folder / "dream" / "test.csv").read_bytes()
    set_cell(path, "body_mass_g", "4000")
    resume = "coordinator", "resume", "run", "--set", "max_steps=6"
    assert sites.finish(sites.start(*resume)) == 1
    assert "site dream: its data has changed since the run began" in sites.output("coordinator")
    path.write_bytes(original)
    assert sites.finish(sites.start(*resume)) == 0, sites.output("coordinator")
    whole = psgdsim.run("s.yaml", overrides=["max_steps=6"], out="sim")
    assert sites.result().summary["params_sha256"] == whole.summary["params_sha256"]


def test_data_that_may_differ_makes_each_worker_a_site_also_after_resume(sites):
    def finish(coordinator):
        workers = [sites.start_site(site, ["--rank", str(rank)], home=site) for rank, site in enumerate(SITES)]
        return [process.wait(TIMEOUT) for process in (coordinator, *workers)]

    data = DATA | {"path": "train.csv", "test_path": "test.csv", "sites": []}
    changes = {"strategy": {"kind": "all_reduce"}, "checkpoint": {"every": "2 steps"}}
    assert finish(sites.start_coordinator({"may_differ": ["train.csv"]}, data=data, **changes)) == [0] * 4
    assert finish(sites.start("coordinator", "resume", "run", "--set", "max_steps=6")) == [0] * 4
    real, simulated = sites.result().summary, psgdsim.run(scenario(**changes, max_steps=6)).summary
    assert (real["params_sha256"], list(real["sites"])) == (simulated["params_sha256"], ["rank0", "rank1", "rank2"])


def test_a_real_sweep_reuses_no_run_on_other_files_and_is_replayed(sites):
    given = scenario(real={**PATIENT["real"], "record": "hashes"})
    given["sweep"] = {"grid": {"optimizer.learning_rate": [0.1]}}
    psgdsim.sweep(given, mode="real", out="sweep")
    set_cell(sites.folder / "dream" / "train.csv", "body_mass_g", "4000")
    [run] = psgdsim.sweep(given, mode="real", out="sweep").runs
    assert run.summary["params_sha256"] == psgdsim.run(scenario()).summary["params_sha256"]
    assert psgdsim.replay(run.folder).step == 4


def test_a_signal_ends_the_wait_for_the_sites(sites):
    coordinator = sites.start_coordinator()
    worker = sites.start_site("dream")
    sites.wait_until(lambda: "missing sites: biscoe, torgersen" in sites.output("coordinator"))
    coordinator.send_signal(signal.SIGTERM)
    assert (coordinator.wait(TIMEOUT), worker.wait(TIMEOUT)) == (128 + signal.SIGTERM, 1)
