"""Each token of an answer has the same weight, however a step is divided; `external/test_counts.py` has PyTorch."""

from __future__ import annotations

import pytest
from builders.divided_steps import IN_JAX, chat_file, on_chat, one_step


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "all_reduce", "accumulation": 3},
        {"kind": "all_reduce", "bucket_size": "200 B"},
        {"kind": "parameter_server", "accumulation": 2},
        {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 1},
    ],
    ids=["micro-batches", "buckets", "server", "federated"],
)
def test_the_step_of_three_workers_is_that_of_one(strategy, tmp_path):
    assert on_chat(tmp_path, IN_JAX, strategy, 3) < 1e-4


@pytest.mark.parametrize("kind", ["all_reduce", "local_sgd"])
def test_the_logged_loss_of_micro_batches_is_the_mean_over_their_tokens(kind, tmp_path):
    data = {"kind": "chat", "path": chat_file(tmp_path, 4), "test_share": 0}
    scenario = {"model": IN_JAX, "data": data, "world_size": 1, "batch_size": 4, "evaluate": {"at_start": True}}
    run = one_step(tmp_path, scenario | {"strategy": {"kind": kind, "accumulation": 4}})
    assert run.steps["loss"][0] == pytest.approx(run.evals["train_loss"][0], rel=1e-6)
