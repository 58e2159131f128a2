"""The section `script` of a scenario."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest
from builders.script_records import script_scenario

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.runs.results.identity import compute_identity
from psgdsim.runs.script_runs.workload import ScriptWorkload
from psgdsim.scenario import from_dict
from psgdsim.scenario.script import visible_gpu, visible_memory
from psgdsim.scripts import recording

TEXT = """name: mine
world_size: 4
script: {path: train.py, args: [--lr, 1e-3, --seed, 007, --compile, false, "a b"]}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 5 ms}
"""


def test_a_script_takes_the_place_of_four_parts_and_needs_no_stop_rule():
    found = scenario.loads(TEXT)
    assert found.script.args == ("--lr", "1e-3", "--seed", "007", "--compile", "false", "a b")
    assert not re.search("^(model|data|optimizer|strategy):", scenario.dump(found), re.MULTILINE)
    assert scenario.loads(scenario.dump(found)) == found


def test_arguments_may_be_one_line():
    found = scenario.loads(TEXT, overrides=["script.args=--name 'a b' --lr=0.1"])
    assert found.script.args == ("--name", "a b", "--lr=0.1")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("model={kind: mlp}", "expected either script or model; got both"),
        ("codec={kind: sign}", "codec: expected none with a script: it compresses by itself"),
        ("epochs=3", "epochs: expected none with a script"),
        ("checkpoint={every: 5 steps}", "it cannot be resumed"),
        ("faults=[{kind: crash, rank: 1, at: 1 s}]", "expected a fault that only delays.*got crash"),
        ("evaluate.metrics=[f1]", "calls psgdsim.log"),
        ("compute={kind: flops, device: a100, tokens: 5}", "whose own operations are counted"),
        ("script.module=train", "expected either path or module; got both"),
        ("script.path=null", "required: the file of the script"),
        ("script.nproc_per_node=3", r"expected a divisor of world_size \(4\); got 3"),
        ("script.args=[[1]]", "expected a list of words and numbers"),
        ("script.args=--name 'a", "every quotation mark is closed"),
    ],
)
def test_settings_unsupported_with_a_script_are_refused(change, message):
    with pytest.raises(ScenarioError, match=message):
        scenario.loads(TEXT, overrides=[change])


def test_a_script_is_found_beside_its_scenario_and_its_files_are_in_the_fingerprint(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job").mkdir()
    files = {"job/train.py": "import net", "job/net.py": "", "job/other.py": "", "small.toml": "", "notes.txt": ""}
    for name, text in files.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    (tmp_path / "job/mine.yaml").write_text(TEXT, encoding="utf-8")
    found = scenario.load("job/mine.yaml", ["script.args=--config=small.toml notes.txt"])
    assert found.script.path == "job/train.py"
    counted = []
    for name, text in files.items():
        before = compute_identity(found, "sim").key
        (tmp_path / name).write_text(text + "\n# changed", encoding="utf-8")
        counted += [name] * (compute_identity(found, "sim").key != before)
    assert counted == ["job/train.py", "job/net.py", "small.toml"]


def test_more_ranks_than_memory_holds_are_refused(monkeypatch):
    monkeypatch.setattr(recording, "machine_memory", lambda: 4e9)
    recording.check_memory(18)
    with pytest.raises(ScenarioError, match=r"expected at most 18.*got 19: lower world_size, or.*script.values: false"):
        recording.check_memory(19)


def test_log_does_nothing_by_itself_and_imports_no_library():
    code = "import sys, psgdsim; psgdsim.log(a=1); print({'jax', 'numpy', 'torch', 'pydantic'} & sys.modules.keys())"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "set()\n"


@pytest.mark.parametrize(
    ("script", "compute", "expected"),
    [
        ({}, {"kind": "flops", "device": "v100"}, ("Tesla V100-SXM2-32GB", 32 * 2**30)),
        ({}, {"kind": "flops", "device": "a100", "memory": "40 GiB"}, ("NVIDIA A100-SXM4-80GB", 40 * 2**30)),
        ({}, {"kind": "constant", "time": "1 s"}, ("NVIDIA A100-SXM4-80GB", 80 * 2**30)),
        ({"device": "gpu"}, {"kind": "measured"}, ("NVIDIA A100-SXM4-80GB", 80 * 2**30)),
        ({}, {"kind": "measured"}, None),
        ({"device": "cpu"}, {"kind": "flops", "device": "v100"}, None),
    ],
)
def test_a_script_sees_the_gpu_of_compute_and_runs_share_a_record_only_with_the_same(script, compute, expected):
    given = script_scenario("train.py", compute=compute)
    resolved = from_dict(given | {"script": given["script"] | script})
    gpu = visible_gpu(resolved)
    assert (gpu and (gpu.name, visible_memory(resolved))) == expected
    assert ScriptWorkload(resolved, "sim").value_settings()["gpu"] == (expected and [*expected])
