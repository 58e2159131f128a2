"""Comparisons and calibrations of runs whose seconds are known: simulations stand for the real ones."""

import contextlib
import math
from types import SimpleNamespace

import numpy as np
import pytest
from builders.scenarios import star
from typer.testing import CliRunner

import psgdsim
from psgdsim import scenario
from psgdsim.cli.app import app
from psgdsim.report.fidelity import suite
from psgdsim.report.fidelity.calibration import MachineCalibration, fit_servers, fit_workers
from psgdsim.report.fidelity.pairs import Quantity, loss_area, pair, staleness_distance
from psgdsim.report.fidelity.probe import BURST, ProbeTimings, Quartiles


def test_error_and_spread_are_parts_of_the_median():
    found = Quantity("s", 11.0, (9.0, 13.0, 10.0))
    assert (found.measured, found.error, found.spread) == (10.0, 0.1, 0.2)
    assert all(math.isnan(Quantity("s", 1.0, (measured,)).error) for measured in (0.0, math.inf))


def test_distances_by_hand():
    def run(end, histogram):
        steps = {"rank": np.array([0, 0, 1]), "time": np.array([0, end, 1]), "loss": np.array([1, 0, math.nan])}
        return SimpleNamespace(steps=steps, summary={"time_s": end, "staleness": {"histogram": histogram}})

    fast, slow = run(1.0, {"0": 1, "1": 3}), run(2.0, {"1": 4, "2": 4})
    assert loss_area(fast, slow) == pytest.approx(0.25 / 0.75)
    assert staleness_distance(fast, slow) == 0.5


def test_the_tables_say_by_how_much_runs_differ(tiny, tmp_path, monkeypatch):
    tiny["topology"] = star(None, "0 s")
    simulated, *real = (
        psgdsim.run(tiny, out=tmp_path / str(time), overrides=f"compute={{kind: constant, time: {time} s}}")
        for time in (8, 9, 11)
    )
    found = pair(simulated, real)
    monkeypatch.setattr("psgdsim.report.fidelity.pairs.compare", lambda *_, **__: found)
    monkeypatch.setattr(suite, "compare", lambda *_, **__: found)
    monkeypatch.setattr(suite, "check_what_if", lambda _: found.quantities["time"])
    out = " ".join(CliRunner().invoke(app, ["fidelity", "any.yaml"]).output.split())
    assert "step, median 8 s 10 s -20.0% 10.0%" in out
    assert "2 32.000 / 40.000 0.000 / 0.000" in out
    out = CliRunner().invoke(app, ["fidelity", "--suite", "--emulate", "user"]).output
    assert "emulated networks: median error 20.0%, largest 20.0%, of 16" in out


def test_the_suite_has_every_strategy_and_size_on_every_network():
    cells = suite.cells()
    assert len({scenario.from_dict(cell.scenario()).name for cell in cells}) == 26
    assert len({(cell.strategy, cell.network) for cell in cells}) == 8 * 3
    assert len({(cell.workers, cell.network, cell.has_stragglers) for cell in cells}) == 3 * (2 + 2 + 1)


def test_a_fit_finds_the_machines_that_made_a_run(tiny, tmp_path):
    tiny["strategy"] = {"kind": "coded_shuffle", "code": "ccdc", "redundancy": 2}  # two batches in a step
    machines = ["compute={kind: constant, time: 3 ms}", "codec_rate=5 MB/s", "hosts.kinds=[{count: 1, speed: 0.5}]"]
    run = psgdsim.run(tiny, out=tmp_path / "run", overrides=machines)
    batch, codec_rate, speeds = fit_workers(scenario.from_dict(tiny), run, are_alike=False)
    assert [batch.median, codec_rate.median, *speeds] == pytest.approx([3e-3, 5e6, 0.5, 1, 1])


@pytest.mark.parametrize("execution", ["exact", "batched"])
@pytest.mark.parametrize(("sync", "models_read"), [("bsp", 3 + 2), ("async", 2)])
def test_a_server_takes_the_time_of_what_it_reads_and_a_fit_finds_its_rate(
    sync, models_read, execution, tiny, tmp_path
):
    tiny |= {"strategy": {"kind": "parameter_server", "sync": sync}, "execution": execution}
    run = psgdsim.run(tiny, out=tmp_path, overrides=["server_rate=1 MB/s", "compute={kind: constant, time: 1 s}"])
    seconds, updates = run.steps["compute_s"], 3 if sync == "async" else 1
    nbytes = 4 * (65 * 8 + 9 * 10)
    assert seconds[run.steps["rank"] == 3][1:3] == pytest.approx(updates * models_read * nbytes / 1e6, rel=0.01)
    assert seconds[run.steps["rank"] == 0] == pytest.approx(1)
    assert fit_servers(scenario.from_dict(tiny), run).median == pytest.approx(1e6)


def test_the_file_has_the_network_that_explains_the_timings(tiny, tmp_path):
    cpu, latency = 1e-4, 2e-3
    way = latency + 2 * cpu
    times = (2 * way, 2 * way + (BURST - 1) * cpu, 2 * way + 0.008, way + 0.016, 0.01, 0.02, 6 * cpu)
    timings = ProbeTimings(10**6, *(Quartiles.from_values([time]) for time in times))
    text = str(
        MachineCalibration(scenario.from_dict(tiny), "here", timings, Quartiles(0.02, 0.03, 0.04), None, [0.5, 1, 1])
    )
    (tmp_path / "machine.yaml").write_text(text, encoding="utf-8")
    found = scenario.from_dict(tiny | {"include": tmp_path / "machine.yaml"})
    assert "one alone: 1 Gbit/s" in text
    assert f"hold only for world_size: {found.world_size};" in text
    assert found.topology.document() == star("500 Mbit/s", "2 ms", multicast="relay", uplink=None)
    assert found.codec_rate == "auto"  # it was not measured, so a codec that is added later takes time
    assert found.compute.document() == {
        "kind": "lognormal",
        "median": "30 ms",
        "sigma": 0.514,
        "overhead": None,
        "rows": 8,
    }
    assert (found.network.message_overhead.cpu, found.hosts.kinds[0].speed) == pytest.approx((3 * cpu, 0.5))


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("fidelity", "expected one of FILE, --suite and --published; got none of them"),
        ("fidelity ring_8nodes --suite", "got FILE and --suite"),
        ("fidelity --suite --set seed=1", "--set: goes with a scenario"),
        ("calibrate mine.yaml -o mine.yaml", "would replace its own input"),
        ("calibrate ring_8nodes -o no/such/folder.yaml", "expected a file in a folder that exists"),
        ("calibrate diloco_1b_64nodes", "computes nothing that could be timed"),
    ],
)
def test_commands_refuse_invalid_arguments(command, message):
    assert message in str(CliRunner().invoke(app, command.split()).exception)


def test_the_what_if_of_the_suite_predicts_the_changed_run(monkeypatch):
    monkeypatch.setattr(suite, "ensure_fork_server", contextlib.nullcontext)
    monkeypatch.setattr(suite, "run", lambda source, mode, **options: psgdsim.run(source, **options))
    assert suite.check_what_if("user").error == pytest.approx(0, abs=1e-6)
