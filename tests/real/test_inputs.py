"""Machines whose plugin or data is not the coordinator's."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from builders.churn import scenario

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

COMMAND = [sys.executable, "-m", "psgdsim"]
TABLE = "x,label\n" + "".join(f"{i},{i % 2}\n" for i in range(60))
OF_TABLE = {"kind": "table", "path": "table.csv"}
PLUGIN = """
import helper
import numpy as np

import psgdsim

rows = np.loadtxt("table.csv", np.float32, delimiter=",", skiprows=1)
inputs, labels = rows[:, :1] / 60, rows[:, 1].astype(np.int32)
samples = psgdsim.data.Dataset(inputs, labels, inputs, labels, 2)
"""


def run_beside_an_old_copy(folder: Path, old_files: dict[str, str], data: dict = OF_TABLE, **real) -> tuple[int, dict]:
    """Run with one worker, whose folder has some other files; return the exit code and the summary."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    files = {"mine.py": PLUGIN, "helper.py": "", "table.csv": TABLE}
    for machine, own in (("new", files), ("old", files | old_files)):
        (folder / machine).mkdir()
        for name, text in own.items():
            (folder / machine / name).write_text(text, encoding="utf-8")
    given = scenario(
        {"kind": "all_reduce"},
        world_size=1,
        faults=[],
        max_steps=None,
        epochs=1,
        batch_size=8,
        plugins=["mine"],
        model={"kind": "softmax_regression"},
        data=data,
        real={"processes": "manual", "port": port, "heartbeat_timeout": "60 s", **real},
    )
    (folder / "new" / "s.yaml").write_text(json.dumps(given), encoding="utf-8")
    worker = subprocess.Popen([*COMMAND, "worker", "--connect", f"127.0.0.1:{port}"], cwd=folder / "old")
    try:
        start = [*COMMAND, "run", "s.yaml", "--mode", "real", "--out", "run"]
        code = subprocess.run(start, cwd=folder / "new", timeout=200, check=False).returncode
    finally:
        worker.kill()
        worker.wait()
    return code, json.loads((folder / "new" / "run" / "summary.json").read_bytes())


def test_another_plugin_ends_the_run_before_it_is_imported_and_its_file_is_named(tmp_path):
    code, summary = run_beside_an_old_copy(tmp_path, {"helper.py": "open('imported', 'w').close()\n"})
    assert not (tmp_path / "old" / "imported").exists()
    assert (code, summary["steps"]) == (1, 0)
    assert socket.gethostname() in summary["error"]["message"]
    assert "plugin mine (helper.py) differs from the coordinator's" in summary["error"]["message"]


def test_other_data_is_a_warning_and_a_declared_difference_is_none(tmp_path):
    old_files = {"helper.py": "OLD = True\n", "table.csv": TABLE.replace("59,", "61,")}
    code, summary = run_beside_an_old_copy(tmp_path, old_files, may_differ=["mine"])
    [line] = [each for each in summary["remarks"] if "differs" in each]
    assert code == 0
    assert "table.csv differs from the coordinator's; copy it there, or add table.csv to real.may_differ" in line


def test_a_table_that_may_differ_has_its_own_epochs(tmp_path):
    half = TABLE[: TABLE.index("30,")]
    code, summary = run_beside_an_old_copy(tmp_path, {"table.csv": half}, may_differ=["table.csv"])
    assert (code, summary["steps"], summary.get("remarks")) == (0, 24 // 8, None)


@pytest.mark.parametrize(("table", "num_warnings"), [(TABLE, 0), (TABLE.replace("59,", "61,"), 1)], ids=["same", "old"])
def test_data_that_a_plugin_reads_by_itself_is_compared_too(tmp_path, table, num_warnings):
    code, summary = run_beside_an_old_copy(tmp_path, {"table.csv": table}, {"kind": "mine.samples"})
    lines = [each for each in summary.get("remarks", ()) if "differs" in each]
    assert (code, len(lines)) == (0, num_warnings)
    assert all("add mine.samples to real.may_differ" in line for line in lines)
