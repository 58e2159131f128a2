"""A run with local steps that is extended equals a new run, also if its old limit had cut a round short."""

from __future__ import annotations

import logging

import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.runs.results.identity import read_identity

LOCAL_SGD = {"kind": "local_sgd", "period": 4}
STREAMING = {"kind": "streaming_diloco", "period": 4, "fragments": 2}


@pytest.mark.parametrize(
    ("mode", "strategy", "every", "old_limit", "resumed_after"),
    [
        ("sim", LOCAL_SGD, 100, 6, 2),
        ("sim", LOCAL_SGD, 2, 6, 4),
        ("sim", LOCAL_SGD, 1, 6, None),  # rank 1 has begun step 6 when rank 0 saves step 5
        ("sim", LOCAL_SGD, 2, 8, 8),  # rank 0 reaches the next checkpoint before rank 1 has replayed step 8
        ("sim", LOCAL_SGD | {"post_local": 2}, 2, 6, 6),
        ("sim", STREAMING, 100, 8, 4),
        pytest.param("real", LOCAL_SGD, 100, 6, 2, marks=pytest.mark.real),
        pytest.param("real", LOCAL_SGD, 100, 3, None, marks=pytest.mark.real),
    ],
)
def test_an_extended_run_equals_a_new_one(tmp_path, caplog, mode, strategy, every, old_limit, resumed_after):
    given = small_scenario(world_size=2, strategy=strategy, checkpoint={"every": f"{every} steps"}, execution="exact")
    new = psgdsim.run(given | {"max_steps": 12}, out=tmp_path / "new", quiet=True)
    psgdsim.run(given | {"max_steps": old_limit}, mode=mode, out=tmp_path / "old", quiet=True)
    with caplog.at_level(logging.INFO, "psgdsim"):
        extended = psgdsim.resume(tmp_path / "old", overrides={"max_steps": 12}, progress=False)
    assert extended.summary["params_sha256"] == new.summary["params_sha256"]
    assert extended.evals["train_loss"].tolist() == new.evals["train_loss"].tolist()
    assert (f"resumes after step {resumed_after}" if resumed_after else "from the beginning") in caplog.text
    assert mode == "real" or read_identity(extended.folder).key == read_identity(new.folder).key
    assert psgdsim.resume(extended.folder, overrides={"max_steps": 12}, quiet=True).summary == extended.summary


@pytest.mark.real
def test_a_real_run_is_not_repeated_because_its_earlier_checkpoints_are_gone(tmp_path):
    given = small_scenario(world_size=2, strategy=LOCAL_SGD, max_steps=6, checkpoint={"every": "2 steps", "keep": 1})
    old = psgdsim.run(given, mode="real", out=tmp_path / "old", quiet=True)
    with pytest.raises(psgdsim.errors.ScenarioError, match=r"cut a round short at step 6.*`model\.weights: "):
        psgdsim.resume(old.folder, overrides={"max_steps": 12})
    assert psgdsim.load_run(old.folder).summary == old.summary
