"""A recorded value never replaces one of psgdsim's own, and is not lost either."""

from __future__ import annotations

import json

import numpy as np
import pytest
from builders.scenarios import PATIENT, small_scenario
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.core import columns
from psgdsim.report.metrics import metric_over
from psgdsim.strategies import Strategy, elastic, register_strategy

BATCH, STEPS = 16, np.arange(1, 5)
SCENARIO = small_scenario(
    "counting", world_size=1, batch_size=BATCH, max_steps=len(STEPS),
    model={"kind": "quadratic"}, data={"kind": "none"}, evaluate={"every": "1 step"}, without=["strategy"],
)  # fmt: skip


@register_strategy("recording_for_test")
def recording(name: str, *, is_tensor: bool = False, is_elastic: bool = False, is_lock_step: bool = True) -> Strategy:
    """Train alone, and record the samples so far, or the loss, under a name."""

    async def worker(node, task):
        blocks, state = task.blocks(1), await node.restore(await node.compute(task.init, 0, None))
        for step in task.steps():
            losses, gradients = await node.compute(task.gradients, [state.params], [blocks.ids(step, 0)])
            state = await node.compute(task.apply, state, gradients[0])
            node.record(loss=losses[0], **{name: losses[0] if is_tensor else step * BATCH})
            if not await node.checkpoint(step, [state.params], state):
                return

    strategy = Strategy(worker, is_lock_step=is_lock_step)
    return elastic(strategy, on_peer_loss="drop") if is_elastic else strategy


def run(folder, keys=None, mode="sim", **strategy):
    scenario = SCENARIO | {"strategy": {"kind": "recording_for_test", **strategy}} | (keys or {})
    return psgdsim.run(scenario, out=folder / "run", mode=mode)


def assert_moved(result, name):
    assert result.steps[f"recorded_{name}"].tolist() == (BATCH * STEPS).tolist()
    assert result.steps["samples"].tolist() == [BATCH] * len(STEPS)
    assert metric_over(result, "train_loss", "samples")[0] == pytest.approx(BATCH * STEPS)
    assert any(f"{name} is in recorded_{name}" in line for line in result.summary["remarks"])


@pytest.mark.parametrize("name", ["samples", "incarnation", "time_s"])
def test_a_value_with_a_name_of_psgdsim_gets_another_column(name, tmp_path):
    result = run(tmp_path, name=name)
    assert_moved(result, name)
    assert not {"incarnation", "time_s"} & result.steps.keys()


@pytest.mark.real
def test_reserved_name_gets_another_column_in_real_mode(tmp_path):
    assert_moved(run(tmp_path, PATIENT | {"plugins": [__name__]}, "real", name="samples"), "samples")


def test_members_belongs_to_psgdsim_only_in_an_elastic_strategy(tmp_path):
    result = run(tmp_path / "elastic", name="members", is_elastic=True)
    assert_moved(result, "members")
    assert result.steps["members"].tolist() == [1] * len(STEPS)
    assert run(tmp_path / "plain", name="members").steps["members"].tolist() == (BATCH * STEPS).tolist()


@pytest.mark.parametrize("is_lock_step", [True, False])
def test_a_tensor_of_a_small_model_gets_another_column_too(is_lock_step, tmp_path):
    keys = {"timed_as": {"parameters": 16, "layers": 1, "width": 16}}
    steps = run(tmp_path, keys, name="samples", is_tensor=True, is_lock_step=is_lock_step).steps
    assert steps["samples"].tolist() == [BATCH] * len(STEPS)
    assert steps["recorded_samples"].tolist() == steps["loss"].tolist()


def test_a_data_frame_has_no_column_twice(tmp_path):
    pytest.importorskip("pandas")
    frame = run(tmp_path, name="nbytes").to_pandas()["steps"]
    assert (frame["bytes"].tolist(), frame["nbytes"].tolist()) == ([0] * len(STEPS), (BATCH * STEPS).tolist())


def test_the_column_of_an_early_release_is_not_taken_for_a_count(tmp_path):
    result = run(tmp_path, name="samples")
    table = result.folder / "steps.csv"
    table.write_text(table.read_text().replace(",samples", ",other").replace("recorded_samples", "samples"))
    summary = {key: value for key, value in result.summary.items() if key != "samples"}
    (result.folder / "summary.json").write_text(json.dumps(summary | {"versions": {"psgdsim": "0.1.0"}}))
    (result.folder / "psgdsim-files.json").unlink()
    early = psgdsim.load_run(result.folder)
    assert early.steps["recorded_samples"].size == early.steps["step"].size
    assert metric_over(early, "train_loss", "samples")[0] == pytest.approx(BATCH * STEPS)


@pytest.mark.parametrize(("sync", "engine"), [("bsp", "vectorized"), ("async", "tape"), ("ssp", "tape")])
def test_every_engine_writes_a_new_column(sync, engine, tiny, tmp_path, monkeypatch):
    monkeypatch.setattr(
        columns, "_COMPUTED_COLUMNS", (*columns._COMPUTED_COLUMNS, ("bits", lambda step: 8 * step.nbytes))
    )
    strategy = {"kind": "parameter_server", "sync": sync, **({"staleness_bound": 1} if sync == "ssp" else {})}
    result = psgdsim.run(tiny | {"strategy": strategy, "world_size": 33, "execution": "batched"}, out=tmp_path / "run")
    assert way_of_values(result.summary) == engine
    assert result.steps["bits"].tolist() == (8 * result.steps["bytes"]).tolist()
