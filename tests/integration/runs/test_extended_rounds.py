"""Extending a simulation with local steps: it equals a new run, or else says so and has another fingerprint."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.runs.results.identity import read_identity
from psgdsim.runs.results.remarks import read_remarks

LOCAL_SGD = {"kind": "local_sgd", "period": 4}


@pytest.mark.parametrize(
    ("strategy", "old_limit", "is_equal"),
    [
        (LOCAL_SGD, 6, False),
        (LOCAL_SGD, 8, True),  # rank 0 reaches the next checkpoint before rank 1 has replayed step 8
        (LOCAL_SGD | {"post_local": 2}, 6, True),
        ({"kind": "streaming_diloco", "period": 4, "fragments": 2}, 8, False),
    ],
)
def test_only_a_short_round_warns_and_changes_the_fingerprint(tmp_path, strategy, old_limit, is_equal):
    given = small_scenario(world_size=2, strategy=strategy, checkpoint={"every": "2 steps"}, execution="exact")
    new = psgdsim.run(given | {"max_steps": 12}, out=tmp_path / "new", quiet=True)
    psgdsim.run(given | {"max_steps": old_limit}, out=tmp_path / "old", quiet=True)
    extended = psgdsim.resume(tmp_path / "old", overrides={"max_steps": 12}, quiet=True)
    assert (extended.summary["params_sha256"] == new.summary["params_sha256"]) == is_equal
    assert (read_identity(extended.folder).key == read_identity(new.folder).key) == is_equal
    warned = [f"short at step {old_limit}," in line for line in read_remarks(extended.summary, "changed-schedule")]
    assert warned == ([] if is_equal else [True])
    assert psgdsim.resume(extended.folder, overrides={"max_steps": 12}, quiet=True).summary == extended.summary
