"""Simulated seconds beside those that others have measured."""

from __future__ import annotations

import json
import re

import pytest
from typer.testing import CliRunner

from psgdsim.cli.app import app
from psgdsim.report.fidelity import Measurement, Outcome, published, simulate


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


def test_the_command_tells_measured_simulated_error_and_source(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psgdsim.report.fidelity.simulate", lambda rows: [Outcome(rows[0], 0.333)])
    out = CliRunner().invoke(app, ["fidelity", "--published"]).output
    assert re.search(r"0\.329 s +0\.333 s +\+1\.2%  nccl all-reduce, 4 nodes, 128 MiB", out)
    assert "measured by github.com/BinhangYuan/tc_cluster_setting" in out
    (row,) = json.loads(CliRunner().invoke(app, ["fidelity", "--published", "--json"]).output)
    assert row["error"] == pytest.approx(row["simulated_s"] / row["measured_s"] - 1)
    assert row["scenario"]["world_size"] == 4
