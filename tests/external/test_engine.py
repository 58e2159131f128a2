"""`real.collectives: gloo`: each operation against numpy, runs against their simulation, and lost workers."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from builders.churn import scenario

import psgdsim
from psgdsim.base.arrays import trees
from psgdsim.base.errors import ProgramError, PsgdsimError, ScenarioError
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.real import fingerprint
from psgdsim.real.engine.backends import ProcessGroupBackend, RendezvousStore
from psgdsim.real.engine.operations import PayloadDescription, make_collective
from psgdsim.report.compare.groups import read_runs
from psgdsim.report.explain.critical_path import CriticalPath
from psgdsim.report.explain.timeline import read_timeline

torch = pytest.importorskip("torch")

pytestmark = pytest.mark.timeout(300)

SUPPORT = Path(__file__).parents[1] / "support"
RANKS = (7, 2, 4)
GLOO = {"collectives": "gloo", "heartbeat_timeout": "60 s"}


@pytest.fixture(scope="module")
def perform():
    """Run a collective with a thread for each of `RANKS`; return their results in that order."""
    store = RendezvousStore("127.0.0.1")
    backend = ProcessGroupBackend("gloo", ("127.0.0.1", store.port), 30.0)
    with ThreadPoolExecutor(len(RANKS)) as pool:
        groups = list(pool.map(lambda rank: backend.connect("all", sorted(RANKS).index(rank), 3, "127.0.0.1"), RANKS))

        def perform(pattern, values):
            pairs = zip(RANKS, values, strict=True)
            operations = {
                rank: make_collective(CollectiveSpec(pattern, RANKS), rank, value, "cpu") for rank, value in pairs
            }
            described = [PayloadDescription.decode(operations[rank].description) for rank in sorted(RANKS)]
            return list(pool.map(lambda rank, group: operations[rank].run(group, described), RANKS, groups))

        yield perform
    groups.clear()
    store.close()


@pytest.fixture(params=["numpy", "DLPack"])
def array(request, monkeypatch):
    monkeypatch.setattr(fingerprint, "is_on_host", lambda: request.param == "numpy")
    from_dlpack = jax.dlpack.from_dlpack

    def as_on_a_gpu(tensor):
        assert tensor.data_ptr() % 16 == 0  # XLA's kEntryParameterAlignBytes
        return from_dlpack(tensor)

    monkeypatch.setattr(jax.dlpack, "from_dlpack", as_on_a_gpu)
    return np.array if request.param == "numpy" else jnp.array


def assert_same(found, expected):
    assert trees.digest(found) == trees.digest(expected)


@pytest.mark.parametrize("dtype", ["float32", "bfloat16", "int8", "uint32"])
def test_all_reduce_and_reduce_scatter_sum_each_dtype(perform, array, dtype):
    values = [array(np.arange(7) * factor, jnp.dtype(dtype)) for factor in (1, 2, 3)]
    total = (np.arange(7) * 6).astype(jnp.dtype(dtype))
    sums = perform(CollectivePattern.RING_ALL_REDUCE, values)
    assert_same(sums, [total] * 3)
    assert isinstance(sums[0], jax.Array) == (array is jnp.array)
    assert_same(perform(CollectivePattern.RING_REDUCE_SCATTER, values), [total[:2], total[2:4], total[4:]])
    assert values[0].tolist() == list(range(7))


def test_payloads_of_any_structure_are_gathered_and_broadcast(perform, array):
    payloads = [
        {"bits": array([True, False]), "step": 3, "scale": array(0.5, np.float32)},
        None,
        (array(np.arange(100), np.uint16), "text", array(np.zeros((0, 2)), np.float32)),
    ]
    assert_same(perform(CollectivePattern.ALL_GATHER, payloads), [payloads] * 3)
    assert_same(perform(CollectivePattern.BROADCAST, payloads), [payloads[0]] * 3)


def test_stacked_payloads_are_gathered_and_swapped(perform, array):
    rows = np.arange(18, dtype=np.float32).reshape(3, 3, 2)
    values = [{"x": array(each)} for each in rows]
    assert_same(perform(CollectivePattern.GATHER_STACKED, values), [{"x": rows}] * 3)
    assert_same(perform(CollectivePattern.SWAP_STACKED, values), [{"x": each} for each in rows.swapaxes(0, 1)])


def test_single_bytes_are_stacked(perform, array):
    values = [array(number, np.uint8) for number in range(3)]
    assert_same(perform(CollectivePattern.GATHER_STACKED, values), [np.arange(3, dtype=np.uint8)] * 3)


def test_a_sum_of_unequal_vectors_is_an_error(perform):
    with pytest.raises(ProgramError, match=r"rank 2 has float32\[2\], rank 4 float32\[3\]"):
        perform(CollectivePattern.RING_ALL_REDUCE, [np.zeros(size, np.float32) for size in (2, 2, 3)])


@pytest.mark.skipif(torch.distributed.is_nccl_available(), reason="PyTorch has NCCL")
def test_a_backend_that_pytorch_lacks_is_named():
    with pytest.raises(PsgdsimError, match=r"nccl cannot be used here, because PyTorch .* is built without it"):
        ProcessGroupBackend("nccl", ("127.0.0.1", 0), 1.0).check()


@pytest.mark.parametrize("setting", [{"emulate": "user"}, {"record": "order"}, {}])
def test_gloo_is_refused_with_emulation_recording_or_tls(setting, tmp_path, monkeypatch):
    if not setting:
        monkeypatch.setenv("PSGDSIM_CERTS", "certs")
    with pytest.raises(ScenarioError, match="expected tcp beside"):
        psgdsim.run(scenario({"kind": "all_reduce"}, faults=[], real=GLOO | setting), mode="real", out=tmp_path)


@pytest.mark.real
def test_buckets_in_rounds_give_the_simulations_model_and_payload_also_after_a_resume(tmp_path):
    strategy = {"kind": "all_reduce", "bucket_size": "16 B"}
    changes = {"world_size": 2, "faults": [], "max_steps": 6, "checkpoint": {"every": "3 steps"}}
    given = scenario(strategy, codec={"kind": "power_sgd"}, real=GLOO, **changes)
    sim = psgdsim.run(given, out=tmp_path / "sim")
    part = psgdsim.run(given | {"max_steps": 3}, mode="real", out=tmp_path / "real")
    real = psgdsim.resume(part.folder, overrides="max_steps=6")
    jax.tree.map(lambda one, other: np.testing.assert_allclose(one, other, atol=1e-6), real.params, sim.params)
    assert real.summary["bytes"]["total"] == sim.summary["bytes"]["payload_total"]
    assert any("bytes are modelled" in line for line in real.summary["remarks"])
    assert "on gloo or nccl are modelled" in read_runs([sim, real]).warnings[0]


STRAGGLING = '''
import time

import numpy as np

from psgdsim import collectives
from psgdsim.node import Kernel
from psgdsim.strategies import Strategy, register_strategy


@register_strategy("straggling")
def straggling() -> Strategy:
    """Let rank 1 be late for every sum."""

    async def worker(node, task):
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            if node.rank == 1:
                await node.compute(Kernel("straggle", time.sleep), 0.5)
            await collectives.ring_all_reduce(node, np.ones(3, np.float32), tag="sum")
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(worker)
'''


@pytest.mark.real
def test_the_critical_path_leads_through_a_straggler(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "straggling.py").write_text(STRAGGLING, encoding="utf-8")
    changes = {"world_size": 3, "faults": [], "max_steps": 3, "evaluate": {"every": None}, "trace": "full"}
    given = scenario({"kind": "straggling"}, plugins=["straggling"], real=GLOO, **changes)
    run = psgdsim.run(given, mode="real", out="run")
    events = read_timeline(run.folder).events
    for rank in range(3):
        path = CriticalPath(events).ending_at(rank, run.summary["time_s"])
        assert any(piece.rank == 1 and piece.event and piece.event.name == "straggle" for piece in path)


@pytest.mark.real
def test_under_nccls_rules_overlapping_groups_take_turns(tmp_path, monkeypatch):
    monkeypatch.chdir(SUPPORT)
    changes = {"world_size": 3, "faults": [], "max_steps": 20, "evaluate": {"every": None}}
    given = scenario({"kind": "overlapping_groups"}, plugins=["rank_plugins.like_nccl"], real=GLOO, **changes)
    run = psgdsim.run(given, mode="real", out=tmp_path)
    assert (run.summary["status"], run.summary["steps"]) == ("completed", 20)


@pytest.mark.real
def test_under_nccls_rules_ranks_that_share_a_gpu_are_named(tmp_path, monkeypatch):
    monkeypatch.chdir(SUPPORT)
    strategy = {"kind": "all_reduce", "on_peer_loss": "drop"}
    given = scenario(strategy, plugins=["rank_plugins.like_nccl"], real=GLOO, world_size=4, faults=[])
    with pytest.raises(PsgdsimError, match="nccl needs a GPU for each rank, but ranks 0 and 3 share GPU 0; choose"):
        psgdsim.run(given, mode="real", out=tmp_path)


def test_nccls_own_cause_is_shown():
    error = RuntimeError(
        "NCCL error in: NCCLUtils.cpp:77\nncclInvalidUsage\nLast error:\nDuplicate GPU detected\nframe"
    )
    assert (
        ProcessGroupBackend("nccl", ("127.0.0.1", 0), 1.0)
        .explain_error(error)
        .startswith("Duplicate GPU detected; NCCL_DEBUG")
    )


def status_when(run, folder, is_met):
    while run.poll() is None:
        with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
            if is_met(status := json.loads((folder / "live" / "status.json").read_bytes())):
                return status
        time.sleep(0.1)
    pytest.fail("the run has ended")


@pytest.mark.real
def test_a_killed_and_a_frozen_worker_are_replaced_and_return(tmp_path):
    strategy = {"kind": "all_reduce", "on_peer_loss": "drop", "round_time": "50 ms"}
    real = GLOO | {"heartbeat_timeout": "8 s", "restarts": 2}
    given = scenario(strategy, world_size=3, faults=[], max_steps=10**6, evaluate={"every": None}, real=real)
    (tmp_path / "s.yaml").write_text(json.dumps(given), encoding="utf-8")
    command = [sys.executable, "-m", "psgdsim", "run", "s.yaml", "--mode", "real", "--out", "run"]
    run = subprocess.Popen(command, cwd=tmp_path)

    def num_whole_views(status):
        return sum(len(view["members"]) == 3 for view in status["totals"]["membership"]["views"])

    try:
        status = status_when(run, tmp_path / "run", lambda status: status["steps"] > 2)
        for num, rank, signum in ((2, 0, signal.SIGKILL), (3, 1, signal.SIGSTOP)):
            os.kill(int(re.search(r"process (\d+)", status["machines"][rank])[1]), signum)
            back = status_when(run, tmp_path / "run", lambda status, num=num: num_whole_views(status) >= num)
            status = status_when(run, tmp_path / "run", lambda status, back=back: status["steps"] > back["steps"] + 2)
    finally:
        run.terminate()
        run.wait()
    summary = json.loads((tmp_path / "run" / "summary.json").read_bytes())
    members = [view["members"] for view in summary["membership"]["views"]]
    assert members == [[0, 1, 2], [1, 2], [0, 1, 2], [0, 2], [0, 1, 2]]
