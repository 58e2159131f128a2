"""Real runs whose states travel in pieces, and the limit of a message."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from builders.churn import scenario
from builders.scenarios import PATIENT
from rank_plugins import low_limits

import psgdsim
from psgdsim.base.errors import RankFailed

pytestmark = pytest.mark.real


def test_a_large_state_is_saved_and_resumed_bit_for_bit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(low_limits.__file__).parents[1]), prepend=os.pathsep)
    model = {"model": {"kind": "mlp", "hidden": [1024, 512]}, "data": {"kind": "digits"}}
    strategy = {"kind": "all_reduce", "on_peer_loss": "drop"}
    given = scenario(
        strategy, world_size=2, faults=[], max_steps=6, checkpoint={"every": "2 steps"}, **model, **PATIENT
    )
    part = psgdsim.run(
        given | {"max_steps": 3, "plugins": ["rank_plugins.low_limits"]}, mode="real", out=tmp_path / "real"
    )
    real = psgdsim.resume(part.folder, overrides="max_steps=6")
    sim = psgdsim.run(given, out=tmp_path / "sim")
    assert real.summary["params_sha256"] == sim.summary["params_sha256"]
    assert real.steps["loss"].tolist() == sim.steps["loss"].tolist()


def test_a_message_above_the_limit_names_the_key(tmp_path: Path) -> None:
    given = scenario({"kind": "all_reduce"}, world_size=2, faults=[], **PATIENT)
    with pytest.raises(RankFailed, match=r"has \d+ bytes; expected at most 16, or a larger real.max_message"):
        psgdsim.run(given, mode="real", out=tmp_path / "run", overrides="real.max_message=16 B")
