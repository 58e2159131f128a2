"""Vectorized gossip against a plain loop in PyTorch."""

from __future__ import annotations

import jax
import numpy as np
import pytest
from builders.scenarios import small_scenario, star

from psgdsim.scenario.experiment import build
from psgdsim.scenario.load import from_dict
from psgdsim.sim.run import run_sim

torch = pytest.importorskip("torch")

MANY = small_scenario(
    "many", world_size=34, max_steps=14,
    data={"kind": "synthetic_classification", "num_samples": 2000, "num_features": 6, "num_classes": 3},
    topology=star("100 Mbit/s", "50 us"), compute={"kind": "exponential", "mean": "1 ms"},
    evaluate={"every": "4 steps"},
)  # fmt: skip
SLOW = {"faults": [{"kind": "slow", "rank": 0, "at_step": 2, "for": "30 ms", "factor": 20}]}


def test_gossip_equals_a_plain_loop_in_pytorch():
    experiment = build(from_dict(MANY | SLOW | {"strategy": {"kind": "d_psgd"}}))
    task = experiment.task
    inputs, targets = (
        torch.tensor(np.array(array)) for array in (task.dataset.train_inputs, task.dataset.train_targets)
    )
    replicas = [torch.tensor(np.stack([leaf] * 34)) for leaf in jax.tree.leaves(experiment.initial_models())]
    for step in range(1, 15):
        ids = torch.tensor(np.stack([task.blocks(34).ids(step, rank) for rank in range(34)])).long()
        bias, weight = (leaf.requires_grad_() for leaf in replicas)
        logits = inputs[ids] @ weight + bias[:, None]
        (34 * torch.nn.functional.cross_entropy(logits.flatten(0, 1), targets[ids].flatten().long())).backward()
        replicas = [((x.roll(1, 0) + x + x.roll(-1, 0)) / 3 - 0.1 * x.grad).detach() for x in replicas]
    outcome = run_sim(experiment)
    assert outcome.ways == ["vectorized", "group clock", "tape"]
    for got, expected in zip(jax.tree.leaves(outcome.models), replicas, strict=True):
        np.testing.assert_allclose(got, expected.mean(0), atol=1e-6)
