"""Runs of PyTorch models whose arrays were laid out, shared or loaded by rules that no longer hold.

`pytorch_runs_of_0_3_0.tar.xz` has `muon` with `power_sgd` after two steps, when the last axis of each array counted as
its outputs. `real_states_of_0_3_0_to_0_22_0.tar.xz` has two rounds of `fedavg` with one of two normalisations local:
0.3 shared the running means of both, and 0.22 with a codec kept none.
"""

from __future__ import annotations

import json
import sys

import numpy as np
import pytest
from builders import archives

import psgdsim
from psgdsim.errors import ScenarioError
from psgdsim.runs.migrate.scenarios import rebuild_obstacle
from psgdsim.runs.migrate.states import upgrade_params

pytestmark = pytest.mark.extra


@pytest.fixture(autouse=True)
def _torch():
    pytest.importorskip("torch")


@pytest.fixture
def layouts(tmp_path):
    return archives.unpack("pytorch_runs_of_0_3_0", tmp_path)


@pytest.fixture
def norms(tmp_path, monkeypatch):
    monkeypatch.chdir(archives.unpack("real_states_of_0_3_0_to_0_22_0", tmp_path))
    monkeypatch.syspath_prepend(tmp_path)
    __import__("two_norms")
    yield tmp_path
    del sys.modules["two_norms"]


def test_a_simulation_is_computed_again_with_todays_layout(layouts):
    new = psgdsim.run(layouts / "sim" / "scenario.yaml", overrides="max_steps=4", out=layouts / "new")
    extended = psgdsim.resume(layouts / "sim", overrides="max_steps=4", changed_code=True)
    assert extended.summary["params_sha256"] == new.summary["params_sha256"]


@pytest.mark.real
def test_a_real_run_keeps_its_model_and_compresses_by_todays_layout(layouts):
    before = psgdsim.load_run(layouts / "real")
    params, old_nbytes = before.params, before.summary["bytes"]["payload_total"]
    new = psgdsim.run(layouts / "real" / "scenario.yaml", out=layouts / "new").summary
    run = psgdsim.resume(layouts / "real", overrides="max_steps=4", changed_code=True)
    assert run.summary["bytes"]["payload_total"] == old_nbytes + new["bytes"]["payload_total"] != 2 * old_nbytes
    expected = psgdsim.load_run(layouts / "real extended").params
    # Adam's steps depend on no layout. A run from the start would have made others.
    moved = np.linalg.norm(expected["5.bias"] - params["5.bias"])
    assert np.linalg.norm(run.params["5.bias"] - expected["5.bias"]) < 0.1 * moved


@pytest.mark.real
@pytest.mark.parametrize("release", ["0_3_0", "0_22_0"])
def test_a_server_continues_with_the_running_means_that_it_shares_today(norms, release, caplog):
    folder = norms / f"local_norm_{release}"
    before = psgdsim.load_run(folder)
    client = 0 if (folder / "personal.npz").exists() else None  # 0.3 has saved only the server's model
    np.testing.assert_array_equal(before.module(client=client).head.weight.detach(), before.params["head.weight"])
    assert ("kept no running means" in caplog.text) == (release == "0_22_0")
    new = psgdsim.run(folder / "scenario.yaml", overrides="max_steps=4", out=norms / "new")
    run = psgdsim.resume(folder, overrides="max_steps=4")
    assert run.summary["resumed"][0]["after_step"] == 2
    np.testing.assert_allclose(run.params["head.weight"], new.params["head.weight"], atol=0.01)
    assert run.params["state/second.running_mean"].any()
    assert not run.params["state/norm.running_mean"].any()
    assert run.client_params(0)["state/norm.running_mean"].any()


def test_a_head_of_16_bits_becomes_float32(layouts):
    like = {"head": np.zeros(2, np.float32), "body": np.zeros(2, np.float16)}
    params, _ = upgrade_params(layouts / "sim", {name: np.float16([1.5, 2]) for name in like}, like, {})
    assert [(array.dtype, array.tolist()) for array in params.values()] == [("f4", [1.5, 2]), ("f2", [1.5, 2])]


def test_a_model_whose_frozen_parameters_were_not_loaded_names_the_release_that_exports_it(layouts):
    source, folder = layouts / "real", layouts / "sim"
    assert rebuild_obstacle(folder, str(source)) is None
    (source / "summary.json").write_text(json.dumps({"parameters": {"trained": 1, "frozen": 9}}), encoding="utf-8")
    text = (folder / "scenario.yaml").read_text(encoding="utf-8")
    (folder / "scenario.yaml").write_text(text.replace("weights: null", f"weights: '{source}'"), encoding="utf-8")
    __import__("torch_models")
    with pytest.raises(ScenarioError, match=r"0\.3\.0 loaded only the trained arrays.*with psgdsim 0\.27"):
        psgdsim.load_run(folder).module()
