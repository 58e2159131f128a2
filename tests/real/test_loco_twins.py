"""DiLoCo's descendants end with the same bits and bytes in both modes, also if the real run is resumed on the way."""

from __future__ import annotations

import pytest
from builders.loco_runs import SCENARIO
from builders.scenarios import PATIENT

import psgdsim

pytestmark = pytest.mark.real

ADAM = {"kind": "adam", "learning_rate": 0.01}
TWINS = {
    "diloco": (2, {"period": 2, "replicas": 2, "outer_optimizer": ADAM}),
    "demo": (2, {"k": 2, "chunk": 4}),
    "sparse_loco": (2, {"period": 2, "density": 0.25, "chunk": 4}),
    "sparta": (2, {"density": 0.25}),
    "des_loc": (2, {"period": 2, "first_moment_period": 1, "second_moment_period": 3}),
    "no_loco": (2, {"period": 2}),
    # In these settings nothing depends on who is quicker.
    "async_diloco": (1, {"period": 2, "momentum_delay": 2}),
    "decoupled_diloco": (2, {"period": 2, "fragments": 2, "quorum": 2, "max_lead": 1, "outer_optimizer": ADAM}),
    "halos": (1, {"period": 1, "region_size": 1, "accumulation": 2, "max_lead": 0}),
}
RESUMED = ("diloco",)
"""Each takes a second real run."""


@pytest.mark.parametrize("kind", TWINS)
def test_both_modes_end_with_the_same_bits_and_bytes(kind, tmp_path):
    world_size, settings = TWINS[kind]
    changes = {"world_size": world_size, "strategy": {"kind": kind, **settings}, "optimizer": ADAM, "max_steps": 4}
    scenario = {**SCENARIO, **PATIENT, **changes, "checkpoint": {"every": "2 steps"}}
    sim = psgdsim.run({**scenario, "checkpoint": None}, out=tmp_path / "sim")
    real = psgdsim.run({**scenario, "max_steps": 2 if kind in RESUMED else 4}, mode="real", out=tmp_path / "real")
    if kind in RESUMED:
        real = psgdsim.resume(real.folder, overrides="max_steps=4")
    assert real.summary["params_sha256"] == sim.summary["params_sha256"]
    assert real.summary["bytes"]["sent"] == sim.summary["bytes"]["sent"]


def test_bytes_are_the_same_if_a_target_is_reached_while_a_fragment_is_under_way(tiny, tmp_path):
    tiny |= {"strategy": {"kind": "streaming_diloco", "period": 2, "fragments": 2, "delay": 1}, **PATIENT}
    tiny |= {"target_accuracy": 0.001, "evaluate": {"every": "2 steps"}, "compute": {"kind": "constant", "time": "1 s"}}
    sim, real = (psgdsim.run(tiny, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert (real["steps"], real["bytes"]["sent"]) == (2, sim["bytes"]["sent"])
    assert sim["bytes"]["payload_total"] == 2 * (3 - 1) * 4 * (65 * 8 + 9 * 10)  # the ring's, of the whole model
