"""What is on the disk while a run is under way, and after it was killed."""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.base.system import signals
from psgdsim.core import run_checkpoints
from psgdsim.runs.results import append, live
from psgdsim.runs.results.append import AppendOnlyTable, StatusFile
from psgdsim.runs.results.liveness import is_alive

MANY = {"trace": "steps", "world_size": 33, "max_steps": 40}  # what is put off comes after some steps
SERVER = {"kind": "parameter_server", "sync": "async"}

# Each engine keeps its rows in its own manner.
ENGINES: dict[str, tuple[str, dict[str, Any]]] = {
    "ring": ("event-driven", {}),
    "exact": ("event-driven", {"execution": "exact"}),
    "server": ("event-driven", {"strategy": SERVER, "max_steps": 12}),
    "gossip": ("event-driven", {"strategy": {"kind": "d_psgd"}}),
    "local steps": ("event-driven", {"strategy": {"kind": "local_sgd", "period": 2}}),
    "few rows kept": ("event-driven", {"trace": "off"}),
    "vectorized": ("vectorized", MANY),
    "vectorized, few rows kept": ("vectorized", {**MANY, "trace": "off"}),
    "tape": ("tape", {**MANY, "strategy": SERVER, "max_steps": 66}),
}


@pytest.fixture
def _write_always(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a run write what it has after every step, whatever that takes."""
    monkeypatch.setattr(live, "WRITE_INTERVAL", 0.0)
    monkeypatch.setattr(live, "INITIAL_BUDGET", 1e9)


def rows_of(table: Mapping[str, Any]) -> set[tuple[Any, ...]]:
    names = ("rank", "step", "time", "loss", "bytes") if "rank" in table else ("time", "step", "model", "train_loss")
    return {tuple(np.nan_to_num(values, nan=-1.0).tolist()) for values in zip(*(table[n] for n in names), strict=True)}


@pytest.mark.usefixtures("_write_always")
@pytest.mark.parametrize("case", ENGINES)
def test_a_run_can_be_opened_while_it_is_under_way(case: str, tiny: dict[str, Any], tmp_path: Path) -> None:
    engine, changes = ENGINES[case]
    scenario = {**tiny, "batch_size": 2, "evaluate": {"every": "1 step"}, **changes}
    seen: list[psgdsim.RunResult] = []

    def look(_time: float, step: int, *_: object) -> None:
        if step == scenario["max_steps"]:
            seen.append(psgdsim.load_run(tmp_path / "run"))
            assert len(seen[0].steps["step"]) + len(seen[0].evals["step"])  # read while they are there

    run = psgdsim.run(scenario, out=tmp_path / "run", progress=look)
    assert way_of_values(run.summary) == engine
    meanwhile = seen[0]
    assert meanwhile.summary["status"] == "running"
    assert 0 < meanwhile.summary["steps"] < run.summary["steps"] == meanwhile.summary["last_step"]
    assert 0 < meanwhile.summary["bytes"]["total"] < run.summary["bytes"]["total"]
    assert rows_of(meanwhile.steps) < rows_of(run.steps)
    assert rows_of(meanwhile.evals) < rows_of(run.evals)
    assert not (tmp_path / "run" / "live").exists()


@pytest.mark.real
@pytest.mark.usefixtures("_write_always")
@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, SERVER])
def test_a_real_run_can_be_opened_while_it_is_under_way(strategy: Any, tiny: dict[str, Any], tmp_path: Path) -> None:
    stages: list[str] = []
    seen: list[psgdsim.RunResult] = []

    def look(_time: float, _step: int, _last_step: float, _loss: float | None, nbytes: int) -> None:
        meanwhile = psgdsim.load_run(tmp_path / "run")
        if len(meanwhile.steps["step"]) and len(meanwhile.evals["step"]) and not seen:
            assert meanwhile.summary["bytes"]["total"] <= nbytes
            seen.append(meanwhile)
            signal.raise_signal(signal.SIGINT)

    scenario = {**tiny, "max_steps": 10**6, "evaluate": {"every": "10 steps"}, "strategy": strategy}
    with pytest.raises(Interrupted) as raised:
        psgdsim.run(scenario, mode="real", out=tmp_path / "run", progress=look, stage=stages.append)
    run = raised.value.run
    assert [stage.split()[0] for stage in stages] == ["reading", "starting", "compiling", "training", "saving"]
    assert rows_of(seen[0].steps) < rows_of(run.steps)
    assert rows_of(seen[0].evals) <= rows_of(run.evals)


@pytest.mark.parametrize("case", ["ring", "server", "vectorized", "tape"])
def test_an_interrupted_run_has_all_its_evaluations(case: str, tiny: dict[str, Any], tmp_path: Path) -> None:
    def interrupt(_time: float, step: int, *_: object) -> None:
        if step == 5:
            signal.raise_signal(signal.SIGINT)

    scenario = {**tiny, "batch_size": 2, "evaluate": {"every": "1 step"}, **ENGINES[case][1], "max_steps": 1000}
    with pytest.raises(Interrupted) as raised:
        psgdsim.run(scenario, out=tmp_path / "run", progress=interrupt)
    run = raised.value.run
    assert set(run.evals["step"]) >= set(range(1, 5))


def test_a_killed_run_can_be_opened(tmp_path: Path) -> None:
    code = """if True:
        import pathlib, sys
        from psgdsim.base.system import signals
        from psgdsim.runs.results.live import LiveResultsWriter
        live = LiveResultsWriter(pathlib.Path(sys.argv[1]), {"scenario": "killed"})
        live.add_line("said before")
        live._steps.add_rows([{"rank": 0, "step": 1, "loss": 0.5}, {"rank": 1, "step": 1, "version": 7}])
        live._steps.flush()
        signals.exit_by_signal(signals.KILL)
    """
    done = subprocess.run([sys.executable, "-c", code, str(tmp_path)], check=False)
    assert signals.signed_exit_code(done.returncode) == -signals.KILL
    run = psgdsim.load_run(tmp_path)
    assert (run.summary["status"], run.summary["scenario"]) == ("killed", "killed")
    assert run.steps["rank"].tolist() == [0, 1]
    assert run.steps["version"].tolist()[1] == 7
    assert (tmp_path / "live" / "log.txt").read_text(encoding="utf-8") == "said before\n"
    with pytest.raises(PsgdsimError, match=r"params\.npz: no such file: the run was killed before its end"):
        _ = run.params
    with pytest.raises(FileNotFoundError):
        _ = run.links
    assert (run.summary["steps"], run.summary["final"]["train_loss"]) == (0, None)
    with pytest.raises(PsgdsimError, match=r"^seconds: not known of run 'killed', which is killed: it has not ended$"):
        run.summary["seconds"]


@pytest.mark.usefixtures("_write_always")
def test_run_continues_and_warns_once_without_disk_space_for_live_results(
    tiny: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = append.shutil.disk_usage(tmp_path)
    monkeypatch.setattr(append.shutil, "disk_usage", lambda _: usage._replace(free=100))
    said: list[str] = []
    run = psgdsim.run(tiny, out=tmp_path / "run", announce=said.append)
    assert run.summary["steps"] == 4
    assert said == [f"{tmp_path / 'run'}: no disk space for live results; the run continues"]


# --- what writing may take ------------------------------------------------------------------------------------


class Steps:
    """A run that ends a thousand steps per second, on a clock on which writing each row takes 50 us."""

    def __init__(self) -> None:
        self.now, self._num_told = 0.0, 0

    @property
    def num(self) -> int:
        return int(1000 * self.now)

    def state(self) -> dict[str, Any]:
        return {"steps": self.num}

    def evals(self) -> list[dict[str, Any]]:
        return []

    def num_rows(self) -> int:
        return self.num - self._num_told

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        begin, self._num_told = self._num_told, self.num
        for step in range(begin + 1, self._num_told + 1):
            if step % every == 0:
                self.now += 50e-6
                yield {"rank": 0, "step": step}


def test_writing_takes_a_hundredth_of_the_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run = Steps()
    monkeypatch.setattr(live, "monotonic", lambda: run.now)
    journal = live.LiveResultsWriter(tmp_path, {})
    for _ in range(100):
        run.now += 1.0
        assert journal.is_due
        journal.write(run)
        assert not journal.is_due
    assert 0.001 < journal.seconds / run.now < 0.01
    loaded = psgdsim.load_run(tmp_path)
    every = loaded.summary["rows_of_every"]
    assert every in (8, 16, 32)
    assert set(range(every, run.num - 10, every)) <= set(loaded.steps["step"])
    journal.end()


# --- files that grow ------------------------------------------------------------------------------------------


def test_status_file_is_rewritten_in_place_and_shows_if_its_writer_lives(tmp_path: Path) -> None:
    note = StatusFile(tmp_path / "note", "a long text\n")
    note.write("short\n")
    assert (tmp_path / "note").read_text(encoding="utf-8").rstrip() == "short"
    assert is_alive(tmp_path / "note")
    note.close()
    assert not is_alive(tmp_path / "note")


@pytest.mark.skipif(os.name == "nt", reason="Windows cannot rename an open file")
def test_status_file_appears_only_after_its_content_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write, was_there = StatusFile.write, []

    def look_and_write(note: StatusFile, text: str) -> None:
        was_there.append(note.path.exists())
        write(note, text)

    monkeypatch.setattr(StatusFile, "write", look_and_write)
    journal = live.LiveResultsWriter(tmp_path, {})
    assert was_there == [False]
    assert psgdsim.load_run(tmp_path).summary["status"] == "running"
    journal.end()


def test_a_restarted_run_replaces_the_checkpoints_of_its_first_attempt(tmp_path: Path) -> None:
    journal = live.LiveResultsWriter(tmp_path, {}, num_checkpoints=2)
    for step in (8, 9):
        journal.save(run_checkpoints.RunState(step, {}, []))
    journal.protected_steps.add(8)
    journal.discard_results()
    assert run_checkpoints.saved_steps(tmp_path) == [8, 9]
    journal.save(run_checkpoints.RunState(3, {}, []))
    assert run_checkpoints.saved_steps(tmp_path) == [3, 8]
    journal.end()


def test_partly_written_row_is_rolled_back_and_retried_at_the_next_flush(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = AppendOnlyTable(tmp_path / "a.csv", ["step", "loss"])
    write, lengths = os.write, itertools.chain([3], itertools.repeat(None))
    monkeypatch.setattr(append.os, "write", lambda handle, data: write(handle, data[: next(lengths)]))
    table.add_rows([{"step": 1, "loss": 0.5}])
    table.flush()
    assert table.error is not None
    assert (tmp_path / "a.csv").read_text(encoding="utf-8") == "step,loss\n"
    table.add_rows([{"step": 2}])
    table.flush()
    assert (tmp_path / "a.csv").read_text(encoding="utf-8") == "step,loss\n1,0.5\n2,\n"
    table.close()


def test_a_new_column_is_empty_in_the_rows_before(tmp_path: Path) -> None:
    table = AppendOnlyTable(tmp_path / "a.csv", ["step"])
    table.add_rows([{"step": 1}])
    table.flush()
    table.add_rows([{"step": 2, "version": 5}])
    table.flush()
    assert (tmp_path / "a.csv").read_text(encoding="utf-8") == "step,version\n1,\n2,5\n"
    table.close()
