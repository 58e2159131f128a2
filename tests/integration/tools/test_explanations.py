"""What bounds runs: paths by hand, shares by closed forms, and settings that might have been different."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.cli.app import main
from psgdsim.core.trace import TraceEvent
from psgdsim.report.explain import explain, explain_record, what_if
from psgdsim.report.explain.critical_path import UNRECORDED, CriticalPath
from psgdsim.report.explain.explanation import RunTrace, StepEnd

MS = 10**6

SIZED: dict[str, Any] = sized_scenario(
    world_size=4, parameters=40_000, max_steps=5,
    topology=star("80 Mbit/s", "1 ms"), compute={"kind": "constant", "time": "14 ms"},
)  # fmt: skip


def _path(events: dict[int, list[TraceEvent]], rank: int, time: float) -> list[tuple[int, int, int, str]]:
    pieces = CriticalPath(events).ending_at(rank, time)
    return [
        (piece.start // MS, piece.end // MS, piece.rank, piece.event.name if piece.event else "") for piece in pieces
    ]


def test_a_path_goes_back_through_messages_and_the_processors_queue():
    slow = [
        TraceEvent("compute", "gradients", 0.0, 0.010, 1),
        TraceEvent("encode", "encode", 0.004, 0.012, 1),  # asked for at 4 ms, while the processor was busy
        TraceEvent("send", "update", 0.012, 0.015, 1, 0, 100),
    ]
    fast = [
        TraceEvent("compute", "gradients", 0.0, 0.003, 1),
        TraceEvent("receive", "update", 0.012, 0.015, 1, 1, 100),
        TraceEvent("compute", "apply", 0.015, 0.015, 1),
        TraceEvent("compute", "gradients", 0.016, 0.020, 2),
    ]
    assert _path({0: fast, 1: slow}, 0, 0.020) == [
        (0, 10, 1, "gradients"),
        (10, 12, 1, "encode"),
        (12, 15, 1, "update"),
        (15, 16, 0, ""),
        (16, 20, 0, "gradients"),
    ]


def test_ranks_that_meet_without_a_message_wait_for_the_last():
    events = {0: [TraceEvent("compute", "a", 0.0, 0.001, 1), TraceEvent("compute", "b", 0.005, 0.007, 2)]}
    events[1] = [TraceEvent("compute", "c", 0.0, 0.005, 1)]
    assert _path(events, 0, 0.007) == [(0, 5, 1, "c"), (5, 7, 0, "b")]


def test_shares_of_a_ring_follow_its_closed_form(tmp_path):
    """6 messages of 10,000 parameters each step: 6 ms of latency, 40 kB and headers at 80 Mbit/s."""
    run = psgdsim.run(SIZED, out=tmp_path / "run")
    found, step = explain(tmp_path / "run"), run.summary["time_s"] / 5
    parts = {bound.what: (bound.part, bound.rounds) for bound in found.bounds}
    assert parts["gradients"] == (pytest.approx(0.014 / step), 0)
    assert parts["latency of messages"] == (pytest.approx(0.006 / step), 0)
    links = next(what for what in parts if what.startswith("links host"))
    assert parts[links] == (pytest.approx(1 - 0.020 / step), 5)
    assert found.rounds == 5


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "fedavg", "client_fraction": 0.25, "local_steps": 1},
        {"kind": "fedbuff", "client_fraction": 0.5, "buffer_size": 8, "local_epochs": 1},
        {"kind": "parameter_server", "sync": "async"},
        {"kind": "parameter_server"},
        {"kind": "ad_psgd"},
    ],
)
def test_the_steps_are_those_of_the_run_if_workers_make_more_or_fewer(strategy, tiny, tmp_path):
    run = psgdsim.run(tiny | {"world_size": 4, "strategy": strategy, "batch_size": 128}, out=tmp_path / "run")
    found = explain(run.folder)
    assert found.rounds == sum(bound.rounds for bound in found.bounds) == run.summary["steps"]
    assert what_if(run.folder, "seed=1").explanation == found


def test_a_command_names_the_slow_rank_and_marks_it_once(tmp_path, capsys):
    slow = {"kind": "fixed_slow_set", "time": "10 ms", "delay": "20 ms", "ranks": [2]}
    psgdsim.run({**SIZED, "compute": slow}, out=tmp_path / "run")
    for _ in range(2):
        with pytest.raises(SystemExit, match="0"):
            main(["explain", str(tmp_path / "run")])
    assert "gradients of rank 2, 3.0 times the others' median" in capsys.readouterr().out
    rows = json.loads((tmp_path / "run" / "trace.json").read_text())["traceEvents"]
    marks = [row for row in rows if row["pid"] == 1_000_000 and row["ph"] == "X"]
    assert sum(row["name"].startswith("gradients") for row in marks) == 5
    assert sum(row["dur"] for row in marks) / 1e6 == pytest.approx(psgdsim.load_run(tmp_path / "run").summary["time_s"])


@pytest.mark.parametrize("change", ["topology.bandwidth=8 Mbit/s", "target_accuracy=0.99"])
def test_what_if_matches_an_actual_run_with_the_override(tiny, tmp_path, change):
    psgdsim.run(tiny, out=tmp_path / "run")
    then = psgdsim.run(tiny, out=tmp_path / "then", overrides=[change]).summary
    found = what_if(tmp_path / "run", change)
    assert (found.seconds, found.steps) == (then["time_s"], then["steps"])
    assert found.explanation == explain(tmp_path / "then")


@pytest.mark.parametrize("change", ["batch_size=4", "world_size=8"])
def test_what_if_compares_samples_per_second_if_a_step_has_more_samples(change, tmp_path, caplog):
    scenario = SIZED | {"compute": SIZED["compute"] | {"rows": 1}}
    runs = [psgdsim.run(scenario, out=tmp_path / str(len(keys)), overrides=keys) for keys in ([], [change])]
    before, after = (run.summary["samples"] / run.summary["time_s"] for run in runs)
    assert f"{after:.4g} samples per second instead of {before:.4g}" in str(what_if(runs[0], change))
    assert "samples" not in str(what_if(runs[0], "topology.latency=5 ms"))
    assert "compute.rows" not in caplog.text


def test_what_if_scales_the_compute_time_with_the_batch(tmp_path):
    run = psgdsim.run(SIZED | {"world_size": 1}, out=tmp_path)
    assert what_if(run, "batch_size=4").seconds == pytest.approx(4 * run.summary["time_s"])


def test_a_run_without_a_timeline_says_what_to_do(tmp_path):
    psgdsim.run({**SIZED, "trace": "steps"}, out=tmp_path / "run")
    with pytest.raises(PsgdsimError, match="trace=full"):
        explain(tmp_path / "run")


def test_the_time_before_a_run_was_resumed_is_no_pause():
    found = explain_record(
        RunTrace({0: [TraceEvent("compute", "gradients", 5.0, 6.0, 6)]}, [StepEnd(0, 6.0)], None, begin=5.0)
    )
    assert (found.seconds, [bound[:3] for bound in found.bounds]) == (1, [("gradients", 1, 1)])


@pytest.mark.parametrize("successor", [{}, {1: [TraceEvent("compute", "gradients", 9.0, 14.0, 2)]}])
def test_the_path_stays_with_the_receiver_of_a_process_whose_events_are_lost(successor):
    survivor = [TraceEvent("compute", "gradients", 0.0, 5.0, 1), TraceEvent("receive", "sum", 7.0, 8.0, 1, 1)]
    found = explain_record(RunTrace({0: survivor, **successor}, [StepEnd(0, 8.0)], None))
    shares = {bound.what: bound.part for bound in found.bounds}
    assert shares == {"gradients": 5 / 8, UNRECORDED: 2 / 8, "messages from rank 1": 1 / 8}


def test_a_cut_timeline_says_which_steps_it_explains(tmp_path):
    run = psgdsim.run({**SIZED, "max_steps": 30}, out=tmp_path / "run")
    found = explain(run.folder)
    assert found.seconds + found.later_seconds == pytest.approx(run.summary["time_s"])
    for text in (str(found), str(what_if(run.folder, "seed=1"))):
        assert all(part in text for part in ("the first 12 of 30 steps", "gradients", "trace=full"))
    assert "first" not in str(what_if(run.folder, "trace=full"))


def test_an_explanation_stands_for_its_run_and_a_what_if_for_none(tmp_path):
    run = psgdsim.run(SIZED, out=tmp_path / "run")
    assert Path(explain(run)) == run.folder
    changed = what_if(run.folder, "seed=1")
    assert "gradients" in changed._repr_html_()
    with pytest.raises(PsgdsimError, match="a what-if, which has no folder"):
        Path(changed.explanation)


def test_the_first_steps_do_not_stand_for_much_longer_ones(tmp_path, monkeypatch):
    slow = {"kind": "slow", "rank": 2, "at": "0.5 s", "for": "100 s", "factor": 100}
    scenario = {**SIZED, "max_steps": 30, "faults": [slow], "compute": {"kind": "constant", "time": "5 ms"}}
    run = psgdsim.run(scenario, out=tmp_path / "run")
    assert "rank 2" in explain(run.folder).bounds[0].what
    monkeypatch.setattr("psgdsim.report.explain.longer_timeline.EXPLAINED_EVENTS", 1)
    found, changed = explain(run.folder), str(what_if(run.folder, "seed=1"))
    assert found.limit is None
    assert all('such as "100x slower" from 0.5' in " ".join(text.split()) for text in (str(found), changed))
    assert all("do not explain this run" in text for text in (str(found), changed))
    assert "cause" not in changed


def test_what_if_warns_of_a_wait_far_past_max_time(tmp_path, caplog):
    crash = {"kind": "crash", "rank": 1, "at": "0.1 s", "restart_after": "100 s"}
    strategy = {"kind": "all_reduce", "on_peer_loss": "drop"}
    run = psgdsim.run({**SIZED, "strategy": strategy, "faults": [crash], "max_time": "1 s"}, out=tmp_path / "run")
    assert "waited for workers" not in caplog.text
    what_if(run.folder, "strategy.on_peer_loss=wait")
    assert [each.levelname for each in caplog.records if "waited for workers" in each.message] == ["WARNING"]
