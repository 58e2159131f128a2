"""A real run whose coordinator and sites each work in a folder of their own, which has only their own files."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from builders.scenarios import HEARTBEAT_TIMEOUT
from builders.site_files import SITES, scenario

import psgdsim
from psgdsim.errors import PsgdsimError

TIMEOUT = 120


class Deployment:
    """The processes of a run; their output goes to files beside their folders.

    Args:
        folder: has a folder with the files of each site, as a simulation reads them.
        program: the command `psgdsim`.
    """

    def __init__(self, folder: Path, program: Path) -> None:
        self.folder, self._program = folder, program
        self.run_folder = folder / "at_coordinator" / "run"
        self._processes: list[subprocess.Popen] = []
        with socket.create_server(("127.0.0.1", 0)) as free:
            self._port = free.getsockname()[1]

    def close(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()

    def start(self, machine: str, *arguments: str, home: str = "") -> subprocess.Popen:
        """Start a command in a machine's folder, or in the folder `home`."""
        (folder := self.folder / (home or f"at_{machine}")).mkdir(exist_ok=True)
        with (self.folder / f"{machine}.log").open("a") as log:
            process = subprocess.Popen([self._program, *arguments], cwd=folder, stdout=log, stderr=subprocess.STDOUT)
        self._processes.append(process)
        return process

    def start_coordinator(self, real: dict[str, Any] | None = None, **changes: Any) -> subprocess.Popen:
        real = {"processes": "manual", "port": self._port, "heartbeat_timeout": HEARTBEAT_TIMEOUT, **(real or {})}
        (self.folder / "s.yaml").write_text(json.dumps(scenario(real=real, **changes)), encoding="utf-8")
        return self.start("coordinator", "run", "../s.yaml", "--mode", "real", "--out", "run")

    def start_site(self, site: str, flags: list[str] | None = None, home: str = "") -> subprocess.Popen:
        """Start a site's worker, which sees only that site's folder; `flags` replace `--site`."""
        if not (link := self.folder / f"at_{site}" / site).exists():
            link.parent.mkdir()
            link.symlink_to(self.folder / site)
        flags = ["--site", site] if flags is None else flags
        flags = [*flags, "--allow", str(self.folder / site)]  # the link leads out of the working folder
        return self.start(site, "worker", "--connect", f"127.0.0.1:{self._port}", *flags, home=home)

    def run(self, **changes: Any) -> int:
        """Run a scenario with all sites, and return the coordinator's exit code."""
        return self.finish(self.start_coordinator(**changes))

    def finish(self, coordinator: subprocess.Popen) -> int:
        """Start all sites, and wait for them and for the coordinator."""
        for worker in [self.start_site(site) for site in SITES]:
            worker.wait(TIMEOUT)
        return coordinator.wait(TIMEOUT)

    def output(self, machine: str) -> str:
        return (self.folder / f"{machine}.log").read_text(encoding="utf-8")

    def all_at_coordinator(self) -> bytes:
        """Return the coordinator's output, and the content of all files that it has written."""
        files = [path for path in self.run_folder.parent.rglob("*") if path.is_file()]
        return b"".join([self.output("coordinator").encode(), *map(Path.read_bytes, files)])

    def num_missing(self) -> int | None:
        """Return how many sites the latest evaluation of the active run lacks; None before the first."""
        with contextlib.suppress(PsgdsimError, LookupError):
            evals = self.result().evals
            return int(np.nan_to_num(evals.get("missing_sites", 0 * evals["step"])[-1]))
        return None

    def wait_until(self, has_happened: Callable[[], object]) -> None:
        end = time.monotonic() + TIMEOUT
        while not has_happened():
            assert time.monotonic() < end, self.output("coordinator")
            time.sleep(0.1)

    def result(self) -> psgdsim.RunResult:
        return psgdsim.load_run(self.run_folder)
