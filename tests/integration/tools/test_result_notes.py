"""Notes on what a sweep has reused or left fixed, and on numbers that are only estimates."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from builders.finished_run import accept_edits
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.base.output.log import messages_to
from psgdsim.report.compare.steps import short_round_notes
from psgdsim.report.html.server import exposure_warning
from psgdsim.report.metrics import untraced_notes
from psgdsim.runs.sweeps.reuse import warn_of_other_machines
from psgdsim.runs.sweeps.session import ReusePolicy, SweepSession
from psgdsim.runs.sweeps.workers import InlineWorker
from psgdsim.scenario.cluster.hosts import Host, HostsFile

LINKS = star("1 Mbit/s", "1 ms")


@pytest.fixture
def session(tmp_path):
    return SweepSession(tmp_path, None, [InlineWorker()], ReusePolicy(), is_local=False)


@pytest.mark.parametrize(("steps", "advice"), [(4, ["max_steps=10"]), (10, []), (19, [])])
def test_a_last_round_that_is_cut_short_gets_a_note(steps, advice, tmp_path):
    scenario = sized_scenario(strategy={"kind": "local_sgd", "period": 10}, topology=LINKS, max_steps=steps)
    run = psgdsim.run(scenario, out=tmp_path / "run", quiet=True)
    assert [note.split()[-1] for note in short_round_notes([run])] == advice


@pytest.mark.parametrize(("trace", "num"), [("off", 1), ("steps", 0)])
def test_estimated_bytes_get_a_note(trace, num, tmp_path):
    run = psgdsim.run(sized_scenario(topology=LINKS, trace=trace), out=tmp_path / "run", quiet=True)
    assert len(untraced_notes([run])) == num


@pytest.mark.parametrize(("names", "is_said"), [("ab", False), ("abc", False), ("ac", True)])
def test_reused_runs_of_other_machines_get_a_warning(names, is_said, tmp_path):
    run = psgdsim.run(sized_scenario(), out=tmp_path / "run", quiet=True)
    machines = [f"192.0.2.1 ({name}, process 7)" for name in "ab"]
    (run.folder / "summary.json").write_text(json.dumps({**run.summary, "machines": machines}))
    accept_edits(run.folder)
    lines = []
    with messages_to(lines.append):
        warn_of_other_machines([run.folder], HostsFile("new.yaml", tuple(Host(name=name) for name in names)))
    assert any("reused runs were on b, which new.yaml lacks" in line for line in lines) == is_said


@pytest.mark.parametrize(("record", "is_said"), [(None, True), ("a record", False)])
def test_reusing_a_script_says_that_its_data_is_not_compared(record, is_said, session, tmp_path):
    session.reused[tmp_path] = SimpleNamespace(resolved=SimpleNamespace(script=SimpleNamespace(record=record)))
    assert any("but not its data" in line for line in session.reuse_lines()) == is_said


def test_a_dashboard_for_other_machines_gets_a_warning():
    assert "is not encrypted" in exposure_warning("192.0.2.1")
    assert exposure_warning("127.0.0.1") is exposure_warning("::1") is None
