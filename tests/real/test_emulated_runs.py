"""Emulated runs compute what simulations do and are never faster; how much slower depends on the machine."""

import json

import pytest
from builders.scenarios import PATIENT, star
from typer.testing import CliRunner

import psgdsim
from psgdsim import scenario
from psgdsim.cli.app import app
from psgdsim.real.launchers import namespaces
from psgdsim.report.fidelity.calibration import calibrate

pytestmark = pytest.mark.real

SMALL = {
    "world_size": 2,
    "model": {"kind": "quadratic", "dim": 25_000},
    "data": {"kind": "none"},
    "evaluate": {"every": None},
    **PATIENT,
}


def test_user_space_emulation_adds_delays_but_keeps_bits_and_bytes(tiny, tmp_path):
    slow = ["compute.shift=50 ms", "topology.latency=50 ms", "codec_rate=10 MB/s", "codec={kind: cast}"]
    resolved = scenario.from_dict(tiny | SMALL, [*slow, "strategy.algorithm=broadcast", "execution=exact"])
    (tmp_path / "s.yaml").write_text(scenario.dump(resolved), encoding="utf-8")
    command = ["fidelity", str(tmp_path / "s.yaml"), "--repeat", "1", "--json", "--out", str(tmp_path)]
    found = json.loads(CliRunner().invoke(app, command, catch_exceptions=False).stdout)
    simulated, real = (psgdsim.load_run(tmp_path / name).summary for name in ("sim", "real-1"))
    assert real["params_sha256"] == simulated["params_sha256"]
    assert found["quantities"]["bytes"]["error"] == 0
    assert real["time_s"] > 0.7 * simulated["time_s"]  # not all of it: the clocks of ranks do not start at once
    for each in (rank[name] for rank in found["ranks"] for name in ("compute", "encode")):
        assert each["measured"] > 0.7 * each["predicted"] > 0


def test_codecs_take_their_time_on_the_device_of_flops(tiny, tmp_path):
    tiny |= SMALL | {"compute": {"kind": "flops", "rate": "1 TFLOP/s", "memory_bandwidth": "1 MB/s"}, "max_steps": 2}
    changes = ["codec={kind: cast}", "codec_rate=auto", "real.emulate=user"]
    simulated, real = (psgdsim.run(tiny, mode=mode, out=tmp_path / mode, overrides=changes) for mode in ("sim", "real"))
    assert real.summary["seconds"]["encode"] > 0.9 * simulated.summary["seconds"]["encode"] > 0.1


def test_a_rank_dies_and_comes_back_as_scripted(tiny, tmp_path):
    tiny["strategy"] = {"kind": "parameter_server", "sync": "bsp", "on_peer_loss": "wait"}
    tiny["faults"] = [{"kind": "crash", "rank": 1, "at_step": 2, "restart_after": "1 s"}]
    tiny["server_rate"] = "10 MB/s"
    run = psgdsim.run(tiny | SMALL, mode="real", out=tmp_path / "run", overrides="real.emulate=user")
    is_back = run.steps["incarnation"] == 2
    assert (run.summary["steps"], set(run.steps["rank"][is_back])) == (4, {1})
    assert run.steps["time"][is_back].min() > 0.5
    before = run.steps["bytes"][(run.steps["rank"] == 1) & ~is_back].max()
    assert run.summary["bytes"]["sent"][1] >= before + run.steps["bytes"][is_back].max()
    assert run.steps["compute_s"][run.steps["rank"] == 2].min() > 0.03  # it reads 400 kB


def test_the_kernels_links_have_their_rate_and_their_latency(tiny, tmp_path):
    if missing := namespaces.missing_requirement():
        pytest.skip(f"needs {missing}")
    tiny["topology"] = star("8 Mbit/s", "50 ms")
    run = psgdsim.run(tiny | SMALL, mode="real", out=tmp_path / "run", overrides="real.emulate=kernel")
    assert run.summary["time_s"] > 7 * (0.04 + 0.05)  # 8 messages of 50 kB in turn, of which a bucket holds 10 kB


def test_a_calibration_finds_no_faster_machines_than_there_are(tiny):
    tiny["topology"] = star("100 Mbit/s", "40 ms")
    found = calibrate(tiny | SMALL, overrides=["real.emulate=user", "compute={kind: constant, time: 100 ms}"])
    assert min(found.batch.median, found.timings.gradient_alone.median) > 0.09
    assert found.timings.round_trip.median > 0.07
    assert found.timings.send_alone.median > 0.09


def test_a_kernel_link_that_this_machine_cannot_fill_warns(tiny, tmp_path):
    if missing := namespaces.missing_requirement():
        pytest.skip(f"needs {missing}")
    changes = {"model": {"kind": "quadratic", "dim": 4_000_000}, "topology": star("10 Tbit/s", "0 s"), "max_steps": 1}
    run = psgdsim.run(tiny | SMALL | changes, mode="real", out=tmp_path / "run", overrides="real.emulate=kernel")
    assert "Gbit/s instead of 10 Tbit/s" in (run.folder / "log.txt").read_text(encoding="utf-8")


def test_a_restart_after_max_time_warns(tiny, tmp_path):
    crash = {"kind": "crash", "rank": 1, "at_step": 3, "restart_after": "1 min"}
    changes = {"faults": [crash], "checkpoint": {"every": "1 step"}, "max_time": "30 s"}
    run = psgdsim.run(tiny | SMALL | changes, mode="real", out=tmp_path / "run", overrides="real.emulate=user")
    assert "out-of-time" in run.summary["remark_codes"]
