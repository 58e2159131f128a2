"""`max_time` ends an elastic run that waits for a worker."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.base.errors import PsgdsimError

WAITING = small_scenario(
    "waiting", world_size=4, batch_size=2,
    max_time="60 s", data={"kind": "synthetic_classification", "num_samples": 400, "num_features": 6, "num_classes": 3},
    strategy={"kind": "all_reduce", "on_peer_loss": "wait"}, topology=star("1 Gbit/s", "50 us"),
    compute={"kind": "constant", "time": "1 s"},
    faults=[{"kind": "crash", "rank": 0, "at": "5.5 s", "restart_after": "1000 h"}], checkpoint={"every": "2 steps"},
    without=["max_steps"],
)  # fmt: skip
CASES = {
    "wait": {},
    "min_workers": {"strategy": {"kind": "diloco", "period": 3, "on_peer_loss": "drop", "min_workers": 4}},
    "timed_as": {"timed_as": {"parameters": 1000}},
    "group clock": {"world_size": 40, "model": {"kind": "sized", "parameters": 1000}, "data": {"kind": "none"}},
}


@pytest.mark.parametrize("case", CASES)
def test_the_run_ends_on_time_and_says_why(case, tmp_path):
    said = []
    summary = psgdsim.run(WAITING | CASES[case], out=tmp_path, announce=said.append).summary
    assert (summary["time_s"], summary["steps"], summary["ended_by"]) == (60.0, 5, "max_time")
    assert summary["efficiency"] < 5.1 / 60
    assert any("waited for workers" in line for line in said)
    explanation = psgdsim.explain(tmp_path)
    assert explanation.seconds == 60.0
    assert explanation.bounds[0][:2] == ("recovery from lost workers, and joins", pytest.approx(55 / 60, rel=0.01))


def test_the_result_is_the_last_step_and_can_be_extended(tmp_path):
    run = psgdsim.run(WAITING, out=tmp_path / "paused")
    calm = psgdsim.run(WAITING | {"faults": [], "max_steps": 5}, out=tmp_path / "calm")
    for key in ("final", "params_sha256"):
        assert run.summary[key] == calm.summary[key]
    longer = ["max_time=2000 h", "max_steps=8", "real.join_timeout=2000 h"]
    assert psgdsim.resume(run.folder, overrides=longer).summary["steps"] == 8


@pytest.mark.real
@pytest.mark.parametrize("case", ["wait", "min_workers"])
def test_a_real_run_ends_with_the_step_of_the_simulation(case, tmp_path):
    scenario = (
        WAITING
        | CASES[case]
        | {
            "max_time": "4 s",
            "compute": {"kind": "constant", "time": "10 ms"},
            "faults": [{"kind": "crash", "rank": 0, "at_step": 6, "restart_after": "6 s"}],
            "real": {"emulate": "user"},
            "execution": "exact",
        }
    )
    expected = psgdsim.run(scenario, out=tmp_path / "sim").summary
    run = psgdsim.run(scenario, mode="real", out=tmp_path / "real")
    for key in ("steps", "ended_by", "final", "params_sha256"):
        assert run.summary[key] == expected[key]
    assert "out-of-time" in run.summary["remark_codes"]
    assert "never happened" not in (run.folder / "log.txt").read_text()
    assert run.summary["efficiency"] < 0.5

    steps = psgdsim.resume(run.folder, overrides=["max_time=1 h", "max_steps=7"]).steps
    assert steps["time"][steps["step"] == 5].max() < 4 < steps["time"][steps["step"] == 6].min()


def test_a_pause_before_the_first_step_fails(tmp_path):
    crash = WAITING["faults"][0] | {"at": "0.5 s"}
    with pytest.raises(PsgdsimError, match="max_time has passed before the first"):
        psgdsim.run(WAITING | {"faults": [crash]}, out=tmp_path)
