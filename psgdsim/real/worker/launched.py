"""Run the rank of a task that mpirun, srun or torchrun has started."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator

from psgdsim.base.system.processes import start_module
from psgdsim.real.launchers import launch
from psgdsim.real.launchers.devices import apply, device_environments, usable_gpus
from psgdsim.real.launchers.external import CONNECT_TIMEOUT, LauncherGroup
from psgdsim.real.net.tcp import format_address


def _rank_environment(group: LauncherGroup) -> dict[str, str]:
    """Return the additional environment variables of this task's rank."""
    num_here = max(group.local_size, group.local_rank + 1)  # not every launcher says how many there are
    # A single visible GPU may be private to this task or shared by all, so ranks neither partition nor preallocate it.
    devices: list[str] | None = [] if len(usable_gpus()) > 1 else None
    variables = dict(device_environments(devices, num_here)[group.local_rank])
    variables[launch.LAUNCHER_VARIABLE] = group.launcher
    variables[launch.RANK_VARIABLE] = str(group.rank)
    if not group.is_local:  # even if it is empty, the variable tells `main` that there are other machines
        variables[launch.PORTS_VARIABLE] = os.environ.get(launch.PORTS_VARIABLE, "")
    return variables


def run_task_rank(group: LauncherGroup) -> int:
    """Run this task's rank until the run ends, and return the exit code. The first task handles Ctrl-C."""
    from psgdsim.real.worker import main

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    apply(_rank_environment(group))
    return main.main(group.host, group.port, timeout=CONNECT_TIMEOUT)


@contextlib.contextmanager
def running_first_rank(group: LauncherGroup) -> Iterator[None]:
    """Run the first task's rank as a child process while this process is the coordinator."""
    arguments = "worker", "--connect", format_address("127.0.0.1", group.port)
    process = start_module(
        "psgdsim", *arguments, variables=_rank_environment(group), stdin=subprocess.DEVNULL, stdout=None
    )
    try:
        yield
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(launch.STOP_TIMEOUT)
    finally:
        process.kill()
        process.wait()
