"""Measure how real mode starts, how many ranks it takes, and whether a long run leaks; Linux only.

    python benchmarks/real/endurance.py

Prints JSON: the seconds from the start of Python until 8 ranks begin their first step, once all is compiled; those of
the whole command for 20 steps of 64 ranks; and the memory of each process of a run of 4 ranks, the coordinator first,
and their open descriptors, after every 2,000 of 10,000 steps. It takes about three minutes on 2 cores.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psgdsim

SMALL = ["model={kind: softmax_regression}", "epochs=null", "evaluate.every=null"]

START = """
import sys, time, psgdsim
from psgdsim.real.launchers.launch import some_template

with some_template():  # as the command does
    tell = lambda stage: stage == "training" and print(time.time())
    psgdsim.run("ring_8nodes", mode="real", out=sys.argv[1], overrides="max_steps=1", stage=tell)
"""


def seconds_to_first_step() -> float:
    """Return how long it takes until the training begins, the rehearsal included."""
    with tempfile.TemporaryDirectory() as folder:
        start = time.time()
        return float(subprocess.check_output([sys.executable, "-c", START, folder])) - start


def seconds(*changes: str) -> float:
    """Return the wall time of the whole command."""
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-m", "psgdsim", "run", "ring_8nodes", "--mode", "real", "--out", folder]
        start = time.perf_counter()
        subprocess.run([*command, *(f"--set={each}" for each in changes)], check=True, stdout=subprocess.DEVNULL)
        return time.perf_counter() - start


def family(pid: int) -> list[Path]:
    """Return the folders in /proc of a process and of all that descend from it."""
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, check=False).stdout.split()
    return [Path("/proc", str(pid)), *(each for child in children for each in family(int(child)))]


def long_run() -> dict[int, dict[str, object]]:
    """Return what the processes of a run hold, by step."""
    held = {}

    def look(_time: float, step: int, *_others: object) -> None:
        if step >= 2000 * len(held) + 1000:
            processes = family(os.getpid())
            pages = [int((each / "statm").read_text().split()[1]) for each in processes]
            descriptors = sum(len(list((each / "fd").iterdir())) for each in processes)
            held[step] = {"MiB": [num * os.sysconf("SC_PAGE_SIZE") >> 20 for num in pages], "descriptors": descriptors}

    with tempfile.TemporaryDirectory() as folder:
        changes = [*SMALL, "world_size=4", "max_steps=10000", "trace=off"]
        psgdsim.run("ring_8nodes", mode="real", out=folder, overrides=changes, progress=look)
    return held


if __name__ == "__main__":
    result = {
        "8 ranks, to the first step": sorted(seconds_to_first_step() for _ in range(5)),
        "64 ranks, 20 steps": seconds(*SMALL, "world_size=64", "max_steps=20"),
        "4 ranks, 10,000 steps": long_run(),
    }
    print(json.dumps(result, indent=2))
