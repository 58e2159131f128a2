"""Parts that a notebook cell defines, in one process; `real/test_own_code.py` has several."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from builders.finished_run import accept_edits
from harness.own_code import CODEC, HALVED, SCENARIO, bits, cell, workspace

import psgdsim
from psgdsim import scenario
from psgdsim.base.output.log import messages_to
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.explanations import what_if
from psgdsim.runs.results.identity import compute_identity
from psgdsim.scenario.parts.families import FAMILIES

ENTRY = "the code of codec 'own_scaled'"
COUNTING = CODEC.replace("FACTOR = 1.0", "FACTOR = 1.0\nCALLS = []").replace(
    "    return ", "    CALLS.append(1)\n    return "
)
SAVED = {**SCENARIO, "checkpoint": {"every": "1 steps"}}
OTHERS = """
import psgdsim
from psgdsim import metrics, optimizers, scenario, strategies

@psgdsim.register_schedule("own_root")
def root():
    return optimizers.LearningRateSchedule(lambda step: step**-0.5)

@psgdsim.register_metric("own_f1")
def f1():
    return scenario.parts.families.FAMILIES["metrics"]["f1"].build()

psgdsim.register_strategy("own_mean")(lambda: strategies.all_reduce())
"""


@pytest.fixture(autouse=True)
def _workspace(tmp_path):
    with workspace(tmp_path):
        yield


def sweep(source=SCENARIO) -> tuple[list[str], list[str]]:
    lines: list[str] = []
    done = psgdsim.sweep(source, {"optimizer.learning_rate": [0.1, 0.2]}, out="sweep", announce=lines.append)
    assert done.table["status"].tolist() == ["completed"] * 2, lines
    return [bits(run) for run in done.runs], lines


def test_a_sweep_reuses_only_the_runs_of_an_equal_cell():
    space = cell(CODEC)
    read = scenario.read(SCENARIO)
    first, lines = sweep()
    assert "one by one in this process, and not in others: they cannot import the codec 'own_scaled'" in lines[0]
    cell(CODEC)
    again, lines = sweep()
    assert (again, lines[-1]) == (first, "2 of 2 runs are there already")
    cell(HALVED.replace("def scaled", "def renamed"), space)
    changed, _ = sweep(read)
    assert changed[1] == first[0]  # half the gradient at twice the learning rate


@pytest.mark.parametrize("decorator", ["", "import jax\n@jax.jit\n"])
def test_a_changed_variable_is_not_answered_with_an_old_trace(decorator):
    space = cell(
        CODEC.replace("def decode", f"{decorator}def decode").replace(
            "update, decode", "update, lambda x, _: decode(x, 0)"
        )
    )
    first = psgdsim.run(SCENARIO, overrides="optimizer.learning_rate=0.25")
    cell("FACTOR = 0.5", space)
    assert bits(psgdsim.run(SCENARIO)) == bits(first)


def test_a_part_that_counts_its_calls_keeps_its_hash():
    space = cell(COUNTING)
    psgdsim.run(SCENARIO)
    sweep()
    assert len(space["CALLS"]) > 2
    assert sweep()[1][-1] == "2 of 2 runs are there already"
    cell(COUNTING)
    assert sweep()[1][-1] == "2 of 2 runs are there already"


def test_nested_parts_of_any_family_are_in_the_fingerprint():
    cell(CODEC + OTHERS)
    changes = [
        "codec={kind: error_feedback, codec: {kind: own_scaled}}",
        "optimizer.schedule={kind: own_root}",
        "evaluate.metrics=[own_f1]",
        "strategy={kind: own_mean}",
    ]
    read = scenario.read(SCENARIO, changes)
    names = [name.removeprefix("the code of ") for name in compute_identity(read, "sim").inputs]
    assert names == ["codec 'own_scaled'", "metric 'own_f1'", "schedule 'own_root'", "strategy 'own_mean'"]
    assert len(set(sweep(read)[0])) == 2


def test_a_plan_takes_a_part_that_only_one_of_its_methods_has():
    cell(CODEC)
    settings = [{"name": "plain"}, {"name": "mine", "codec": {"kind": "own_scaled"}}]
    source = {**SCENARIO, "max_steps": 6, "codec": {"kind": "identity"}, "sweep": {"settings": settings}}
    lines: list[str] = []
    plan = psgdsim.plan(source, target_loss=2.25, seeds=1, out="plan", announce=lines.append)
    assert "one by one in this process" in lines[0]
    assert any(ENTRY in file.read_text() for file in Path("plan").rglob("fingerprint.json"))
    table = str(psgdsim.compare(plan))
    psgdsim.plan(source, target_loss=9, seeds=1, out="plan", quiet=True)
    assert str(psgdsim.compare(plan)) == table != str(psgdsim.compare("plan"))


@pytest.mark.parametrize(
    ("function", "arguments", "need"),
    [(psgdsim.run, {"mode": "real"}, "real mode"), (psgdsim.sweep, {"jobs": 2}, "jobs=2")],
)
def test_other_processes_are_refused_before_anything_is_written(tmp_path, function, arguments, need):
    cell(CODEC)
    message = (
        rf"^{need} needs other processes, but they cannot import the codec 'own_scaled'.*%%writefile my_parts.py.*$"
    )
    with pytest.raises(ScenarioError, match=message):
        function(SCENARIO, **arguments)
    assert not list(tmp_path.iterdir())


def test_a_cell_cannot_take_a_built_in_name():
    with pytest.raises(PsgdsimError, match="'top_k' is registered twice"):
        cell(CODEC.replace("own_scaled", "top_k"))


def test_built_in_parts_are_known_as_such():
    assert all(part.is_built_in for part in FAMILIES["codecs"] if part.module.startswith("psgdsim."))
    assert compute_identity(scenario.read(SCENARIO, ["codec={kind: identity}"]), "sim").inputs == {}


def test_later_calls_need_the_cell_and_warn_of_a_change():
    cell(CODEC)
    psgdsim.run(SAVED, out="a")
    FAMILIES["codecs"].unregister("own_scaled")
    for call in (psgdsim.resume, lambda run: psgdsim.save_model(run, "x")):
        with pytest.raises(ScenarioError, match=r"^the run's codec 'own_scaled' was defined in a notebook cell"):
            call("a")
    cell(HALVED)
    psgdsim.run(SAVED, out="b")
    assert ENTRY in str(psgdsim.compare("a", "b"))
    lines: list[str] = []
    with messages_to(lines.append):
        what_if("a", "max_steps=1")
        psgdsim.save_model("a", "a.safetensors")
        psgdsim.resume("a", overrides="max_steps=3", changed_code=True)
    assert len([line for line in lines if f"{ENTRY} has changed since the run began" in line]) == 2  # not the export


def test_an_extension_is_not_reused_for_a_changed_cell():
    cell(CODEC)
    psgdsim.resume(psgdsim.run(SAVED, out="a"), overrides="max_steps=3")
    cell(HALVED)
    with pytest.raises(ScenarioError, match="has changed since the run began"):
        psgdsim.resume("a", overrides="max_steps=3")


def test_numpy_in_a_compiled_codec_gets_an_error_advising_jax_numpy():
    cell("""
import numpy, psgdsim
from psgdsim.codecs import leafwise, stateless

psgdsim.register_codec("own_scaled")(lambda: leafwise(stateless(lambda x, key: numpy.sign(x), lambda x, like: x)))
""")
    with pytest.raises(ScenarioError, match=r"encode fails: .* write it with jax\.numpy"):
        psgdsim.run(SCENARIO)


def test_a_run_whose_fingerprint_lacks_the_part_resumes():
    cell(CODEC)
    file = psgdsim.run(SAVED, out="a").folder / "fingerprint.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"inputs": {}}))
    accept_edits(file.parent)
    resumed = psgdsim.resume("a", overrides="max_steps=3")
    assert bits(resumed) == bits(psgdsim.run(SAVED, overrides="max_steps=3"))
    assert "has changed" not in (resumed.folder / "log.txt").read_text()
