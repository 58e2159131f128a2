"""Run scenario files in real mode, one after the other, on the login node of `shaped_hosts.py`.

The coordinator and the workers are the ordinary commands. They are forks of this process, because importing jax on
every host would take longer than the runs. Each run's folder has the name of its file.
"""

from __future__ import annotations

import importlib
import json
import multiprocessing
import os
import secrets
import sys
from collections.abc import Mapping, Sequence
from multiprocessing.connection import wait
from pathlib import Path
from typing import Any

from shaped_hosts import LOGIN, enter_host

from psgdsim import scenario
from psgdsim.cli import main as run_command
from psgdsim.real.launchers.forkserver import PRELOADED_MODULES

PORT = 55555


def _work(host: Mapping[str, Any]) -> None:
    enter_host(host["name"])
    os.environ |= {name: str(value) for name, value in host["environment"].items()}
    run_command(["worker", f"--connect={LOGIN}:{PORT}"])


def run_file(file: Path, hosts: Sequence[Mapping[str, Any]]) -> None:
    """Run a scenario with a rank on each of the first hosts."""
    settings = ["--set=real.processes=manual", f"--set=real.host={LOGIN}", f"--set=real.port={PORT}"]
    coordinator = ["run", str(file), "--mode=real", f"--out={file.stem}", *settings]
    fork = multiprocessing.get_context("fork").Process
    processes = [fork(target=run_command, args=(coordinator,))]
    processes += [fork(target=_work, args=(host,)) for host in hosts[: scenario.load(file).num_ranks]]
    for process in processes:
        process.start()
    while running := [process.sentinel for process in processes if process.is_alive()]:
        wait(running)
        if any(process.exitcode for process in processes):
            for process in processes:
                process.kill()
            sys.exit(f"{file}: a process has failed")


def main() -> None:
    """Run the files that the arguments name."""
    os.environ["PSGDSIM_TOKEN"] = secrets.token_hex(32)
    for module in (*PRELOADED_MODULES, "psgdsim.runs.run", "psgdsim.real.coordinator.run", "cryptography.x509"):
        importlib.import_module(module)
    hosts = json.loads(Path("hosts.yaml").read_text(encoding="utf-8"))
    for name in sys.argv[1:]:
        run_file(Path(name), hosts)


if __name__ == "__main__":
    main()
