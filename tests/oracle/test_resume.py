"""A simulated run that is interrupted and goes on has the same files as one that never was, byte for byte."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import small_scenario, star
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.core import run_checkpoints
from psgdsim.runs.results import backup
from psgdsim.sim.run import FEW_GRADIENTS

SCENARIO: dict[str, Any] = small_scenario(
    "interrupted", seed=3, world_size=4, batch_size=4, max_steps=12,
    model={"kind": "mlp", "hidden": [6]}, evaluate={"every": "4 steps"},
    optimizer={"kind": "momentum", "learning_rate": 0.1},
    compute={"kind": "shifted_exponential", "shift": "2 ms", "mean": "5 ms"}, codec_rate="1 GB/s",
    topology=star("100 Mbit/s", "50 us"), checkpoint={"every": "4 steps", "keep": 10},
)  # fmt: skip
"""Compute times are random, and differ between ranks: the clock must be where it was."""

FILES = "steps.csv", "evals.csv", "links.csv", "link_series.csv", "trace.json", "params.npz"

TOP_K = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.1}}

CHANGES: dict[str, dict[str, Any]] = {
    "ring": {},
    "broadcast": {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}, "codec": TOP_K},
    "direct": {"strategy": {"kind": "all_reduce", "algorithm": "direct"}, "codec": TOP_K},
    "several rounds": {"codec": {"kind": "power_sgd", "rank": 2}},
    "buckets": {"strategy": {"kind": "all_reduce", "bucket_size": "1 kB"}},
    "server": {"strategy": {"kind": "parameter_server"}, "codec": TOP_K},
    "shards": {"strategy": {"kind": "parameter_server", "servers": 2}},
    "downlink": {"strategy": {"kind": "parameter_server", "downlink": {"kind": "top_k", "ratio": 0.2}}},
    "gossip": {"strategy": {"kind": "d_psgd"}, "codec": {"kind": "cast", "dtype": "bfloat16"}},
    "push": {"strategy": {"kind": "sgp"}},
    "local": {"strategy": {"kind": "local_sgd", "period": 3, "buffers": "average", "post_local": 5}},
    "slow momentum": {"strategy": {"kind": "slow_mo", "period": 3}},
    "coded": {"strategy": {"kind": "coded_shuffle", "redundancy": 2}},
    "a sum under way": {"strategy": {"kind": "all_reduce", "double_buffer": True}},
    "asynchronous": {"strategy": {"kind": "parameter_server", "sync": "async"}, "codec": TOP_K},
    "gradients given up": {"strategy": {"kind": "parameter_server", "sync": "k_sync", "k": 2}},
    "decisions by numbers": {"strategy": {"kind": "lag"}},
    "a crash": {
        "strategy": {"kind": "parameter_server", "sync": "async", "on_peer_loss": "drop"},
        "faults": [{"kind": "crash", "rank": 1, "at": "20 ms", "restart_after": "30 ms"}],
    },
    "sizes that depend on numbers": {
        "strategy": {"kind": "all_reduce", "algorithm": "broadcast"},
        "codec": {"kind": "qsgd", "levels": 4, "bucket_size": 64, "coding": "elias"},
    },
}


UNSAID: dict[str, Any] = {
    "strategy": {"kind": "demo"},
    "model": {"kind": "softmax_regression"},
    "compute": {"kind": "fixed_slow_set", "time": "1 ms", "delay": "20 ms", "ranks": [2]},
}
"""Other ranks end before rank 0 saves the run."""


def interrupted(whole: Path, after: int) -> Path:
    """Return a copy of a run folder as it was when the run had been saved after a step."""
    part = whole.with_name(f"after-{after}")
    shutil.copytree(whole, part)
    for step in run_checkpoints.saved_steps(part):
        if step > after:
            (part / run_checkpoints.FOLDER / f"step-{step}.safetensors").unlink()
    return part


@pytest.mark.parametrize("name", CHANGES)
def test_resumed_run_is_bit_identical_to_an_uninterrupted_one(name: str, tmp_path: Path) -> None:
    psgdsim.run({**SCENARIO, **CHANGES[name]}, out=tmp_path / "whole")
    part = interrupted(tmp_path / "whole", 8 if name != "ring" else 4)
    again = psgdsim.resume(part)
    assert again.summary["steps"] == 12
    for file in FILES:
        assert (part / file).read_bytes() == (tmp_path / "whole" / file).read_bytes(), file


@pytest.mark.parametrize("name", ["ring", "direct", "server", "downlink", "local"])
def test_the_vectorized_engine_resumes_bit_for_bit(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psgdsim.sim.run.FEW_RANKS", 0)
    scenario = {**SCENARIO, **CHANGES[name], "codec_rate": None, "checkpoint": {"every": "2 steps", "keep": 10}}
    psgdsim.run(scenario | {"checkpoint": None}, out=tmp_path / "unsaved")
    psgdsim.run(scenario, out=tmp_path / "whole")
    part = interrupted(tmp_path / "whole", 6)  # within a round of local SGD
    psgdsim.resume(part)
    twice = interrupted(part, 10)
    assert psgdsim.resume(twice).summary["engine"] == "vectorized"
    for file in FILES:
        assert len({(folder / file).read_bytes() for folder in (tmp_path / "unsaved", part, twice)}) == 1, file


@pytest.mark.parametrize("trace", ["full", "off"])
def test_a_tape_resumes_bit_for_bit(trace: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psgdsim.sim.run.FEW_RANKS", 0)
    scenario, short = {**SCENARIO, **CHANGES["asynchronous"], "codec_rate": None, "trace": trace}, tmp_path / "short"
    psgdsim.run(scenario | {"checkpoint": None}, out=tmp_path / "unsaved")
    psgdsim.run(scenario | {"max_steps": 5}, out=short)
    psgdsim.resume(short, overrides="max_steps=12")
    twice = interrupted(short, 8)
    assert way_of_values(psgdsim.resume(twice).summary) == "tape"
    assert "computed from the start" not in (twice / "log.txt").read_text(encoding="utf-8")
    for file in (file for file in FILES if (tmp_path / "unsaved" / file).exists()):
        assert len({(folder / file).read_bytes() for folder in (tmp_path / "unsaved", short, twice)}) == 1, file


def test_a_vectorized_run_is_extended_also_by_a_time_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psgdsim.sim.run.FEW_RANKS", 0)
    scenario, short = {**SCENARIO, **CHANGES["server"], "codec_rate": None}, tmp_path / "short"
    whole = psgdsim.run(scenario, out=tmp_path / "whole")
    psgdsim.run(scenario | {"max_steps": 5}, out=short)
    assert psgdsim.resume(short, overrides="max_steps=12").summary["params_sha256"] == whole.summary["params_sha256"]
    longer = psgdsim.resume(short, overrides=["max_steps=13", "max_time=100 s"])
    assert (longer.summary["engine"], longer.summary["steps"]) == ("vectorized", 13)
    assert "computed from the start" not in (short / "log.txt").read_text(encoding="utf-8")


@pytest.mark.parametrize(("name", "engine"), [("ring", "vectorized"), ("asynchronous", "tape")])
def test_saving_does_not_change_the_engine(name: str, engine: str, tmp_path: Path) -> None:
    steps = FEW_GRADIENTS // SCENARIO["world_size"] + 1
    saving = {"checkpoint": {"every": "100 steps", "keep": 10}, "evaluate": {"every": None}, "trace": "steps"}
    scenario = {**SCENARIO, **CHANGES[name], **saving, "codec_rate": None, "max_steps": steps}
    scenario["optimizer"] = {"kind": "sgd", "learning_rate": 0.02}  # a run that diverges would magnify the rounding
    unsaved = psgdsim.run(scenario | {"checkpoint": None}, out=tmp_path / "unsaved")
    saved = psgdsim.run(scenario, out=tmp_path / "saved")
    for run in saved, psgdsim.resume(interrupted(saved.folder, 200)):
        assert (way_of_values(run.summary), run.summary["params_sha256"]) == (engine, unsaved.summary["params_sha256"])

    psgdsim.run(scenario | {"max_steps": steps - 1}, out=tmp_path / "short")
    extended = psgdsim.resume(tmp_path / "short", overrides=f"max_steps={steps}")
    assert extended.summary["engine"] == "event-driven"
    assert extended.summary["time_s"] == pytest.approx(unsaved.summary["time_s"], rel=1e-9)
    assert extended.summary["final"]["train_loss"] == pytest.approx(unsaved.summary["final"]["train_loss"], rel=1e-2)
    assert "may round otherwise" in (extended.folder / "log.txt").read_text(encoding="utf-8")


@pytest.mark.parametrize("unsaid", [{}, UNSAID], ids=["plain", "a value that is not in the state"])
def test_extended_run_equals_a_longer_run(unsaid: dict[str, Any], tmp_path: Path) -> None:
    scenario = {**SCENARIO, **unsaid}
    longer = psgdsim.run(scenario, out=tmp_path / "longer")
    psgdsim.run({**scenario, "max_steps": 4}, out=tmp_path / "short")
    psgdsim.resume(tmp_path / "short", overrides="max_steps=8")  # from now on, ranks share no earlier values
    again = psgdsim.resume(tmp_path / "short", overrides="max_steps=12")
    assert again.summary["params_sha256"] == longer.summary["params_sha256"]
    assert again.summary["time_s"] == longer.summary["time_s"]


@pytest.mark.parametrize("end", [{"max_steps": 2}, {"max_time": "1.5 s"}])
def test_extension_undoes_the_averaging_of_a_truncated_round(end: dict[str, Any], tmp_path: Path) -> None:
    """The run ends with a mean after steps 2 and 4, which a new run does not take."""
    scenario = {**SCENARIO, "max_steps": 6, "compute": {"kind": "constant", "time": "1 s"}}
    whole = psgdsim.run({**scenario, "strategy": {"kind": "local_sgd", "period": 9}}, out=tmp_path / "whole")
    psgdsim.run({**scenario, **end, "strategy": {"kind": "local_sgd", "period": 9}}, out=tmp_path / "run")
    for steps in (4, 6):
        again = psgdsim.resume(tmp_path / "run", overrides=[f"max_steps={steps}", "max_time=null"])
    assert again.summary["params_sha256"] == whole.summary["params_sha256"]


def test_steps_that_depend_on_the_end_are_refused(tmp_path: Path) -> None:
    strategy = {"kind": "async_diloco", "period": 9}  # a shorter run has a shorter period
    psgdsim.run({**SCENARIO, "max_steps": 2, "strategy": strategy}, out=tmp_path / "run")
    with pytest.raises(PsgdsimError, match="steps before the checkpoint are not those that were saved"):
        psgdsim.resume(tmp_path / "run", overrides="max_steps=12")
    assert psgdsim.load_run(tmp_path / "run").summary["status"] == "completed"


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("runs") / "run"
    psgdsim.run({**SCENARIO, "max_steps": 4, "world_size": 2}, out=folder)
    return folder


def test_resume_errors_explain_the_cause(run: Path, tmp_path: Path) -> None:
    with pytest.raises(
        PsgdsimError, match="the run has ended after step 4; to continue, let overrides= set epochs or max_steps"
    ):
        psgdsim.resume(run)
    assert psgdsim.load_run(run).summary["status"] == "completed"
    with pytest.raises(
        ScenarioError, match="batch_size: a resumed run keeps its settings; expected a change of checkpoint, "
    ):
        psgdsim.resume(run, overrides=["max_steps=9", "batch_size=3"])
    unsaved = {name: value for name, value in SCENARIO.items() if name != "checkpoint"}
    psgdsim.run({**unsaved, "max_steps": 1, "world_size": 2}, out=tmp_path / "unsaved")
    with pytest.raises(PsgdsimError, match=r"no checkpoint to resume from; .*`checkpoint: .* run the scenario again"):
        psgdsim.resume(tmp_path / "unsaved")


def test_resume_recovers_from_a_kill_after_results_were_set_aside(run: Path, tmp_path: Path) -> None:
    shutil.copytree(run, tmp_path / "run")
    (tmp_path / "run" / "notes.txt").write_text("mine")
    backup.back_up_results(tmp_path / "run")
    assert {path.name for path in (tmp_path / "run").iterdir()} == {"before", "checkpoints", "notes.txt"}
    assert psgdsim.resume(tmp_path / "run", overrides="max_steps=5").summary["steps"] == 5
    assert not (tmp_path / "run" / backup.BACKUP_FOLDER).exists()
    assert (tmp_path / "run" / "notes.txt").exists()


def test_a_damaged_checkpoint_is_passed_over(run: Path, tmp_path: Path) -> None:
    shutil.copytree(run, tmp_path / "run")
    psgdsim.resume(tmp_path / "run", overrides="max_steps=8")
    last = tmp_path / "run" / run_checkpoints.FOLDER / "step-8.safetensors"
    last.write_bytes(last.read_bytes()[:-1])
    said: list[str] = []
    again = psgdsim.resume(tmp_path / "run", overrides="max_steps=9", announce=said.append)
    assert again.summary["steps"] == 9
    assert said[0].endswith("the one before is used")
    assert said[1].endswith("resumes after step 4")
