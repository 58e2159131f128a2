"""Do the time per step and the memory of each process stay the same through a million steps, a kill and a resume?

Two workers train a tiny model with local SGD, so that psgdsim's own bookkeeping is all that can grow. Every setting
that `SCENARIO` does not name has its default. After 30 % of the steps, all processes get SIGKILL, and `psgdsim resume`
continues the run. The processes are watched through /proc, so this needs Linux.

With `--light`, only every 100th step computes and averages. The others just record their row. The run then takes a
tenth of the time, which makes any growth in the cost of rows and checkpoints stand out more.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from matplotlib.figure import Figure

import psgdsim

SCENARIO: dict[str, Any] = {
    "name": "long",
    "world_size": 2,
    "batch_size": 8,
    "model": {"kind": "quadratic", "dim": 4},
    "data": {"kind": "none"},
    "optimizer": {"kind": "sgd", "learning_rate": 1e-5},
    "strategy": {"kind": "local_sgd", "period": 50},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"},
    "evaluate": {"every": "100 steps"},
    "checkpoint": {"every": "1000 steps"},
}
LIGHT = """
from psgdsim.strategies import Strategy, register_strategy
from psgdsim.strategies.sync.all_reduce import all_reduce

@register_strategy("light")
def light(period: int = 100) -> Strategy:
    '''Synchronous SGD in which each step counts as `period` steps.'''

    async def worker(node, task):
        checkpoint = node.checkpoint

        async def end_steps(step, models, state=None):
            for idle in range((step - 1) * period + 1, step * period):
                node.end_step(idle)
            return await checkpoint(step * period, models, state)

        node.checkpoint = end_steps
        await all_reduce().worker(node, task.from_step(task.first_step // period + 1))

    return Strategy(worker)
"""
KILLED_AFTER = 0.3
WINDOWS = {"early": (0.05, 0.15), "late": (0.9, 1.0)}
"""The parts of the run that are compared, as shares of its steps."""

INTERVAL = 0.5
PSGDSIM = (sys.executable, "-m", "psgdsim")

Sample = dict[str, Any]


def usage(pid: int) -> dict[str, float]:
    """Return the resident memory of a process and its peak [MB], and its CPU time [s]."""
    sizes = dict(re.findall(r"(VmRSS|VmHWM):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return {
        "mb": int(sizes["VmRSS"]) * 1024 / 1e6,
        "peak_mb": int(sizes["VmHWM"]) * 1024 / 1e6,
        "cpu_s": sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"),
    }


def watch(arguments: list[str], folder: Path, last_step: float) -> Iterator[Sample]:
    """Run a command and yield samples of its processes; kill them all once the run has passed a step."""
    with subprocess.Popen([*PSGDSIM, *arguments], stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            time.sleep(INTERVAL)
            try:
                status = json.loads((folder / "live" / "status.json").read_text())
            except (OSError, ValueError):
                continue
            pids = {"coordinator" if status["mode"] == "real" else "simulator": process.pid}
            for rank, place in enumerate(status.get("machines", ())):
                pids[f"rank {rank}"] = int(re.findall(r"\d+", place)[-1])
            processes = {}
            for name, pid in pids.items():
                with contextlib.suppress(OSError, KeyError):  # it has ended
                    processes[name] = usage(pid)
            yield {"at": time.time(), "command": arguments[0], "step": status["steps"], "processes": processes}
            if status["steps"] >= last_step:
                for name in reversed(processes):
                    os.kill(pids[name], signal.SIGKILL)
                return
    if process.returncode:
        sys.exit(f"psgdsim {arguments[0]} has failed")


def measure(mode: str, settings: dict[str, Any], out: Path) -> list[Sample]:
    """Return the samples of a run that is killed and resumed; those of a finished run in `out` are reused."""
    folder, log, scenario = out / mode, out / f"{mode}.jsonl", out / "long.yaml"
    if not (folder / "summary.json").exists():
        last_step = KILLED_AFTER * settings["max_steps"]
        scenario.write_text(json.dumps(settings))
        with log.open("w", buffering=1) as file:
            start = ["run", str(scenario), "--mode", mode, "--out", str(folder)]
            file.writelines(f"{json.dumps(sample)}\n" for sample in watch(start, folder, last_step))
            if not (folder / "summary.json").exists():  # a very short run ends between two samples
                file.writelines(f"{json.dumps(sample)}\n" for sample in watch(["resume", str(folder)], folder, np.inf))
    return [json.loads(line) for line in log.read_text().splitlines()]


def cost(samples: list[Sample]) -> dict[str, Any] | None:
    """Return the time per step between the first and the last of some samples, and the memory in them."""
    if not samples or samples[0]["step"] == samples[-1]["step"]:
        return None
    first, last = samples[0], samples[-1]
    steps = last["step"] - first["step"]
    cpu_seconds = sum(used["cpu_s"] - first["processes"][name]["cpu_s"] for name, used in last["processes"].items())
    return {
        "wall_ms_per_step": 1e3 * (last["at"] - first["at"]) / steps,
        "cpu_ms_per_step": 1e3 * cpu_seconds / steps,
        "mb": highest(samples, "mb"),
    }


def highest(samples: list[Sample], quantity: str) -> dict[str, float]:
    """Return the maximum of a quantity for each process."""
    maxima: dict[str, float] = {}
    for sample in samples:
        for name, used in sample["processes"].items():
            maxima[name] = max(maxima.get(name, 0.0), used[quantity])
    return maxima


def training(samples: list[Sample]) -> list[Sample]:
    """Return the first sample of each step, which leaves out start-ups, repeated steps and the writing of results."""
    kept: list[Sample] = [{"step": 0, "processes": {}}]
    for sample in samples:
        if sample["step"] > kept[-1]["step"] and len(sample["processes"]) >= len(kept[-1]["processes"]):
            kept.append(sample)
    return kept[1:]


def timed(*arguments: object) -> dict[str, float]:
    """Return the wall time and the CPU time of a command [s]."""
    before = os.times()
    subprocess.run([*PSGDSIM, *map(str, arguments)], check=True, stdout=subprocess.DEVNULL)
    after = os.times()
    cpu_seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return {"wall_s": after.elapsed - before.elapsed, "cpu_s": cpu_seconds}


def figures(samples: list[Sample], folder: Path) -> dict[str, Any]:
    """Return the costs early and late in a run, and whether it has each row once."""
    run = psgdsim.load_run(folder)
    steps, world_size = run.summary["steps"], run.summary["world_size"]
    new = training(samples)
    places = (run.steps["step"] - 1) * world_size + run.steps["rank"]
    killed = [sample["at"] for sample in samples if sample["command"] == "run"]
    resumed = [sample["at"] for sample in new if sample["command"] == "resume"]
    return {
        **{
            name: cost([sample for sample in new if low <= sample["step"] / steps < high])
            for name, (low, high) in WINDOWS.items()
        },
        "peak_mb": highest(samples, "peak_mb"),
        "has_each_row_once": np.array_equal(places, np.arange(steps * world_size)),
        "params_sha256": run.summary["params_sha256"],
        "kill_to_new_step_s": resumed[0] - killed[-1] if resumed else None,
        "ending_s": samples[-1]["at"] - new[-1]["at"] if new else None,
        "files_nbytes": {path.name: path.stat().st_size for path in sorted((folder / "checkpoints").iterdir())},
    }


def reading_times(folder: Path) -> dict[str, Any]:
    """Return the times of the commands that read a run."""
    with tempfile.TemporaryDirectory() as scratch:
        return {
            "plot": timed("plot", folder, "--out", Path(scratch, "plot.png")),
            "plot --y loss": timed("plot", folder, "--y", "loss", "--out", Path(scratch, "loss.png")),
            "report": timed("report", folder, "--out", Path(scratch, "report.html")),
            "status": timed("status", folder),
        }


def draw(runs: dict[str, list[Sample]], path: Path) -> None:
    """Draw the memory of each process and the steps over time."""
    figure = Figure(figsize=(5 * len(runs), 5), layout="constrained")
    panels = figure.subplots(2, len(runs), sharex="col", squeeze=False, height_ratios=(2, 1))
    for (mode, samples), (memory, progress) in zip(runs.items(), panels.T, strict=True):
        if not samples:  # a very short run ends before the first sample
            continue
        minutes = [(sample["at"] - samples[0]["at"]) / 60 for sample in samples]
        peaks = highest(samples, "mb")
        for name, style in zip(peaks, ("-", "-", "--"), strict=False):
            sizes = [sample["processes"].get(name, {}).get("mb", np.nan) for sample in samples]
            memory.plot(minutes, sizes, style, label=name)
        progress.plot(minutes, [sample["step"] / 1e3 for sample in samples], color="black")
        killed_at = minutes[sum(sample["command"] == "run" for sample in samples) - 1]
        for panel in (memory, progress):
            panel.axvline(killed_at, color="grey", linestyle=":", label="kill -9, resume")
        title = "real" if mode == "real" else "simulated"
        memory.set(title=title, ylabel="resident memory [MB]", ylim=(0, 1.15 * max(peaks.values(), default=1)))
        memory.legend(loc="lower right")
        progress.set(xlabel="wall time [min]", ylabel="steps [thousands]")
    figure.savefig(path, dpi=110)


def main() -> None:
    """Make the runs, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=1_000_000)
    parser.add_argument("--light", action="store_true", help="compute only in every 100th step")
    parser.add_argument("--modes", nargs="+", choices=("real", "sim"), default=["real", "sim"])
    parser.add_argument("--out", type=Path, help="a folder that keeps the runs, their samples and long_run.png")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        out = options.out or Path(scratch)
        out.mkdir(parents=True, exist_ok=True)
        settings = SCENARIO | {"max_steps": options.steps}
        if options.light:
            (out / "light_steps.py").write_text(LIGHT)
            settings |= {"plugins": ["light_steps"], "strategy": {"kind": "light"}}
        runs = {mode: measure(mode, settings, out) for mode in options.modes}
        draw(runs, out / "long_run.png")
        results = {mode: figures(samples, out / mode) | reading_times(out / mode) for mode, samples in runs.items()}
        versions = psgdsim.load_run(out / options.modes[0]).summary["versions"]
    print(json.dumps({"versions": versions, "results": results}, indent=2))


if __name__ == "__main__":
    main()
