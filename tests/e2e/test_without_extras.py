"""After the plain installation every command works, or says in one line which extra to install."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from psgdsim.base.libraries.extras import install_command
from psgdsim.cli.app import app

ROOT = Path(__file__).parents[2]

SCENARIO = """\
name: plain
world_size: 2
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 4
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
compute: {kind: constant, time: 1 ms}
max_steps: 2
checkpoint: {every: 2 steps}
"""

WORKING = [
    "init",
    "list data",
    "schema",
    "check s.yaml",
    "run s.yaml --out sim",
    "resume sim --set max_steps=4",
    "status sim",
    "explain sim",
    "sweep s.yaml --set world_size=1,2 --jobs 1 --out sweep",
    "compare sweep",
    "estimate 1B --gpus 16 --method hsdp --out estimate",
    "plan s.yaml --set sweep.seeds=1 --seeds 1 --jobs 1 --out plan",
    "plot sweep -o plot.svg",
    "report sweep -o report.html",
    "show topology s.yaml --out topology.svg",
    "codecs bench --dim 64 --codec top_k",
    "verify network",
    "run s.yaml --mode real --record --out real",
    "replay real",
    "calibrate s.yaml",
    "fidelity s.yaml --repeat 1",
    "doctor",
    "certs certificates node1",
    "submit s.yaml --write-only",
]

NEEDING_AN_EXTRA = {
    "export sim --to tensorboard": "tensorboard",
    "export sim --to mlflow": "mlflow",
    "run s.yaml --track wandb": "wandb",
    "check s.yaml --faults 1": "faults",
    "sweep s.yaml --executor dask --out dask": "dask",
    "run s.yaml --mode real --hosts ray": "ray",
    "check s.yaml --set codec={kind:_compressed,_codec:_{kind:_identity}}": "zstd",
    "check s.yaml --set data={kind:_table,_path:_t.xlsx}": "xlsx",
    "check s.yaml --set data={kind:_text,_tokenizer:_s.yaml}": "tokenizers",
}
"""`_` after a colon or a comma stands for a space within an argument."""

WAITING = {"dashboard", "server", "client", "worker", "relay", "stop"}
"""These wait for other processes. They run the code of `report` and of a real run, so only their help is tried."""

HIDING = """
import sys
from importlib.machinery import PathFinder
class Finder(PathFinder):
    @classmethod
    def find_spec(cls, name, path=None, target=None):
        return None if name in {} else super().find_spec(name, path, target)
sys.meta_path[sys.meta_path.index(PathFinder)] = Finder
"""

DRIVER = """
import contextlib, io, json, re, sys
from psgdsim.cli import main
found = {}
for command in sys.argv[1:]:
    errors = io.StringIO()
    try:
        with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(errors):
            main([re.sub(r"([:,])_", r"\\1 ", word) for word in command.split()])
    except SystemExit as end:
        found[command] = end.code or 0, errors.getvalue()
print(json.dumps(found))
"""


def _modules_of_extras() -> list[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [group for name, group in project["optional-dependencies"].items() if name not in ("docs", "test", "dev")]
    names = {re.split(r"[<>=~!\[ ]", each)[0].lower() for group in extras for each in group}
    modules = {module for module, owners in packages_distributions().items() if names & {*map(str.lower, owners)}}
    return sorted(modules - {"psgdsim"})


def test_every_command_is_tried():
    commands = {each.name or each.callback.__name__ for each in app.registered_commands}
    groups = {each.name for each in app.registered_groups}
    assert commands | groups == {command.split()[0] for command in (*WORKING, *NEEDING_AN_EXTRA)} | WAITING


@pytest.mark.real
@pytest.mark.timeout(900)  # some forty commands, among them a plan and several real runs
def test_commands_work_or_name_their_extra(tmp_path):
    import openpyxl

    hidden = tmp_path / "hidden"  # through sitecustomize, so that child processes lack the extras too
    hidden.mkdir()
    (hidden / "sitecustomize.py").write_text(HIDING.format(_modules_of_extras()))
    (tmp_path / "s.yaml").write_text(SCENARIO)
    openpyxl.Workbook().save(tmp_path / "t.xlsx")
    working = [*WORKING, *(f"{command} --help" for command in sorted(WAITING))]
    ended = subprocess.run(
        [sys.executable, "-c", DRIVER, *working, *NEEDING_AN_EXTRA],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(hidden), str(ROOT)])},
        capture_output=True,
        text=True,
        timeout=880,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    found = json.loads(ended.stdout.splitlines()[-1])
    assert {command: found[command] for command in working if found[command][0]} == {}
    for command, extra in NEEDING_AN_EXTRA.items():
        code, errors = found[command]
        assert code, command
        assert install_command(extra) in errors.splitlines()[0], command
