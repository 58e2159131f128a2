"""Simulated seconds beside those that others have measured."""

from __future__ import annotations

import json
import re

import pytest
from builders.scenarios import star
from typer.testing import CliRunner

from psgdsim.cli.app import app
from psgdsim.report.fidelity import Measurement, Outcome, published, simulate
from psgdsim.report.fidelity.measurement import one_step_scenario


def _all() -> dict[str, Measurement]:
    return {each.what: each for each in published()}


def test_rows_take_the_time_of_the_formula_and_come_close_to_what_was_measured() -> None:
    rows = _all()
    ring = rows["nccl all-reduce, 32 nodes, 128 MiB, 5.0 ms, 2.0 Gbit/s"]
    send = rows["gloo send, 2 nodes, 64 MiB, 1.0 ms, no limit"]
    outcomes = list(simulate([ring, send]))
    pace, window = 8 / (2e9 * 8949 / 9015), 160 * 8949  # 16 connections begin with 10 packets each
    slow = 10e-3 - window * pace
    assert outcomes[0].simulated == pytest.approx(62 * 2**22 * pace + 5e-3 + slow, rel=1e-4)
    pace, window = 8 / (5e9 * 8949 / 9015), 10 * 8949
    slow = 4 * 2e-3 - (1 + 2 + 4 + 8) * window * pace
    assert outcomes[1].simulated == pytest.approx(1e-3 + 2**26 * pace + slow, rel=1e-4)
    assert [abs(each.error) < 0.05 for each in outcomes] == [True, True]


def test_at_50_ms_nccl_waits_for_its_chunks_in_flight() -> None:
    rows = _all()
    ring = rows["nccl all-reduce, 4 nodes, 1024 MiB, 50.0 ms, 1.0 Gbit/s, second series"]
    alone, sharded = simulate([ring, rows["fsdp step, 12 nodes, batch 1, 50 ms, 1 Gbit/s"]])
    hop = 50e-3 + 8 * 2**21 / (1e9 * 8949 / 9015)  # a chunk of each channel, and the latency
    assert alone.simulated == pytest.approx(64 * 6 * hop, rel=0.01)  # 64 laps of 6 phases, and slow start
    assert sharded.simulated == pytest.approx(0.24 + 440e6 / 12 / 2**22 * 22 * hop, rel=0.03)
    assert (alone.error, sharded.error) == pytest.approx((-0.13, 0.07), abs=0.01)


@pytest.mark.parametrize("strategy", [{}, {"bucket_size": "1 GB"}])
@pytest.mark.parametrize(("latency", "expected"), [(0.001, 6 * 0.04 + 0.001), (0.1, 2 * 6 * (0.1 + 0.01) + 0.01)])
def test_a_ring_takes_its_laps_or_its_bytes(strategy: dict[str, str], latency: float, expected: float) -> None:
    """A part is four chunks of 10 ms, of which two are in flight."""
    settings = {
        "strategy": {"kind": "all_reduce", "chunk": "1 MB", **strategy},
        "network": {"tcp": {"chunks_in_flight": 2}},
    }
    topology = star("100 MB/s", f"{latency} s")
    (outcome,) = simulate([Measurement("", 1.0, "", one_step_scenario("laps", 4, 4_000_000, topology, settings))])
    assert outcome.simulated == pytest.approx(expected, rel=1e-3)


def test_larger_clusters_are_predicted_from_up_to_four_nodes() -> None:
    row = _all()["ddp step, ncf, batch 32, 8 nodes of 1 T4"]
    assert row.steps == {1: 0.00731, 2: 0.0195, 3: 0.01819, 4: 0.02106}
    (outcome,) = simulate([row._replace(scenario=row.scenario | {"model": row.scenario["model"] | {"layers": 1}})])
    assert outcome.measurement.scenario["compute"]["time"].startswith("7.4")
    assert (outcome.error, outcome.perfect_error) == pytest.approx((-0.11, 0.00731 / 0.02727 - 1), abs=0.01)


def test_on_fast_networks_perfect_scaling_is_as_good() -> None:
    rows = _all()
    by_flops = rows["fsdp micro-batch, mpt 125m, context 32768, 8 a100_40gb"]
    fast, slow = simulate([by_flops, rows["diloco round, period 1, 50 Mbit/s"]])
    operations = 32768 * (6 * 148_904_448 + 12 * 12 * 768 * 32768)
    assert by_flops.seconds == pytest.approx(1048576 / 261208 / 4)
    assert (fast.simulated, by_flops.perfect) == pytest.approx([operations / (0.52 * 312e12)] * 2, rel=1e-3)
    assert (slow.error, slow.perfect_error) == pytest.approx((0.0, 0.81 / (32768 / 900) - 1), abs=0.01)
    scaled = rows["fsdp micro-batch, mpt 3b, context 2048, 128 a100_40gb, from 8"]
    assert scaled.perfect == pytest.approx(scaled.seconds * 1220885 / (16 * 80520))


def test_the_command_tells_measured_simulated_error_and_source(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psgdsim.report.fidelity.simulate", lambda rows: [Outcome(rows[0], 0.333)])
    out = CliRunner().invoke(app, ["fidelity", "--published"]).output
    assert re.search(r"0\.329 s +0\.333 s +\+1\.2% +-  nccl all-reduce, 4 nodes, 128 MiB", out)
    assert "  github.com/BinhangYuan/tc_cluster_setting" in out
    (row,) = json.loads(CliRunner().invoke(app, ["fidelity", "--published", "--json"]).output)
    assert row["error"] == pytest.approx(row["simulated_s"] / row["measured_s"] - 1)
    assert row["scenario"]["world_size"] == 4


def test_the_command_sums_up_each_source_beside_perfect_scaling(monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes = [Outcome(Measurement("a step", 2.0, "a paper", {}, 1.0), each) for each in (1.8, 2.1, 3.0)]
    monkeypatch.setattr("psgdsim.report.fidelity.simulate", lambda _rows: outcomes)
    out = CliRunner().invoke(app, ["fidelity", "--published"]).output
    assert re.search(r"1\.800 s +-10\.0% +-50\.0%  a step", out)
    assert re.search(r" 3 +10\.0% +50\.0% +50\.0%  a paper", out)
