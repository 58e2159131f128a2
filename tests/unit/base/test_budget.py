"""Children divide the cores, the memory and the threads of a machine, and keep the bits of a run alone."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections import Counter
from unittest.mock import Mock

import pytest
from harness.marks import needs_linux

from psgdsim import scenario
from psgdsim.base.output.log import messages_to
from psgdsim.base.system import affinity, budget, limits, pools, processes
from psgdsim.base.system.budget import MachineShare
from psgdsim.base.xla import compile_cache
from psgdsim.models.host import HostCall
from psgdsim.runs.machine_limits import within_limits
from psgdsim.runs.sweeps.machine_shares import assign_shares
from psgdsim.runs.sweeps.plan import plan
from psgdsim.runs.sweeps.workers import ProcessWorker
from psgdsim.sim.values import fork_pool

LONG_SUMS = """
import sys
from psgdsim.base.system import affinity, budget
budget.MIN_CORES = 1
with budget.restrict_to_share(budget.MachineShare(0, int(sys.argv[1]))):
    import jax, numpy
    values = numpy.random.default_rng(0).normal(size=(20000, 16))
    product = jax.jit(lambda x: x.T @ x)(values)
    print(len(affinity.allowed_cores()), product.tobytes().hex(), numpy.vdot(values, values).hex())
"""


@pytest.fixture
def cores(monkeypatch):
    """The cores that the process is pinned to, on a machine with 128 and 64 GB."""
    pinned = list(range(128))
    monkeypatch.setattr(affinity, "allowed_cores", pinned.copy)
    monkeypatch.setattr(affinity, "pin", lambda chosen: pinned.__setitem__(slice(None), chosen))
    monkeypatch.setattr(limits, "num_cores", pinned.__len__)
    monkeypatch.setattr(limits, "machine_memory", lambda: 64e9)
    monkeypatch.setattr(pools, "freeze_sizes", lambda: None)
    monkeypatch.setenv(pools.SIZE_ENV_VAR, "32")
    return pinned


@pytest.mark.parametrize("num_cores", [2, 8, 12, 20, 128])
@pytest.mark.parametrize("num", [1, 2, 3, 9, 65, 300])
def test_shares_cover_all_cores_evenly(num_cores, num):
    groups = Counter(MachineShare(place, num).cores(range(num_cores)) for place in range(num))
    assert [core for group in groups for core in group] == list(range(num_cores))
    for group, num_sharing in groups.items():
        assert len(group) >= min(num_cores, budget.MIN_CORES)
        assert abs(len(group) - num_cores * num_sharing / num) < 1


@pytest.mark.parametrize(("asked", "has_started", "size"), [("", False, 32), ("", True, 128), ("64", False, 64)])
def test_children_get_the_pool_size_of_their_parent(cores, monkeypatch, asked, has_started, size):
    monkeypatch.setenv(pools.SIZE_ENV_VAR, asked)
    pools.limit_size(has_started=has_started)
    assert processes.child_environment()[pools.SIZE_ENV_VAR] == str(size)


def test_programs_that_were_compiled_for_one_thread_are_not_reused_with_many(cores, monkeypatch):
    for_many = compile_cache.folder_name()
    with budget.restrict_to_share(MachineShare(1, 16)):
        assert compile_cache.folder_name() == for_many
    monkeypatch.setenv(pools.SIZE_ENV_VAR, "1")
    assert compile_cache.folder_name() != for_many


def test_a_share_lasts_for_its_block(cores):
    with budget.restrict_to_share(MachineShare(1, 4)):
        assert (cores, budget.core_budget(), budget.memory_budget()) == (list(range(32, 64)), 32, 16e9)
    assert (len(cores), budget.core_budget(), budget.memory_budget()) == (128, 128, 64e9)


@pytest.mark.parametrize(
    ("threads", "memory", "num", "reason"), [(1e6, 64e9, 4, ""), (600, 64e9, 2, "ulimit -u"), (1e6, 1.3e9, 3, "1.3 GB")]
)
def test_a_sweep_starts_the_workers_that_fit(cores, monkeypatch, tiny, tmp_path, threads, memory, num, reason):
    monkeypatch.setattr(limits, "free_threads", lambda: threads)
    monkeypatch.setattr(limits, "machine_memory", lambda: memory)
    jobs, _ = plan(tiny, {}, 4, "sim", None)
    said = []
    with (tmp_path / "lock").open("w") as lock:
        workers = assign_shares([ProcessWorker((), lock, dict) for _ in cores], jobs, "sim", said.append)
    assert [worker.share for worker in workers] == [(place, num) for place in range(num)]
    assert [reason in line for line in said] == [True] * bool(reason)


def test_each_worker_of_a_sweep_needs_room_for_the_data(cores, monkeypatch, tiny, tmp_path):
    monkeypatch.setattr(budget, "PROCESS_NBYTES", 0)
    monkeypatch.setattr(limits, "machine_memory", lambda: 1e6)
    file = tmp_path / "rows.csv"
    file.write_bytes(b"x,y\n" + b"1,0\n2,1\n" * 50_000)
    jobs, _ = plan(tiny | {"data": {"kind": "table", "path": str(file), "target": "y"}}, {}, 4, "sim", None)
    assert len(assign_shares([Mock()] * 4, jobs, "sim", print)) == 2


def test_ranks_that_exceed_the_limit_on_threads_get_fewer_cores(cores, monkeypatch):
    monkeypatch.setattr(limits, "free_threads", lambda: 850)
    said = []
    with messages_to(said.append), budget.fit_thread_limit(8):
        assert (cores, pools.size()) == (list(range(16)), 16)
    assert len(cores) == 128
    assert "room for 16 of 128 cores" in said[0]


@pytest.mark.parametrize(("mode", "num_warnings"), [("sim", 0), ("real", 1)])
def test_ranks_that_lack_memory_get_a_warning(monkeypatch, tiny, mode, num_warnings):
    monkeypatch.setattr(limits, "machine_memory", lambda: 2e9)
    said = []
    with messages_to(said.append):
        within_limits(scenario.from_dict(tiny | {"world_size": 65}), mode, None)
    assert ["65 ranks need" in line for line in said] == [True] * num_warnings


@needs_linux("forks")
def test_calls_stay_in_this_process_if_the_system_refuses_a_fork(monkeypatch):
    monkeypatch.setattr("os.fork", Mock(side_effect=BlockingIOError("no room")))
    monkeypatch.setattr(fork_pool, "WARM_UP_SECONDS", 0)
    made, said = [], []
    with messages_to(said.append), contextlib.closing(fork_pool.ForkPool(made.append, 2)) as pool:
        pool.run([HostCall("gradient", {}, {})] * 4)
    assert len(made) == 4
    assert ["refuses to start one: no room" in line for line in said] == [True]


@needs_linux("pinning")
def test_a_share_leaves_long_sums_as_they_are():
    """On one core, both XLA and OpenBLAS would add in another order than on several."""
    num = len(affinity.allowed_cores())
    alone, shared = (subprocess.check_output([sys.executable, "-c", LONG_SUMS, str(each)]).split() for each in (1, num))
    assert (int(alone[0]), int(shared[0])) == (num, 1)
    assert alone[1:] == shared[1:]
