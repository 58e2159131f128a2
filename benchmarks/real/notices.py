"""Four real workers get SIGTERM one after the other, until none is left. Two new ones continue, and lose no step.

python benchmarks/real/notices.py
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from itertools import groupby
from pathlib import Path
from typing import Final

import psgdsim

SCENARIO: Final = {
    "name": "notices",
    "model": {"kind": "mlp", "hidden": [64]},
    "data": {"kind": "digits"},
    "batch_size": 16,
    "optimizer": {"kind": "adam", "learning_rate": 0.001},
    "strategy": {"kind": "all_reduce", "on_peer_loss": "drop"},
    "topology": {"kind": "star", "bandwidth": None, "latency": "0 s"},
    "evaluate": {"every": None},
    "checkpoint": {"every": "1 h"},
    "real": {"processes": "manual", "join_timeout": "2 min"},
    "max_steps": 3000,
}
COMMAND: Final = (sys.executable, "-m", "psgdsim")
BETWEEN: Final = 0.5
"""The time from one worker's exit to the next notice [s]."""


class Run:
    """A coordinator, and the workers that were started for it."""

    def __init__(self, file: Path, out: Path) -> None:
        command = [*COMMAND, "run", str(file), "--mode", "real", "--out", str(out)]
        self.coordinator = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        self.workers: list[subprocess.Popen[bytes]] = []
        self._out = out

    def echo_until(self, pattern: str) -> re.Match[str] | None:
        """Print the coordinator's messages, without its progress lines, until one matches or it exits."""
        for line in self.coordinator.stderr or ():
            if not re.match(r"\d+ s  ", line):
                print(f"  {line}", end="")
            if found := re.search(pattern, line):
                return found
        return None

    def start(self, num: int, address: str) -> None:
        """Start workers."""
        print(f"starting {num} workers")
        command = [*COMMAND, "worker", "--connect", address]
        self.workers += [subprocess.Popen(command, stdout=subprocess.DEVNULL) for _ in range(num)]

    def await_stage(self, stage: str) -> None:
        """Wait until the run is in a stage, and print that as `psgdsim status` does."""
        while not (now := psgdsim.load_run(self._out).summary["stage"]).startswith(stage):
            time.sleep(0.05)
        print(f"status: {now}")


def play(run: Run, num_workers: int) -> None:
    """Give the notices, and start the new workers."""
    invitation = run.echo_until(r"--connect (\S+)")
    assert invitation is not None
    run.start(num_workers, invitation[1])
    run.echo_until(r"process \d+\)$|starts without")
    run.await_stage("training")
    for worker in list(run.workers):
        time.sleep(BETWEEN)
        begin = time.monotonic()
        worker.terminate()
        print(f"SIGTERM to process {worker.pid}: exit code {worker.wait()} after {time.monotonic() - begin:.1f} s")
        run.echo_until("left after a notice")
    run.echo_until("--connect")
    run.await_stage("paused")
    run.start(2, invitation[1])
    run.echo_until("$never")
    run.coordinator.wait()


def main() -> None:
    """Print what happens, and the steps by their number of workers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workers", type=int, default=4)
    num_workers = parser.parse_args().workers
    with tempfile.TemporaryDirectory() as folder:
        file, out = Path(folder, "notices.yaml"), Path(folder, "run")
        file.write_text(json.dumps(SCENARIO | {"world_size": num_workers}))
        run = Run(file, out)
        try:
            play(run, num_workers)
        finally:
            for process in (run.coordinator, *run.workers):
                process.kill()
                process.wait()
        result = psgdsim.load_run(out)
        members = dict(zip(result.steps["step"].tolist(), result.steps["members"].tolist(), strict=True))
    for num, group in groupby(sorted(members), members.get):
        steps = list(group)
        print(f"steps {steps[0]} to {steps[-1]}: {num} worker{'s' * (num != 1)}")
    print({key: result.summary[key] for key in ("status", "steps", "lost_steps", "restarts")})


if __name__ == "__main__":
    main()
