"""A model and data that are given as objects, in one process; `real/test_imported_objects.py` has several."""

from __future__ import annotations

import gc
import random
import signal
import weakref
from dataclasses import replace
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

import psgdsim
from psgdsim import scenario
from psgdsim.cli.app import app
from psgdsim.data import Dataset, DatasetPart, register_dataset
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.explanations import explain, what_if
from psgdsim.models import mlp, register_model, softmax_regression
from psgdsim.runs import fork_guard

CELL = """
import jax.numpy as jnp
from psgdsim.models import Model, layers

SCALE = 1.0

def apply(params, inputs):
    return SCALE * inputs @ params["w"]

model = Model(lambda key, shape, outputs: {"w": jnp.zeros((*shape, outputs))}, apply, layers.cross_entropy)
"""


def points(seed: int = 0) -> Dataset:
    inputs = np.random.default_rng(seed).normal(size=(80, 4)).astype(np.float32)
    targets = (inputs[:, 0] > 0).astype(np.int32)
    return Dataset(inputs[:60], targets[:60], inputs[60:], targets[60:], 2)


def notebook() -> dict[str, Any]:
    space: dict[str, Any] = {"__name__": "__main__"}
    exec(CELL, space)
    return space


def bits(run: psgdsim.RunResult) -> str:
    return str(run.summary["params_sha256"])


def log(run: psgdsim.RunResult) -> str:
    return (run.folder / "log.txt").read_text()


@pytest.fixture
def bare(tiny, tmp_path, monkeypatch) -> dict[str, Any]:
    """A scenario without model and data, in a working directory of its own."""
    monkeypatch.chdir(tmp_path)
    return {key: value for key, value in tiny.items() if key not in ("model", "data")}


@pytest.mark.parametrize(
    "changes",
    [
        (),
        ("world_size=70", "batch_size=1"),
        ("strategy={kind: parameter_server, sync: async}",),
        ("timed_as={parameters: 1000000}",),
    ],
)
def test_objects_give_the_run_of_their_kinds(tiny, bare, changes):
    data = scenario.read(tiny).data.build()
    given = psgdsim.run(bare, model=mlp(hidden=(8,), activation="tanh"), data=data, overrides=changes)
    named = psgdsim.run(tiny, overrides=changes)
    assert (bits(given), given.summary["time_s"]) == (bits(named), named.summary["time_s"])


@pytest.mark.parametrize("read", [dict, scenario.read])
def test_an_object_replaces_another_kind_whose_common_keys_stay(tiny, bare, read):
    tiny["model"]["trainable"], tiny["data"]["partition"] = ["bias"], {"kind": "dirichlet", "alpha": 5.0}
    objects = {"model": softmax_regression(), "data": points()}
    replaced = psgdsim.run(read(tiny), **objects)
    changes = ["model.trainable=[bias]", "data={partition: {kind: dirichlet, alpha: 5.0}}"]
    plain = psgdsim.run(bare, overrides=changes, **objects)
    assert bits(replaced) == bits(plain)
    assert [name.rpartition("/")[2] for name in plain.params] == ["bias"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"model": "mlp"}, "model: expected a psgdsim.models.Model; got a str; a kind belongs into the scenario"),
        ({"data": [1, 2]}, r"got a list; .* data=psgdsim.data.from_torch\(train, test\)"),
        ({"overrides": "model.kind=mlp"}, "model.kind: expected no change of it together with model=; got 'mlp'"),
        ({"overrides": "model.hidden=[3]"}, "override model.hidden: unknown key"),
        ({"mode": "real"}, "real mode needs other processes, but .* model= and data=; .* psgdsim.register_model"),
    ],
)
def test_wrong_use_is_refused_in_one_line_before_anything_is_written(bare, tmp_path, arguments, message):
    with pytest.raises(ScenarioError, match=message) as caught:
        psgdsim.run(bare, **{"model": softmax_regression(), "data": points()} | arguments)
    assert "\n" not in str(caught.value)
    assert not list(tmp_path.iterdir())


def test_a_scenario_imports_no_module_that_is_not_among_its_plugins(tiny):
    with pytest.raises(ScenarioError, match=r"no model is called 'this\.model'"):
        scenario.read(tiny, ["model={kind: this.model}"])


def test_a_sweep_reuses_only_the_runs_of_an_equal_object(bare):
    def sweep(space: dict[str, Any]) -> tuple[list[str], list[str]]:
        lines: list[str] = []
        axes = {"data.partition.kind": ["iid", "contiguous"]}
        done = psgdsim.sweep(bare, axes, model=space["model"], data=points(), out="sweep", announce=lines.append)
        return [bits(run) for run in done.runs], lines

    space = notebook()
    first, lines = sweep(space)
    assert len({*first}) == 2
    assert "one by one in this process" in lines[0]
    assert len(lines) == 3
    again, lines = sweep(notebook())
    assert (again, lines[-1]) == (first, "2 of 2 runs are there already")
    space["SCALE"] = 2.0  # the same object, whose function now computes something else
    changed, _ = sweep(space)
    assert not {*changed} & {*first}
    assert changed[0] == bits(psgdsim.run(bare, model=space["model"], data=points()))


def test_object_state_mutated_by_a_run_does_not_prevent_reuse(bare):
    space = notebook()
    exec(
        "calls = []\ndef apply(params, inputs, plain=apply):\n    calls.append(1)\n    return plain(params, inputs)",
        space,
    )
    objects = {"model": replace(space["model"], apply=space["apply"]), "data": points()}
    bare["checkpoint"] = {"every": "2 steps"}

    def is_reused() -> bool:
        lines: list[str] = []
        psgdsim.sweep(bare, out="sweep", announce=lines.append, **objects)
        return "there already" in lines[-1]

    assert not is_reused()
    psgdsim.run(bare, out="run", **objects)
    psgdsim.save_model("run", "run.safetensors", **objects)
    what_if("run", "max_steps=2", **objects)
    assert space["calls"]
    assert "has changed" not in log(psgdsim.resume("run", overrides="max_steps=6", **objects))
    assert is_reused()
    space["SCALE"] = 2.0
    assert not is_reused()
    resumed = psgdsim.resume("run", overrides="max_steps=8", changed_code=True, **objects)
    assert "given as model has changed" in log(resumed)


def test_jobs_and_forks_need_importable_objects(bare, monkeypatch):
    objects = {"model": softmax_regression(), "data": points()}
    with pytest.raises(ScenarioError, match="jobs=2 needs other processes"):
        psgdsim.sweep(bare, jobs=2, **objects)
    monkeypatch.setattr(fork_guard, "_jax_started_at_fork", [True])
    for function in (psgdsim.run, psgdsim.sweep):
        with pytest.raises(ScenarioError, match="in a fork that has used jax needs other processes"):
            function(bare, **objects)


def test_ctrl_c_ends_a_sweep_in_this_process(bare, tmp_path):
    model = softmax_regression()

    def apply(params, inputs):
        if (tmp_path / "sweep/seed=1/live").exists():  # while the simulation compiles
            signal.raise_signal(signal.SIGINT)
        return model.apply(params, inputs)

    with pytest.raises(KeyboardInterrupt):
        psgdsim.sweep(bare, model=replace(model, apply=apply, stages=()), data=points(), seeds=2, out="sweep")
    assert not (tmp_path / "sweep/seed=2").exists()


def test_a_plan_takes_objects(bare):
    bare["sweep"] = {"settings": [{"name": "plain"}]}
    objects = {"model": softmax_regression(), "data": points()}
    found = psgdsim.plan(bare, target_loss=0.65, seeds=1, out="plan", **objects)
    assert psgdsim.run(found.folder / "winner.yaml", **objects).summary["ended_by"] == "target"


def test_the_folder_is_read_without_the_objects_and_resumed_with_them(bare, tmp_path):
    bare["checkpoint"] = {"every": "2 steps"}
    objects = {"model": softmax_regression(), "data": points()}
    psgdsim.run(bare, out="a", **objects)
    psgdsim.run(bare, out="b", **objects | {"data": points(1)})
    assert explain("a").rounds == 4
    assert "the object given as data" in str(psgdsim.compare("a", "b"))
    for command in ("show topology a/scenario.yaml", "plot a --kind loss", "report a"):
        assert CliRunner().invoke(app, command.split()).exit_code == 0
    for call in (psgdsim.resume, lambda run: psgdsim.save_model(run, "x"), lambda run: what_if(run, "max_steps=2")):
        with pytest.raises(ScenarioError, match=r"^model and data: .* pass model=\.\.\., data=\.\.\. again[^\n]*$"):
            call("a")
    assert what_if("a", "max_steps=2", **objects).steps == 2
    psgdsim.save_model("a", "a.safetensors", **objects)
    assert (tmp_path / "a.safetensors").stat().st_size > 0
    resumed = psgdsim.resume("a", overrides="max_steps=6", model=softmax_regression(), data=points())
    assert bits(resumed) == bits(psgdsim.run(bare, overrides="max_steps=6", **objects))
    assert "has changed" not in log(resumed)
    with pytest.raises(ScenarioError, match="would mix both versions; start a new run, or continue anyway with"):
        psgdsim.resume("b", overrides="max_steps=6", **objects)
    other = psgdsim.resume("b", overrides="max_steps=6", changed_code=True, **objects)
    assert "the object given as data has changed since the run began" in log(other)
    with pytest.raises(PsgdsimError, match="expected a run of a PyTorch model"):
        resumed.module()


def test_a_run_of_a_registered_model_does_not_resume_with_an_object(tiny, tmp_path):
    psgdsim.run(tiny | {"checkpoint": {"every": "2 steps"}}, out=tmp_path / "run")
    with pytest.raises(ScenarioError, match="expected no model= for 'mlp'"):
        psgdsim.resume(tmp_path / "run", overrides="max_steps=6", model=softmax_regression())


def test_only_the_results_keep_the_objects_alive(bare):
    objects = {"model": softmax_regression(), "data": points()}
    alive = [weakref.ref(each) for each in objects.values()]
    results = [psgdsim.run(bare, **objects), psgdsim.sweep(bare, **objects)]
    assert not any(each.__getstate__()["_objects"] for each in results)
    del objects, results
    gc.collect()
    assert [each() for each in alive] == [None, None]


def test_factories_draw_by_the_seed_and_leave_the_global_generators_alone(tiny, tmp_path):
    @register_dataset("drawn_globally")
    def drawn() -> DatasetPart:
        first = np.random.randint(10**6)
        return DatasetPart(lambda _: points(first + random.randrange(10**6)))

    register_model("drawn_globally")(lambda: mlp(hidden=(random.randrange(2, 200),)))
    tiny |= {"model": {"kind": "drawn_globally"}, "data": {"kind": "drawn_globally"}}
    before = random.getstate()
    runs = [psgdsim.run(tiny, out=tmp_path / name) for name in "ab"]
    assert bits(runs[0]) == bits(runs[1])
    assert random.getstate() == before
    data = scenario.read(tiny).data
    assert not np.array_equal(data.load(1).train_inputs, data.load(2).train_inputs)
