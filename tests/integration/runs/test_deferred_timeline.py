"""A sweep's runs make `trace.json` and `link_series.csv` on demand, equal to those of a single run."""

import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from instruments.in_process_sweeps import sweep_in_process
from typer.testing import CliRunner

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io import file_list
from psgdsim.cli.app import app
from psgdsim.report.trace_file import read_trace

COMPUTE = {"kind": "shifted_exponential", "shift": "5 ms", "mean": "2 ms"}
BASE = small_scenario(topology=star("1 Mbit/s", "1 ms"), compute=COMPUTE)
TARGET = {"target_accuracy": 0.12, "max_steps": 20, "evaluate": {"every": "2 steps"}}
OWN = {"plugins": ["own_parts.host_codecs"]}
DEFERRED = {"trace.json", "link_series.csv"}


@pytest.fixture
def swept(monkeypatch, tmp_path):
    """Return a function that gives the only run of a sweep."""
    sweep_in_process(monkeypatch)
    return lambda scenario: psgdsim.sweep(scenario, out=tmp_path / "sweep")[0]


def names(run):
    return {path.name for path in run.folder.iterdir()}


@pytest.mark.parametrize(
    "keys",
    [
        {},
        TARGET | {"strategy": "ad_psgd", "world_size": 4},
        {"model": {"kind": "sized", "parameters": 99}, "world_size": 40},
    ],
    ids=["ring", "target", "group clock"],
)
def test_the_timeline_is_that_of_a_single_run(keys, swept, tmp_path):
    run, single = swept(BASE | keys), psgdsim.run(BASE | keys, out=tmp_path / "single")
    assert read_trace(run.folder) == (single.folder / "trace.json").read_bytes()
    np.testing.assert_equal(run.link_series, single.link_series)
    assert names(single) - names(run) == DEFERRED


def test_an_extended_run_still_defers_its_timeline(swept, tmp_path):
    """The rings on a timeline make other calls, which the checkpoint does not have."""
    saved = BASE | {"checkpoint": {"every": "4 steps"}}
    run = psgdsim.resume(swept(saved), overrides="max_steps=6")
    single = psgdsim.run(saved | {"max_steps": 6}, out=tmp_path / "single")
    assert not names(run) & DEFERRED
    assert read_trace(run.folder) == (single.folder / "trace.json").read_bytes()


def test_explain_writes_the_file_for_perfetto(swept):
    run = swept(BASE)
    bounds = run.explain().bounds
    assert CliRunner().invoke(app, ["explain", str(run.folder)]).exit_code == 0
    assert b"critical path" in (run.folder / "trace.json").read_bytes()
    assert file_list.is_as_listed(run.folder / "trace.json")
    assert run.explain().bounds == bounds


@pytest.mark.parametrize(
    "keys", [{"trace": "full"}, {"strategy": "lag"}, OWN], ids=["asked for", "reads values", "plugin"]
)
def test_some_runs_write_their_timeline(keys, swept):
    assert names(swept(BASE | keys)) >= DEFERRED


def test_no_plugin_is_imported_for_a_timeline(swept):
    run = swept(BASE | OWN)
    for name in (file_list.FILE, *DEFERRED):
        (run.folder / name).unlink()
    with pytest.raises(PsgdsimError, match="the run has code of its own, which viewing does not import"):
        run.explain()


def test_a_run_that_takes_another_course_is_refused(swept, tmp_path):
    run = swept(BASE)
    (run.folder / file_list.FILE).unlink()
    stored = run.folder / "scenario.yaml"
    stored.write_text(stored.read_text(encoding="utf-8").replace("1 Mbit/s", "2 Mbit/s"), encoding="utf-8")
    with pytest.raises(PsgdsimError, match="the timeline cannot be made: its steps now take other times"):
        run.explain()
    assert "Load of the busiest links" not in psgdsim.save_report(run, out=tmp_path / "report.html").read_text("utf-8")


def test_a_changed_input_is_named(swept, tmp_path):
    table = tmp_path / "table.csv"
    table.write_text("x,y\n" + "1,a\n2,b\n" * 20)
    run = swept(BASE | {"data": {"kind": "table", "path": str(table), "target": "y"}})
    table.write_text("x,y\n" + "1,a\n3,b\n" * 21)
    with pytest.raises(PsgdsimError, match=r"table\.csv has changed since the run began"):
        _ = run.link_series
