"""Results as data frames and as Parquet: units in the names of columns, numbers as numbers, nothing as nothing."""

from __future__ import annotations

import math
import sys
from pathlib import Path

import pytest
from builders.finished_run import write_run
from pyarrow import parquet

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.runs.results.frames import write_parquet
from psgdsim.runs.sweeps import load_sweep

TABLE = 'world_size,overlap,codec,time_s,test_accuracy,error\n4,true,,1.5,,\n8,,{kind: cast},,,"a,\nb"\n'


def test_runs_and_comparisons_are_data_frames(tmp_path: Path) -> None:
    folder = write_run(tmp_path / "run")
    frames = psgdsim.load_run(folder).to_pandas()
    assert {name: list(frame)[:5] for name, frame in frames.items()} == {
        "steps": ["rank", "step", "time_s", "loss", "bytes"],
        "evals": ["time_s", "step", "model", "train_loss", "test_loss"],
        "links": ["name", "bytes", "utilisation", "queue_mean", "queue_max"],
        "link_series": ["start_s", "end_s", "name", "bytes", "utilisation"],
    }
    assert frames["steps"].groupby("rank").bytes.max().tolist() == [300, 300]
    compared = psgdsim.compare(folder).to_pandas()
    assert compared["time [s]"].tolist() == [3.1]
    assert math.isnan(compared["time [s] ±"][0])


def test_a_run_is_shown_in_one_line(tmp_path: Path) -> None:
    run = psgdsim.RunResult(Path("a"), {"status": "completed", "time_s": 1 / 3, "final": {"test_accuracy": 0.9}})
    assert repr(run) == "RunResult(folder='a', status='completed', time_s=0.333333, test_accuracy=0.9)"
    (tmp_path / "sweep.csv").write_text(TABLE)
    with pytest.raises(PsgdsimError, match=r"no run here: .*; it is a sweep: .* psgdsim\.load_sweep\("):
        psgdsim.load_run(tmp_path)
    with pytest.raises(PsgdsimError, match="no run here"):
        psgdsim.load_run(tmp_path / "sweep.csv")


def test_parquet_has_the_types_of_what_is_written(tmp_path: Path) -> None:
    write_parquet(tmp_path / "a.parquet", TABLE)
    table = parquet.read_table(tmp_path / "a.parquet")
    assert list(map(str, table.schema.types)) == ["int64", "bool", "string", "double", "double", "string"]
    assert list(table.to_pylist()[1].values()) == [8, None, "{kind: cast}", None, None, "a,\nb"]


def test_a_sweep_is_a_data_frame(tmp_path: Path) -> None:
    (tmp_path / "sweep.csv").write_text("world_size,status,error,folder\n4,completed,,a\n8,failed,lost,b\n")
    frame = load_sweep(tmp_path).to_pandas()
    assert frame.world_size.tolist() == [4, 8]
    assert frame.error.isna().tolist() == [True, False]


def test_missing_pandas_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pandas", None)
    (tmp_path / "evals.csv").write_text("time,step,train_loss,test_loss,test_accuracy\n0.5,1,,,\n")
    with pytest.raises(PsgdsimError, match=r'^to_pandas needs pandas: .* install .*"pandas>=[\d.]+" -r '):
        psgdsim.RunResult(tmp_path, {}).to_pandas()
