"""A Slurm cluster of one node for tests, with its own configuration, state, munge key and network namespace."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from harness.isolation import can_isolate, isolated

PROGRAMS = ("munged", "slurmctld", "slurmd", "sbatch", "srun", "nsenter")

# The node claims more CPUs than it has, so that a run's tasks fit on any machine. No plugin here uses cgroups.
CONFIGURATION = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmUser=root
AuthInfo=socket={folder}/munge.socket
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.pid
MailProg=/bin/true
MpiDefault=none
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0
SlurmdParameters=config_overrides
NodeName=localhost NodeAddr=127.0.0.1 CPUs=8
PartitionName=main Nodes=localhost Default=YES
"""

DAEMONS = """\
munged --foreground --force --key-file="$PWD/munge.key" --socket="$PWD/munge.socket" \\
    --pid-file="$PWD/munge.pid" --seed-file="$PWD/munge.seed" &
until test -S munge.socket; do sleep 0.05; done
slurmctld -D &
slurmd -D -N localhost &
wait
"""


def missing() -> str:
    """Return what the cluster needs and is not there."""
    if not all(map(shutil.which, PROGRAMS)):
        return "needs Slurm (packages slurmctld, slurmd, slurm-client and munge)"
    return "" if can_isolate() else "needs Linux and root, for network namespaces"


class Cluster:
    """A running cluster."""

    def __init__(self, folder: Path, daemons: subprocess.Popen) -> None:
        self._folder, self._daemons = folder, daemons

    def run(self, *command: str | Path, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run a command on the login node."""
        inside = ["nsenter", "--target", str(self._daemons.pid), "--net", *command]
        variables = _environment(self._folder)
        return subprocess.run(inside, cwd=cwd, env=variables, capture_output=True, text=True, check=False, timeout=200)

    def wait_until(self, expected: str, *command: str) -> None:
        """Repeat a command until it succeeds and prints what is expected."""
        end = time.monotonic() + 200
        while (ended := self.run(*command)).returncode or ended.stdout.strip() != expected:
            is_up = self._daemons.poll() is None and time.monotonic() < end
            assert is_up, f"{ended}\n{(self._folder / 'log').read_text()}"
            time.sleep(0.2)


def _environment(folder: Path) -> dict[str, str]:
    """Return this process's variables, without those of a cluster that it may be running on."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("SLURM", "SBATCH", "SRUN"))}
    return {**kept, "SLURM_CONF": str(folder / "slurm.conf")}


@contextlib.contextmanager
def start() -> Iterator[Cluster]:
    """Run a cluster for a block; its daemons and jobs all end with their PID namespace."""
    with tempfile.TemporaryDirectory() as name:  # pytest's folders are too long for Unix sockets
        folder = Path(name)
        (folder / "slurm.conf").write_text(CONFIGURATION.format(folder=folder))
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")  # that of v2 needs systemd
        (folder / "munge.key").touch(0o600)
        (folder / "munge.key").write_bytes(secrets.token_bytes(128))
        with (folder / "log").open("w") as log:
            command = isolated("sh", "-c", DAEMONS)
            daemons = subprocess.Popen(command, cwd=folder, env=_environment(folder), stdout=log, stderr=log)
        try:
            _await_munge(folder, daemons)
            cluster = Cluster(folder, daemons)
            cluster.wait_until("idle", "sinfo", "--noheader", "--format=%T")
            yield cluster
        finally:
            daemons.kill()
            daemons.wait()


def _await_munge(folder: Path, daemons: subprocess.Popen) -> None:
    """Wait for the first daemon: until then, the namespace that commands are to enter may not exist."""
    end = time.monotonic() + 60
    while not (folder / "munge.socket").exists():
        is_up = daemons.poll() is None and time.monotonic() < end
        assert is_up, (folder / "log").read_text()
        time.sleep(0.05)
