"""The times of an emulation that fell behind are never shown without saying so."""

import json

import pytest
from builders.finished_run import accept_edits
from typer.testing import CliRunner

import psgdsim
from psgdsim.cli.app import app

# As released versions have stored them.
OF_RANKS = "this machine was too slow for the scenario, so its seconds are too long: ask for fewer ranks"
OF_SCRIPTS = "this machine does not keep up: the links were late for 0.25 s of the first 0.32 s"


@pytest.mark.parametrize(
    ("command", "warning"),
    [
        ("compare punctual late", OF_RANKS),
        ("compare punctual late", OF_SCRIPTS),
        ("plot punctual late", OF_RANKS),
        ("report punctual late", OF_RANKS),
        ("explain late", OF_RANKS),
    ],
    ids=["compare", "script", "plot", "report", "explain"],
)
def test_the_late_run_is_named_once(command, warning, tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    psgdsim.run(tiny, out="punctual")
    late = psgdsim.run(tiny, out="late", overrides="seed=7")
    (late.folder / "summary.json").write_text(json.dumps({**late.summary, "remarks": [warning]}), encoding="utf-8")
    accept_edits(late.folder)
    said = CliRunner().invoke(app, command, catch_exceptions=False).stderr
    assert said.count("note: the times of late are too long") == 1


def test_a_late_run_prints_no_time_and_is_ranked_only_by_its_scores(tiny, tmp_path):
    punctual = psgdsim.run(tiny, out=tmp_path / "punctual")
    late = psgdsim.run(tiny, out=tmp_path / "late", overrides="topology.latency=2 ms")
    (late.folder / "summary.json").write_text(json.dumps({**late.summary, "remarks": [OF_RANKS]}), encoding="utf-8")
    accept_edits(late.folder)
    assert "none, because this machine was too slow" in str(psgdsim.load_run(late.folder))
    folders = punctual.folder, late.folder
    assert not any(psgdsim.compare(*folders).untimed)
    by_time = psgdsim.compare(*folders, target=0.01)
    assert by_time.untimed == (False, True)
    assert not by_time.is_ranked(0)
