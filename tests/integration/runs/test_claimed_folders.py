"""One command writes a folder at a time, and none replaces a file of the user or its own input."""

from __future__ import annotations

import json
import os
import socket
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import numpy as np
import pytest
from builders.scenarios import sized_scenario, small_scenario, star
from harness.commands import exit_code
from harness.marks import needs_unix

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io import file_list
from psgdsim.report.fidelity import pairs
from psgdsim.report.html import index
from psgdsim.runs import preflight, worker
from psgdsim.runs.results.claim import LOCK_FILE, claim_folder, is_claimed

SIZED = sized_scenario(topology=star("1 Gbit/s", "1 ms"))
IN_USE = "another command is still running in this folder"
MINE = b"name,value\nmeasured on Monday,3\n"


@pytest.fixture(autouse=True)
def _in_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("psgdsim.runs.results.claim.RELEASE_TIMEOUT", 0.0)
    Path("sized.yaml").write_text(json.dumps(SIZED))


def contents(folder: str) -> dict[str, bytes]:
    files = (path for path in Path(folder).rglob("*") if path.is_file())
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in files}


def test_of_simultaneous_claims_exactly_one_succeeds():
    start, end = Barrier(6, timeout=30), Barrier(6, timeout=30)

    def claim(_) -> bool:
        start.wait()
        try:
            with claim_folder(Path("out")):
                end.wait()
        except PsgdsimError:
            end.wait()
            return False
        return True

    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(claim, range(6))) == [False] * 5 + [True]
    assert contents("out") == {}


COMMANDS = {
    "run": lambda: psgdsim.run(SIZED, out="out"),
    "real run": lambda: psgdsim.run(small_scenario(), mode="real", out="out"),
    "worker": lambda: worker.execute_request(worker.RunRequest("", "", "sim", "out"), psgdsim.scenario.read(SIZED)),
    "resume": lambda: psgdsim.resume("out"),
    "sweep": lambda: psgdsim.sweep(SIZED, {"seed": [1]}, out="out", jobs=1),
    "plan": lambda: psgdsim.plan(small_scenario(max_steps=40), target=0.5, out="out", jobs=1),
    "fidelity": lambda: pairs.compare(small_scenario(), out="out"),
}


@pytest.mark.parametrize("command", COMMANDS)
def test_a_claimed_folder_is_refused_and_left_alone(command):
    with claim_folder(Path("out")):
        with pytest.raises(PsgdsimError, match=f"^out: {IN_USE}"):
            COMMANDS[command]()
        assert [path.name for path in Path("out").iterdir()] == [LOCK_FILE]
        assert is_claimed(Path("out"))


def test_a_run_has_claimed_its_folder_at_each_stage():
    claims = []
    psgdsim.run(small_scenario(), out="out", stage=lambda _: claims.append(is_claimed(Path("out"))))
    assert set(claims) == {True}
    assert not Path("out", LOCK_FILE).exists()


def test_a_run_that_completes_between_the_check_and_the_claim_is_kept(monkeypatch):
    check, finished = preflight.check, {}

    def check_and_lose(*arguments):
        checked = check(*arguments)
        monkeypatch.setattr(preflight, "check", check)
        psgdsim.run(SIZED | {"seed": 2}, out="out")
        finished.update(contents("out"))
        return checked

    monkeypatch.setattr(preflight, "check", check_and_lose)
    with pytest.raises(PsgdsimError, match="not empty; a run never overwrites"):
        psgdsim.run(SIZED | {"seed": 1}, out="out")
    assert contents("out") == finished
    assert psgdsim.load_run("out").summary["seed"] == 2


def test_the_lock_of_a_killed_command_blocks_nothing():
    Path("out").mkdir()
    Path("out", LOCK_FILE).write_text(json.dumps({"machine": socket.gethostname()}))
    assert psgdsim.run(SIZED, out="out").summary["status"] == "completed"


def test_a_refused_run_leaves_nothing_behind():
    Path("table.csv").write_text("x,y\n1,2\n")
    with pytest.raises(PsgdsimError, match="expected two classes or more"):
        psgdsim.run(small_scenario(data={"kind": "table", "path": "table.csv"}), out="new/deep/out")
    assert not Path("new").exists()


@pytest.mark.parametrize(
    ("command", "name"),
    [
        *(("sweep", name) for name in ("sweep.csv", "sweep.parquet", "plan.json")),
        *(("plan", name) for name in ("plan.txt", "plan.csv", "plan.pdf", "winner.yaml", "answer.json")),
    ],
)
def test_a_file_of_the_user_is_not_replaced(command, name):
    Path("out").mkdir()
    Path("out", name).write_bytes(MINE)
    with pytest.raises(PsgdsimError, match=f"{name}: psgdsim has not written this file, and would replace it"):
        COMMANDS[command]()
    assert contents("out") == {name: MINE}


def test_a_sweep_takes_no_folder_of_the_user_for_a_run():
    Path("out/seed=1").mkdir(parents=True)
    Path("out/seed=1/log.txt").write_bytes(MINE)
    runs = psgdsim.sweep(SIZED, {"seed": [1, 2]}, out="out", jobs=1).runs
    assert [run.summary["seed"] for run in runs] == [1, 2]
    assert contents("out/seed=1") == {"log.txt": MINE}


def test_a_sweep_does_not_write_into_a_run():
    psgdsim.run(SIZED, out="out")
    before = contents("out")
    with pytest.raises(PsgdsimError, match="out: holds a single run"):
        COMMANDS["sweep"]()
    assert contents("out") == before


def test_a_sweep_keeps_its_table_if_the_user_has_edited_it():
    COMMANDS["sweep"]()
    table = Path("out/sweep.csv")
    original = table.read_bytes()
    table.write_bytes(original + b"my notes\n")
    assert len(COMMANDS["sweep"]().reused) == 1
    assert table.read_bytes() == original
    assert Path("out/sweep.changed1.csv").read_bytes() == original + b"my notes\n"


def test_a_sweep_without_lists_of_files_is_continued():
    COMMANDS["sweep"]()
    for listing in Path("out").rglob(file_list.FILE):
        listing.unlink()
    again = psgdsim.sweep(SIZED, {"seed": [1, 2]}, out="out", jobs=1)
    assert (len(again.reused), len(again.runs)) == (1, 2)


OUTPUTS = {
    "report.html": "report run",
    "named.html": "report run -o named.html",
    "breakdown.svg": "plot run --kind breakdown",
    "plot.png": "plot run --kind breakdown -o plot.png",
    "plot.pdf": "plot run --kind breakdown -o plot.pdf",
    "numbers.csv": "plot run --kind breakdown --csv numbers.csv",
    "sized-topology.png": "show topology sized.yaml",
    "codecs.json": "codecs bench --codec sign --dim 64 --json codecs.json",
    "machine.yaml": "calibrate sized.yaml --from times.csv -o machine.yaml",
}


@pytest.mark.parametrize("name", OUTPUTS)
def test_a_command_replaces_its_earlier_output_and_no_other_file(name, capsys):
    psgdsim.run(SIZED, out="run")
    Path("times.csv").write_text("workers,step [s]\n1,1.0\n2,1.2\n")
    command = OUTPUTS[name]
    assert [exit_code(command), exit_code(command)] == [0, 0]
    Path(name).write_bytes(MINE)
    assert exit_code(command) == 1
    assert f"{name}: exists, and may be your own file" in " ".join(capsys.readouterr().err.split())
    assert Path(name).read_bytes() == MINE


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("report run -o run/summary.json", "got a file of a run or a sweep"),
        ("plot run --kind breakdown --csv run/evals.csv", "got a file of a run or a sweep"),
        ("calibrate sized.yaml -o sized.yaml", "would replace its own input"),
        ("show topology sized.yaml --out sized.yaml", "would replace its own input"),
    ],
)
def test_a_command_replaces_neither_a_result_nor_its_input(command, message, capsys):
    psgdsim.run(SIZED, out="run")
    before = contents(".")
    assert exit_code(command) == 1
    assert message in " ".join(capsys.readouterr().err.split())
    assert contents(".") == before


@needs_unix("pipes and links")
def test_an_output_goes_into_a_pipe_and_through_a_link():
    run = psgdsim.run(SIZED, out="run")
    Path("link.csv").symlink_to("target.csv")
    os.mkfifo("pipe.csv")
    with os.fdopen(os.open("pipe.csv", os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        for name in ("link.csv", "pipe.csv"):
            psgdsim.plot(run, kind="breakdown", csv=name)
        assert pipe.read() == Path("target.csv").read_bytes()
    assert Path("target.csv").read_text().startswith("curve,")
    assert (Path("link.csv").is_symlink(), Path("pipe.csv").is_fifo()) == (True, True)


def test_a_plot_in_python_replaces_no_file_of_the_user():
    Path("mine.svg").write_bytes(MINE)
    with pytest.raises(PsgdsimError, match=r"mine\.svg: exists, and may be your own file"):
        psgdsim.run(SIZED, out="run").plot("breakdown", out="mine.svg")
    assert Path("mine.svg").read_bytes() == MINE


@pytest.mark.real
def test_an_interrupted_comparison_can_be_repeated(monkeypatch):
    scenario = small_scenario(world_size=2, max_steps=8, compute={"kind": "constant", "time": "1 ms"})

    def interrupt_real_runs(*arguments, **options):
        if options.get("mode") == "real":
            raise KeyboardInterrupt
        return psgdsim.run(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(pairs, "run", interrupt_real_runs)
        with pytest.raises(KeyboardInterrupt):
            pairs.compare(scenario, repeat=1, out="out")
    first = contents("out/sim")
    pairs.compare(scenario, repeat=1, out="out")
    assert [psgdsim.load_run(f"out/{name}").summary["steps"] for name in ("sim", "real-1")] == [8, 8]
    assert contents("out/outdated/sim") == first


@pytest.fixture
def usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def modes(*paths: Path) -> set[int]:
    return {stat.S_IMODE(path.stat().st_mode) for path in paths}


@needs_unix("permissions")
@pytest.mark.usefixtures("usual_umask")
def test_the_copy_of_data_is_private_and_the_status_is_as_readable_as_the_results():
    inputs, seen = np.random.default_rng(0).normal(size=(40, 3)), set()

    def look(*_):
        seen.update(modes(*Path("out").glob("live/*.*"), Path("out", LOCK_FILE)))
        assert Path("out/live/status.json").exists()

    psgdsim.run(small_scenario(without=["data"]), data=(inputs, inputs[:, 0] > 0), out="out", progress=look)
    assert modes(Path("runs/data")) == {0o700}
    assert modes(*Path("runs/data").iterdir()) == {0o600}
    assert seen == modes(*Path("out").iterdir()) == {0o644}


def test_a_private_folder_does_not_hide_the_runs_beside_it(monkeypatch):
    def as_a_colleague(path, **options):
        if Path(path).parent.name == "data":
            raise PermissionError(13, "Permission denied", str(path))
        return own_stat(path, **options)

    psgdsim.run(SIZED, out="runs/later")
    Path("runs/data").mkdir()
    own_stat = os.stat
    monkeypatch.setattr(os, "stat", as_a_colleague)
    assert list(index.find_folders(Path("runs"))) == ["later"]
