"""Calls as people type them work, or their error has the line to write."""

from __future__ import annotations

import pickle

import pytest
from builders.scenarios import sized_scenario, small_scenario
from typer.testing import CliRunner

import psgdsim
from psgdsim.cli.app import app
from psgdsim.errors import PsgdsimError, ScenarioError

SIZED = sized_scenario(compute={"kind": "constant", "time": "1 ms"})
METHODS = [{"name": "ring"}, {"name": "local SGD", "strategy": {"kind": "local_sgd", "period": 2}}]


@pytest.fixture(autouse=True)
def in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    return psgdsim.run(small_scenario(max_steps=1), out=tmp_path_factory.mktemp("run"))


@pytest.mark.parametrize(
    ("function", "keywords", "advice"),
    [
        ("run", {"workers": 8}, "write overrides={'world_size': 8}"),
        ("run", {"lr": 0.5}, "write overrides={'optimizer.learning_rate': 0.5}"),
        ("run", {"rounds": 3}, "write overrides={'rounds': 3}"),
        ("run", {"redundancy": 2}, "write overrides={'strategy.redundancy': 2}"),
        ("run", {"output_dir": "a"}, "write out='a'"),
        ("run", {"scenario": SIZED}, "the scenario is the first argument"),
        ("run", {"stragglers": 2}, "bernoulli_slowdown"),
        ("run", {"verbose": False}, "write quiet=..."),
        ("run", {"data": None, "target": "price"}, "write data=(frame, 'price')"),
        ("run", {"colour": 2}, "valid: source, model, data"),
        ("sweep", {"num_workers": [2, 4]}, "write grid={'world_size': [2, 4]}"),
        ("sweep", {"n_jobs": 2}, "write jobs=2"),
        ("plan", {"bandwidth": ["1 Gbit/s"]}, "write over={'topology.bandwidth': ['1 Gbit/s']}"),
        ("compare", {"target_accuracy": 0.9}, "did you mean target=0.9?"),
        ("plot", {"groupby": "seed"}, "did you mean by='seed'?"),
    ],
)
def test_an_unknown_keyword_gets_the_line_to_write(function, keywords, advice):
    with pytest.raises(TypeError, match="unexpected keyword argument") as raised:
        getattr(psgdsim, function)(SIZED, **keywords)
    assert advice in str(raised.value)


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (["run", "ring_8nodes", "--workers", "4"], "write --set world_size=4"),
        (["run", "ring_8nodes", "--learning-rate=0.5"], "write --set optimizer.learning_rate=0.5"),
        (["run", "ring_8nodes", "--output", "a"], "write --out a"),
        (["run", "ring_8nodes", "--real"], "write --mode real"),
        (["run", "ring_8nodes", "--sed", "1"], "--seed"),
        (["sweep", "ring_8nodes", "--workers", "2,4"], "write --set world_size=2,4"),
        (["compare", "runs", "--latex"], "write --format latex"),
    ],
)
def test_an_unknown_flag_gets_the_line_to_write(arguments, advice):
    ended = CliRunner().invoke(app, arguments)
    assert ended.exit_code == 2
    assert advice in ended.output.replace('"', "")


@pytest.mark.parametrize("name", ["accuracy", "test_loss", "time", "workers", "lr"])
def test_the_advice_on_an_attribute_is_an_expression_that_works(run, name):
    with pytest.raises(AttributeError, match="; write ") as raised:
        getattr(run, name)
    expected = {
        "accuracy": run.summary["final"]["test_accuracy"], "test_loss": run.summary["final"]["test_loss"],
        "time": run.summary["time_s"], "workers": 3, "lr": run.scenario.optimizer,
    }  # fmt: skip
    assert eval("run" + str(raised.value).partition("; write ")[2].partition(" or ")[0]) == expected[name]


def test_other_attributes_get_a_function_or_the_valid_names(run):
    with pytest.raises(AttributeError, match=r"write psgdsim\.save_report\(result\)"):
        run.report()
    with pytest.raises(AttributeError, match="did you mean 'evals'"):
        _ = run.eval_s
    with pytest.raises(AttributeError, match=r"valid: .*steps"):
        _ = run.history
    assert pickle.loads(pickle.dumps(run)).summary == run.summary


def test_a_scenario_in_python_needs_no_name_and_a_name_may_have_blanks():
    unnamed = {key: value for key, value in SIZED.items() if key != "name"}
    assert psgdsim.run(unnamed).summary["scenario"] == "scenario"
    named = psgdsim.run(unnamed | {"run_name": "my first study"})
    assert named.scenario.name == "my first study"
    assert named.folder.name.startswith("my-first-study-sim-")


@pytest.mark.parametrize(
    ("arguments", "label"),
    [
        ({"settings": METHODS, "grid": {"workers": [2, 4]}}, "name"),
        ({"settings": {"method": METHODS, "workers": [2, 4]}}, "method"),
        ({"grid": {"variant": METHODS, "workers": [2, 4]}}, "variant"),
        ({"overrides": {"sweep.grid": {"method": METHODS, "workers": [2, 4]}}}, "method"),
    ],
)
def test_named_settings_stand_beside_a_grid(arguments, label):
    runs = psgdsim.sweep(SIZED, **arguments, jobs=1, baseline=False)
    kinds = [run.scenario.strategy.kind for run in runs]
    assert not runs.refused
    assert list(zip(runs.table[label], runs.table["world_size"], kinds, strict=True)) == [
        ("ring", 2, "all_reduce"), ("ring", 4, "all_reduce"),
        ("local SGD", 2, "local_sgd"), ("local SGD", 4, "local_sgd"),
    ]  # fmt: skip


def test_methods_that_only_name_strategies_are_still_strategies():
    runs = psgdsim.sweep(SIZED, {"method": [{"name": "all_reduce"}, {"name": "local_sgd", "period": 2}]}, jobs=1)
    assert [run.scenario.strategy.kind for run in runs] == ["all_reduce", "local_sgd"]


@pytest.mark.parametrize("swept", ["optimizer.lr", "lr"])
def test_a_swept_key_is_found_in_any_spelling(swept):
    runs = psgdsim.sweep(SIZED, {swept: [0.1, 1]}, jobs=1)
    for spelling in ("lr", "optimizer.lr", "optimizer.learning_rate"):
        assert len(psgdsim.compare(runs, best_of=spelling).rows) == 1
    with pytest.raises(PsgdsimError, match="by: expected keys in one text"):
        psgdsim.compare(runs, by=["lr"])


def test_a_key_is_swept_only_once():
    with pytest.raises(ScenarioError, match="got 'seed' in both"):
        psgdsim.sweep(SIZED, {"seed": [1]}, {"seed": [2]})


def fail_in_step_2(time, step, *_):
    if step == 2:
        raise KeyboardInterrupt


def test_an_interrupted_call_can_be_repeated(tmp_path):
    scenario = small_scenario(model={"kind": "quadratic", "dim": 2}, data={"kind": "none"})
    for _ in range(2):
        with pytest.raises((KeyboardInterrupt, PsgdsimError)):
            psgdsim.run(scenario, out="a", progress=fail_in_step_2)
    with pytest.raises(ScenarioError):
        psgdsim.run(scenario, out="a", hosts="hosts.yaml")
    with pytest.raises(PsgdsimError, match="never overwrites"):
        psgdsim.run(scenario, out="a", reuse=False)
    assert psgdsim.run(scenario | {"max_steps": 5}, out="a").summary["steps"] == 5
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a", "a-unfinished", "a-unfinished-2"]
    assert psgdsim.resume("a-unfinished").summary["steps"] == 4


def test_init_copies_the_notebooks_and_keeps_edited_ones(tmp_path):
    assert CliRunner().invoke(app, ["init"]).exit_code == 0
    assert len([*tmp_path.glob("notebooks/*.ipynb")]) == 7
    (tmp_path / "notebooks/coding.ipynb").write_text("mine")
    (tmp_path / "notebooks/codecs.ipynb").unlink()
    assert "wrote 1 new notebook " in CliRunner().invoke(app, ["init", "notebooks"]).output
    assert (tmp_path / "notebooks/coding.ipynb").read_text() == "mine"
