"""The personal models of `local_parameters` in evaluations, run folders and resumed runs."""

from __future__ import annotations

import numpy as np
import pytest
from ground_truth.by_hand import CLASSES, SCENARIO
from instruments.run_folders import retimed
from safetensors.numpy import load_file

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

PERSONAL = SCENARIO | {
    "world_size": CLASSES,
    "data": SCENARIO["data"] | {"partition": {"kind": "by_group"}},
    "strategy": {"kind": "fedavg", "client_fraction": 0.6, "local_parameters": ["bias"]},
    "evaluate": {"every": "4 steps", "per_worker": True},
}


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    return psgdsim.run(PERSONAL, out=tmp_path_factory.mktemp("personal") / "run")


def biases(run):
    return [run.client_params(client)["bias"].tolist() for client in range(CLASSES)]


def test_per_worker_scores_the_models_that_are_saved(whole):
    task, losses = build(from_dict(PERSONAL)).task, []
    for client, ids in enumerate(task.measures.test_shards):
        params = whole.client_params(client)
        logits = task.dataset.test_inputs[ids] @ params["weight"] + params["bias"]
        own = logits[np.arange(len(ids)), task.dataset.test_targets[ids]]
        losses.append(np.mean(np.log(np.exp(logits).sum(axis=1)) - own))
        np.testing.assert_array_equal(params["weight"], whole.params["weight"])
    np.testing.assert_allclose(whole.worker_evals["test_loss"][-CLASSES:], losses, rtol=1e-4)
    assert sorted(np.argmax(biases(whole), axis=1)) == list(range(CLASSES))


def test_personal_models_survive_resuming_and_retiming(whole, tmp_path):
    psgdsim.run(PERSONAL | {"max_steps": 6, "checkpoint": {"every": "4 steps"}}, out=tmp_path / "resumed")
    runs = [
        psgdsim.resume(tmp_path / "resumed", overrides="max_steps=8"),
        retimed(PERSONAL | {"compute": {"kind": "constant", "time": "1 s"}}, whole.folder, tmp_path / "retimed"),
    ]
    for run in runs:
        assert (biases(run), run.summary["final"]) == (biases(whole), whole.summary["final"])


@pytest.mark.parametrize("restart_after", ["1 ms", None])
def test_a_client_that_never_trained_or_has_crashed_has_the_initial_values(restart_after, tmp_path):
    turns = PERSONAL["strategy"] | {"client_fraction": 0.3, "selection": {"kind": "round_robin"}}
    changes = {
        "strategy": turns | {"on_peer_loss": "drop", "quorum": 0.5},
        "compute": {"kind": "constant", "time": "1 s"},
        "faults": [{"kind": "crash", "rank": 0, "at_step": 2, "restart_after": restart_after}],
        "max_steps": 2,
    }
    run = psgdsim.run(PERSONAL | changes, out=tmp_path / "run")
    assert sum(bias == run.params["bias"].tolist() for bias in biases(run)) == 2
    assert biases(run)[0] == run.params["bias"].tolist()


def test_a_personal_model_is_exported(whole, tmp_path):
    psgdsim.save_model(whole.folder, tmp_path / "own", client=1)
    np.testing.assert_equal(load_file(tmp_path / "own"), whole.client_params(1))
    with pytest.raises(PsgdsimError, match=r"expected a client, .* add client="):
        psgdsim.save_model(whole.folder, tmp_path / "shared")


@pytest.mark.parametrize("max_steps", [0, 2])
def test_the_same_clients_continue_from_their_personal_models(max_steps, whole, tmp_path):
    still = {"max_steps": max_steps, "optimizer": {"kind": "sgd", "learning_rate": 1e-30}}
    still |= {"model": PERSONAL["model"] | {"weights": str(whole.folder)}, "evaluate": {"at_start": True}}
    run = psgdsim.run(PERSONAL | still, out=tmp_path / "run")
    assert run.evals["test_loss_mean"] == pytest.approx(whole.summary["final"]["test_loss_mean"])
    assert biases(run) == biases(whole)


@pytest.mark.parametrize(
    ("changes", "needed"),
    [
        ({"strategy": {"kind": "fedavg"}}, r"`strategy.local_parameters: \['bias'\]`"),
        ({"data": SCENARIO["data"]}, "the same"),
    ],
)
def test_other_clients_must_ask_for_the_servers_model(changes, needed, whole, tmp_path):
    def run_from(weights):
        model = PERSONAL["model"] | {"weights": str(weights)}
        return psgdsim.run(PERSONAL | changes | {"model": model, "max_steps": 1}, out=tmp_path / "run")

    with pytest.raises(PsgdsimError, match=f"has personal models, and needs {needed}.*params.npz"):
        run_from(whole.folder)
    assert run_from(whole.folder / "params.npz").summary["steps"] == 1
    with pytest.raises(PsgdsimError, match="either the best model or a client's"):
        psgdsim.save_model(whole.folder, tmp_path / "best", client=1, best=True)


def test_only_clients_of_a_personal_run_have_models(whole, tmp_path):
    with pytest.raises(PsgdsimError, match="client: expected a rank of 0 to 2; got 3"):
        whole.client_params(3)
    with pytest.raises(PsgdsimError, match=r"with strategy\.local_parameters"):
        psgdsim.run(SCENARIO, out=tmp_path / "run").client_params(0)
