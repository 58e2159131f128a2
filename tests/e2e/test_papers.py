"""The scenarios of published experiments: each runs at a small scale, and the manual states the published values."""

from __future__ import annotations

import json
import math
import re
from pathlib import Path

import numpy as np
import pytest

from psgdsim import cli
from psgdsim.cli.verify import papers as verify_papers
from psgdsim.cli.verify.papers import PAPERS, reproductions, settings_of
from psgdsim.scenario import load
from psgdsim.scenario.examples import papers_folder
from psgdsim.scenario.sweep_section import Sweep

PAGE = Path(__file__).parents[2] / "docs" / "evidence" / "learning.md"
DIGITS = ["data={kind: digits, standardize: true, partition: %s}", "max_steps=2"]
NARROW = ["model.channels=[2, 2]", "model.hidden=[4]", "batch_size=2"]
SMALL = {
    "fedavg_mnist/non-iid": ["world_size=10"],
    "fedprox_mnist/fedavg/half": ["world_size=20", "strategy.local_epochs=2", "batch_size=2000"],
    "ipm_mnist": [*NARROW, "model.kernel_size=2"],
    "robust_mnist/non-iid/centered-clipping": [*NARROW, "world_size=4", "faults.0.ranks=[3]"],
}


@pytest.mark.parametrize("stem", PAPERS)
def test_every_setting_is_valid_and_has_a_published_value_on_the_page(stem):
    file = papers_folder() / f"{stem}.yaml"
    settings = settings_of(load(file).sweep or Sweep())
    assert settings.keys() == PAPERS[stem].published.keys()
    assert len({repr(load(file, overrides)) for overrides in settings.values()}) >= len(settings)
    stated = {float(number) for number in re.findall(r"\d+(?:\.\d+)?(?:e-\d+)?", PAGE.read_text(encoding="utf-8"))}
    assert set(PAPERS[stem].published.values()) <= stated


def test_every_scenario_is_verified():
    assert {file.stem for file in papers_folder().glob("*.yaml")} == PAPERS.keys()


def test_the_experiments_that_the_page_counts_run_by_default(monkeypatch):
    evals = {name: np.ones(1) for name in ("step", "test_accuracy", "test_loss", "gradient_norm")}
    monkeypatch.setattr(verify_papers, "_run_seeds", lambda *_: [evals])
    counted = set(re.findall(r"^\| \[`(\w+)`\]", PAGE.read_text(encoding="utf-8"), re.MULTILINE))
    assert {re.split("[/:]", check.name)[0] for check in reproductions([], None, [])} == counted
    assert PAPERS.keys() - counted == {"robust_mnist"}
    assert len([*reproductions(["robust_mnist/non-iid"], None, [])]) == 5


def test_marina_is_compared_by_the_median_of_its_seeds(monkeypatch):
    runs = [{"gradient_norm": [math.sqrt(each)]} for each in (1.58e-6, 5.29e-6, 1.62e-6)]
    monkeypatch.setattr(verify_papers, "_run_seeds", lambda *_: runs)
    [check] = reproductions(["marina_mushrooms/step-1"], None, [])
    assert (check.got, check.is_right, "median" in check.name) == ("1.62e-06", True, True)


@pytest.mark.parametrize("name", SMALL)
def test_an_experiment_on_mnist_runs_on_smaller_digits(name):
    stem, _, setting = name.partition("/")
    file = papers_folder() / f"{stem}.yaml"
    partition = load(file, settings_of(load(file).sweep)[setting]).data.partition.document()
    [check] = reproductions([name], 1, [DIGITS[0] % json.dumps(partition), *DIGITS[1:], *SMALL[name]])
    assert (check.name.partition(":")[0], check.is_right) == (name, False), check.source
    assert float(check.got) == math.inf if stem == "fedavg_mnist" else 0 < float(check.got) < 0.6


def test_marina_runs_on_a_file_like_mushrooms(tmp_path, monkeypatch, capsys):
    ones = np.random.default_rng(0).random((40, 112)) < 0.2
    lines = [f"{1 + row[:9].any()} " + " ".join(f"{i + 1}:1" for i in np.flatnonzero(row)) for row in ones]
    (tmp_path / "mushrooms").write_text("\n".join(lines), encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    small = ["--seeds", "1", "--set", "global_batch_size=40", "--set", "max_steps=20"]
    only = ["--only", "marina_mushrooms/step-0.25", "--only", "marina_mushrooms/step-1"]
    with pytest.raises(SystemExit, match="1"):
        cli.main(["verify", "papers", "--json", *only, *small])
    norms = [float(check["got"]) for check in json.loads(capsys.readouterr().out)]
    assert norms[0] > norms[1] > 0  # longer steps get further


def test_the_language_model_is_evaluated_with_random_weights():
    small = ["model.width=8", "model.depth=1", "model.heads=2", "model.weights=null", "data={kind: text, context: 8}"]
    [check] = reproductions(["distilgpt2"], None, small)
    assert float(check.got) == pytest.approx(math.log(256), rel=0.02)


def test_missing_data_fails_one_check(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    [check] = reproductions(["marina_mushrooms"], None, [])
    assert (check.is_right, "mushrooms" in check.source) == (False, True)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [(["papers", "--only", "fedavg_mnist/idd"], "did you mean 'fedavg_mnist/iid'"), (["--seeds", "1"], "are for")],
)
def test_wrong_options_are_refused(arguments, words, capsys):
    with pytest.raises(SystemExit, match="2"):
        cli.main(["verify", *arguments])
    assert words in capsys.readouterr().err
