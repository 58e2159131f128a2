"""Optimizers, rotations, the state of a model and streamed rows give the same bits and bytes in both modes."""

from __future__ import annotations

import pytest
from builders.scenarios import SMALL

import psgdsim

ROTATED = {"*bias": {"kind": "unless_larger", "codec": {"kind": "drive"}}, "default": {"kind": "eden"}}
TWINS = {
    "muon inside diloco, rotated": {
        "optimizer": {"kind": "muon"},
        "strategy": {"kind": "diloco", "period": 2, "algorithm": "broadcast"},
        "codec": {"layers": ROTATED},
    },
    "a state past an outer optimizer": {
        "strategy": {"kind": "diloco", "period": 2, "outer_optimizer": {"kind": "adam", "learning_rate": 0.01}},
        "plugins": ["own_parts.library_models"],
        "model": {"kind": "centred_for_test"},
        "data": {"kind": "table"},
    },
    "schedule-free, a state, streamed rows": {
        "optimizer": {"kind": "schedule_free"},
        "strategy": {"kind": "all_reduce"},
        "plugins": ["own_parts.library_models"],
        "model": {"kind": "centred_for_test", "state": "recomputed"},
        "data": {"kind": "table", "stream": True},
    },
}


@pytest.mark.real
@pytest.mark.parametrize("name", TWINS)
def test_both_modes_end_with_the_same_bits_and_bytes(name, tmp_path):
    scenario = {**SMALL, "world_size": 2, "max_steps": 4, **TWINS[name]}
    if scenario["data"]["kind"] == "table":
        (tmp_path / "table.csv").write_text("".join(f"{i},{i % 7},{i % 3}\n" for i in range(60)))
        scenario["data"] = {**scenario["data"], "path": str(tmp_path / "table.csv")}
    sim, real = (psgdsim.run(scenario, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert (real["params_sha256"], real["final"]) == (sim["params_sha256"], sim["final"])
    assert real["bytes"]["sent"] == sim["bytes"]["sent"]
