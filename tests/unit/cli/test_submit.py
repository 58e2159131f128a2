"""`psgdsim submit`, with stand-ins for sbatch and srun."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness.marks import needs_unix

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError
from psgdsim.cli.submit import submit

pytestmark = needs_unix("Slurm")

CASE, OUT = Path("case.yaml"), Path("my run")


def program(name, text):
    Path(name).write_text(f"#!/bin/sh\n{text}\n")
    Path(name).chmod(0o755)


@pytest.fixture(autouse=True)
def _login_node(tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    CASE.write_text(json.dumps(tiny))
    program("sbatch", 'SLURM_CPUS_PER_TASK=2 sh "$2" && echo "17;cluster"')
    program("srun", 'printf "%s\\n" "$PSGDSIM_TOKEN" "$MASTER_PORT $PSGDSIM_PORTS" "$@" > started')


def test_a_job_has_a_task_for_each_rank_and_a_secret_that_is_in_no_file(capsys):
    changes = ["strategy={kind: parameter_server}", "hosts.ranks_per_host=2", "real.port=5600..5609"]
    submit(CASE, out=OUT, overrides=changes, time="1:00:00", sbatch=["--exclusive", "comment=a b"])
    assert capsys.readouterr().out == "17\n"
    script, folder = Path("my run.sbatch").read_text(), OUT.resolve()
    expected = {"ntasks=4", "nodes=2", "ntasks-per-node=2", "time=1:00:00", "exclusive", "comment='a b'"}
    assert expected <= set(re.findall(r"#SBATCH --(.*)", script))
    token, ports, *arguments = Path("started").read_text().splitlines()
    assert re.fullmatch(r"[0-9a-f]{64}", token)
    assert token not in script
    assert ports == "5600 5600..5609"
    run = ["run", f"{folder}.scenario.yaml", "--mode", "real", "--out", str(folder)]
    assert arguments[3:] == ["--cpus-per-task=2", sys.executable, "-m", "psgdsim", *run]
    assert scenario.load(run[1]) == scenario.load(CASE, changes)


def test_a_batch_file_may_only_be_written_and_is_never_overwritten():
    submit(CASE, out=OUT, write_only=True)
    with pytest.raises(PsgdsimError, match=r"my run.sbatch is there already"):
        submit(CASE, out=OUT)
    assert not Path("started").exists()


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({}, "^sbatch: error: invalid partition$"),
        ({"sbatch": ["-N 2"]}, "expected a long option of sbatch"),
        ({"partition": "two\nlines"}, "expected a long option of sbatch"),
        ({"sbatch": ["ntasks=2"]}, "there is a task for each rank"),
    ],
)
def test_a_job_that_is_refused_leaves_nothing(options, error):
    program("sbatch", "echo sbatch: error: invalid partition >&2; exit 1")
    with pytest.raises(PsgdsimError, match=error):
        submit(CASE, out=OUT, **options)
    assert list(Path().glob("my run*")) == []


def test_missing_sbatch_error_suggests_write_only(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path / "nothing"))
    with pytest.raises(PsgdsimError, match=r"sbatch cannot be started here.*--write-only"):
        submit(CASE)


def test_the_same_batch_file_continues_a_run_that_has_checkpoints():
    submit(CASE, out=OUT, overrides=["checkpoint={every: 2 steps}"])
    assert "\nexport PSGDSIM_RESTART=1" in Path("my run.sbatch").read_text()


@pytest.mark.parametrize("name", ["a\ntouch injected #", "a\rb", "a\\b"])
def test_a_line_break_in_a_path_stays_in_the_path(name, monkeypatch, tmp_path):
    (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / name)
    submit(tmp_path / CASE, out=Path("run"), write_only=True)
    subprocess.run(["sh", tmp_path / name / "run.sbatch"], cwd=tmp_path, check=True, timeout=60)
    assert os.fsencode(tmp_path / name / "run") in Path("started").read_bytes()
    assert Path("run.log").exists()
    assert not list(tmp_path.rglob("injected"))
