"""Machines that round differently train together."""

import pytest
from builders.scenarios import PATIENT
from rank_plugins.rounding_otherwise import ERROR

import psgdsim


@pytest.mark.real
def test_replicas_drift_for_one_period_only_and_send_the_bytes_of_a_simulation(tiny, tmp_path):
    tiny |= {"world_size": 4, "max_steps": 7, "model": {"kind": "quadratic", "dim": 8}, "data": {"kind": "none"}}
    tiny |= {
        "batch_size": 1,
        "plugins": ["rank_plugins.rounding_otherwise"],
        "real": {"adopt_every": 2, **PATIENT["real"]},
    }
    tiny["topology"]["multicast"] = "unicast"
    real = psgdsim.run(tiny, mode="real", out=tmp_path / "real")
    rows = zip(*(real.steps[name].tolist() for name in ("rank", "step", "drift")), strict=True)
    drifts = {(rank, step): drift for rank, step, drift in rows if step % 2 == 0}
    expected = {(rank, step): 2 * rank * ERROR for rank in range(4) for step in (2, 4, 6)}
    assert drifts == pytest.approx(expected, rel=1e-2)
    assert real.summary["bytes"]["total"] == psgdsim.run(tiny, out=tmp_path / "sim").summary["bytes"]["total"]
