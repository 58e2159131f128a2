"""Recorded real runs end with the same bits when they are replayed; what differs or is missing is named."""

import json
import shutil

import pytest
from builders.finished_run import accept_edits
from builders.scenarios import SMALL
from typer.testing import CliRunner

import psgdsim
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.cli.app import app
from psgdsim.real import record_format
from psgdsim.runs.replay import Divergence

pytestmark = pytest.mark.real

BASE = {**SMALL, "world_size": 2, "plugins": ["rank_plugins.unruly"]}


@pytest.fixture(scope="module")
def crashed(tmp_path_factory, template):
    folder = tmp_path_factory.mktemp("crashed")
    scenario = {**BASE, "strategy": {"kind": "crashing_once", "mark": str(folder / "mark")}, "codec": {"kind": "qsgd"}}
    return psgdsim.run(scenario, mode="real", out=folder / "run", overrides=["real.record=hashes", "real.restarts=1"])


@pytest.fixture
def copy(crashed, tmp_path):
    return shutil.copytree(crashed.folder, tmp_path / "copy")


def change(folder, *overrides):
    path = folder / "scenario.yaml"
    path.write_text(psgdsim.scenario.dump(psgdsim.scenario.load(path, overrides)))
    accept_edits(folder)


def test_a_crash_and_a_rejoin_are_replayed(crashed):
    found = psgdsim.replay(crashed.folder)
    assert found.params_sha256 == crashed.summary["params_sha256"]
    assert (found.kernels["apply"], found.num_hashed) == (40, sum(found.kernels.values()))
    fates = [(each.rank, each.incarnation, each.status) for each in found.processes]
    assert fates == [(0, 1, "ended"), (1, 1, "record ends"), (1, 2, "ended"), (2, 1, "ended")]


def test_replay_until_a_step_reproduces_its_evaluation(crashed):
    for step, loss in zip(crashed.evals["step"], crashed.evals["train_loss"], strict=True):
        found = psgdsim.replay(crashed.folder, until=step)
        assert (found.step, found.metrics[0]["train_loss"], found.is_complete) == (step, loss, False)
        [wait] = [wait for wait in found.processes[-1].waits if wait.call == "checkpoint"]
        assert wait.variables["step"] == step


def test_replay_command_prints_the_hash_and_rank_states(crashed):
    def printed(*options):
        return CliRunner().invoke(app, ["replay", str(crashed.folder), *options], catch_exceptions=False).stdout

    assert f"{crashed.summary['params_sha256'][:16]}, those of the run" in printed()
    assert "rank 2, after its step 3: " in printed("--until", "3")
    assert json.loads(printed("--until", "3", "--json"))["kernels"]["apply"] == 6
    assert "add --mode real" in str(CliRunner().invoke(app, ["run", "ring_8nodes", "--record"]).exception)


def test_a_divergence_names_update_rank_and_array(copy):
    path = record_format.record_files(copy)[2, 1]
    entries = list(record_format.read(path))
    _, *updates = [entry for entry in entries if entry.call == "compute" and len(entry.answer) == 4]
    updates[6].answer[1] ^= 1
    path.write_bytes(record_format.encode_chunk(entries))
    with pytest.raises(Divergence, match=r"at rank 2, step 4: update 7 of kernel 'apply', array params/.*weight: exp"):
        psgdsim.replay(copy)


def test_divergence_without_kernel_hashes_names_the_message(copy):
    for path in record_format.record_files(copy).values():
        entries = list(record_format.read(path))
        for entry in entries:
            entry.answer = None if entry.call == "compute" else entry.answer
        path.write_bytes(record_format.encode_chunk(entries))
    change(copy, "optimizer.learning_rate=0.2")
    with pytest.raises(Divergence, match="message 'pull' from rank 2 has another checksum"):
        psgdsim.replay(copy)


def test_replay_detects_a_changed_strategy(copy):
    change(copy, "strategy={kind: lag}")
    path = record_format.record_files(copy)[2, 1]
    path.write_bytes(
        record_format.encode_chunk([next(record_format.read(path))])
    )  # or the server might be first to differ
    with pytest.raises(Divergence, match="step 1: the program takes another way: expected send; got compute 'init'"):
        psgdsim.replay(copy)


@pytest.mark.parametrize(
    ("rank", "damage", "message"),
    [
        (0, lambda data: data[:20] + bytes([data[20] ^ 1]) + data[21:], "rank-0.1.bin: damaged after byte 0"),
        (0, lambda data: data[: len(data) // 2], r"expected step 20; the record ends after step \d+: it lacks how"),
        (2, lambda _: b"", "nothing of rank 2, which leads the run"),
        (
            2,
            lambda _: record_format.encode_chunk([record_format.RecordEntry("begin", 0, 0.0, [99, 1])]),
            "expected format 1",
        ),
    ],
)
def test_a_damaged_record_is_refused(copy, rank, damage, message):
    path = record_format.record_files(copy)[rank, 1]
    path.write_bytes(damage(path.read_bytes()))
    with pytest.raises(PsgdsimError, match=message):
        psgdsim.replay(copy)


def test_replay_refuses_an_unrecorded_step_or_run(copy):
    with pytest.raises(ScenarioError, match="until: expected a step from 1 to 20; got 21"):
        psgdsim.replay(copy, until=21)
    shutil.rmtree(copy / "record")
    with pytest.raises(ScenarioError, match="no record; expected a run with mode="):
        psgdsim.replay(copy)


def test_replay_reproduces_completed_and_resumed_failing_runs(tmp_path):
    scenario = {**BASE, "strategy": {"kind": "unruly", "fails_at": 25}, "checkpoint": {"every": "10 steps"}}
    run = psgdsim.run(scenario, mode="real", out=tmp_path, overrides=["real.record=order", "topology.multicast=relay"])
    found = psgdsim.replay(tmp_path)
    assert (found.params_sha256, found.num_hashed) == (run.summary["params_sha256"], 0)

    failed = psgdsim.resume(tmp_path, overrides="max_steps=30", check=False)
    assert psgdsim.replay(tmp_path).params_sha256 == run.summary["params_sha256"]  # the completed run stays
    found = psgdsim.replay(failed.folder)
    assert (found.step, found.params_sha256) == (24, failed.summary["params_sha256"])
    assert found.processes[0].status.startswith("failed: ValueError: on purpose")
