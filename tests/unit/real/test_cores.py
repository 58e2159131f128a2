"""real.launchers.cores: the cores that ranks of one machine compute on."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from psgdsim.base.system.budget import MachineShare
from psgdsim.real.launchers.cores import RankCores
from psgdsim.real.launchers.launch import LAUNCHER_VARIABLE


@pytest.mark.parametrize(("num_cores", "num_ranks"), [(1, 1), (2, 2), (5, 2), (16, 3), (64, 64)])
def test_ranks_share_out_all_cores_and_none_twice(num_cores, num_ranks):
    shares = [MachineShare(place, num_ranks).separate_cores(range(num_cores)) for place in range(num_ranks)]
    assert [core for share in shares for core in share] == list(range(num_cores))
    assert max(map(len, shares)) - min(map(len, shares)) <= 1


def test_more_ranks_than_cores_are_dealt_out_only_if_that_is_even():
    assert [list(MachineShare(place, 4).separate_cores([3, 7])) for place in range(4)] == [[3], [7], [3], [7]]
    assert [list(MachineShare(place, 3).separate_cores([3, 7])) for place in range(3)] == [[3, 7]] * 3


@pytest.mark.parametrize(("num_cores", "expected"), [(8, set()), (4, {(0, 1)})])
def test_cores_that_a_launcher_has_dealt_out_are_not_divided_again(monkeypatch, num_cores, expected):
    chosen = set()
    monkeypatch.setenv(LAUNCHER_VARIABLE, "srun")
    monkeypatch.setattr(os, "cpu_count", lambda: num_cores)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2, 3}, raising=False)
    monkeypatch.setattr(os, "sched_setaffinity", lambda _, cores: chosen.add(tuple(cores)), raising=False)
    RankCores(0, [0, 1]).pin_threads()
    assert chosen == expected


@pytest.mark.skipif(not hasattr(os, "sched_setaffinity"), reason="the system cannot keep a thread to some cores")
def test_all_threads_of_a_process_keep_to_its_share():
    script = (
        "import os; from psgdsim.real.launchers import cores; before = sorted(os.sched_getaffinity(0)); "
        "cores.RankCores(0, range(len(before))).pin_threads(); "
        "found = {tuple(os.sched_getaffinity(int(thread))) for thread in os.listdir('/proc/self/task')}; "
        "assert found == {(before[0],)} or len(before) == 1, found"
    )
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0
