"""The limits of control groups, in the layouts of containers, Slurm and systemd."""

from __future__ import annotations

import pytest
from harness.marks import needs_linux

from psgdsim.base.system import affinity, control_groups, limits

JOB = "system.slice/slurmstepd.scope/job_7"
LAYOUTS = {
    "a container": (
        "0::/",
        {"cpu.max": "250000 100000", "memory.max": "1000", "pids.max": "90", "pids.current": "40"},
    ),
    "a job above its task": (
        f"0::/{JOB}/step_0/user/task_0",
        {
            f"{JOB}/step_0/user/task_0/memory.max": "max",
            f"{JOB}/step_0/cpu.max": "max 100000",
            f"{JOB}/cpu.max": "300000 100000",
            f"{JOB}/memory.max": "2000",
            f"{JOB}/memory.high": "1000",
            "system.slice/pids.max": "60",
            "system.slice/pids.current": "10",
            "user.slice/memory.max": "1",
        },
    ),
    "version 1": (
        "4:cpu,cpuacct:/docker/ab\n3:memory:/slurm/job_7/step_0\n2:pids:/user.slice\n1:name=systemd:/a:b",
        {
            "cpu/cpu.cfs_quota_us": "300000",
            "cpu/cpu.cfs_period_us": "100000",
            "cpu/docker/cpu.cfs_quota_us": "-1",
            "cpu/docker/cpu.cfs_period_us": "100000",
            "memory/memory.limit_in_bytes": "9223372036854771712",
            "memory/slurm/job_7/memory.limit_in_bytes": "1000",
            "pids/user.slice/pids.max": "51",
            "pids/user.slice/pids.current": "1",
        },
    ),
}


@pytest.fixture(autouse=True)
def _eight_cores(tmp_path, monkeypatch):
    monkeypatch.setattr(control_groups, "ROOT", tmp_path)
    monkeypatch.setattr(control_groups, "MEMBERSHIP_FILE", tmp_path / "own")
    monkeypatch.setattr(affinity, "allowed_cores", lambda: range(8))
    monkeypatch.delenv("SLURM_CPUS_ON_NODE", raising=False)


@pytest.mark.parametrize("name", LAYOUTS)
def test_the_lowest_limit_above_the_process_counts(tmp_path, name):
    membership, files = LAYOUTS[name]
    for path, text in {"own": membership, **files}.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"{text}\n")
    assert (limits.num_cores(), limits.machine_memory(), limits.free_threads()) == (3, 1000, 50)


def test_without_control_groups_the_affinity_and_the_job_count(monkeypatch):
    assert limits.num_cores() == 8
    monkeypatch.setenv("SLURM_CPUS_ON_NODE", "5")
    assert limits.num_cores() == 5


@needs_linux("only there does ulimit -u count threads")
def test_a_users_other_threads_count_against_ulimit(monkeypatch):
    assert limits._count_user_threads() >= 1
    monkeypatch.setattr("os.getuid", lambda: 1000)
    monkeypatch.setattr(limits, "_soft_limit", lambda _: 1024)
    monkeypatch.setattr(limits, "_count_user_threads", lambda: 24)
    assert limits.free_threads() == 1000


def test_the_limit_on_open_files_is_raised():
    resource = pytest.importorskip("resource", reason="needs Unix: ulimit")
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, before[1]))
        limits.raise_open_file_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] in (limits.MAX_OPEN_FILES, before[1])
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
