"""Does DiLoCo survive ten minutes of faults for real, and does the simulation predict what they cost?

Eight processes train on one machine, at the pace and over the links of the scenario. Every 30 s on average one of them
is killed with SIGKILL, stopped with SIGSTOP, or cut off; lost ones are started again. The same script is simulated. The
run without faults is simulated too, for as many samples and for as many steps: it has the same bits in both modes.
"""

from __future__ import annotations

import argparse
import json
import tempfile
from pathlib import Path
from typing import Any

import psgdsim

PERIOD = 20

SCENARIO: dict[str, Any] = {
    "name": "storm",
    "seed": 1,
    "model": {"kind": "softmax_regression"},
    "data": {"kind": "digits"},
    "batch_size": 8,
    "optimizer": {"kind": "adamw", "learning_rate": 0.005, "weight_decay": 0.1},
    "strategy": {"kind": "diloco", "period": PERIOD, "outer_momentum": 0.5, "on_peer_loss": "drop"},
    "topology": {"kind": "star", "bandwidth": "1 Mbit/s", "latency": "10 ms"},
    "real": {"emulate": "user", "heartbeat_timeout": "5 s"},
    "evaluate": {"every": f"{PERIOD} steps", "metrics": ["replica_distance"]},
    "execution": "exact",
    "trace": "steps",
}


def storm_of(num_workers: int, step_time: float) -> dict[str, Any]:
    """Return the scenario with its faults; `step_time` is in seconds."""
    every = f"{3 * num_workers * 30} s"  # between faults of one of the three kinds on one rank
    faults = [
        {"kind": "crash", "mtbf": every, "restart_after": "20 s"},
        {"kind": "freeze", "mtbf": every, "mttr": "20 s"},
        *({"kind": "cut", "ranks": [rank], "mtbf": every, "mttr": "20 s"} for rank in range(num_workers)),
    ]
    compute = {"kind": "constant", "time": f"{step_time} s"}
    return SCENARIO | {"world_size": num_workers, "compute": compute, "faults": faults}


def figures(storm: dict[str, Any], run: psgdsim.RunResult, folder: Path) -> dict[str, Any]:
    """Return the figures of a run, and compare it with the run without faults."""
    found = run.summary["membership"]
    steps = PERIOD * round(found["steps_committed"] * found["mean_workers"] / storm["world_size"] / PERIOD)
    calm = {
        name: psgdsim.run({**storm, "faults": [], "max_steps": num}, out=folder / name).summary["final"]["test_loss"]
        for name, num in (("samples", steps), ("steps", found["steps_committed"]))
    }
    return {
        **{key: value for key, value in found.items() if key != "views"},
        "time_s": run.summary["time_s"],
        "views": len(found["views"]),
        "largest_replica_distance": float(run.evals["replica_distance"].max()),
        "test_loss": run.summary["final"]["test_loss"],
        "test_loss_without_faults_at_equal": calm,
        "remarks": run.summary.get("remarks", []),
    }


def draw(runs: dict[str, psgdsim.RunResult], step_time: float, file: Path) -> None:
    """Draw the steps of each rank over time, the simulation above the real run."""
    import matplotlib.pyplot as plt

    titles = {"sim": "simulated", "real": "real processes"}
    figure, panels = plt.subplots(len(runs), sharex=True, figsize=(9, 4.5), layout="constrained")
    for axes, (mode, run) in zip(panels, runs.items(), strict=True):
        steps, num_workers = run.steps, run.summary["world_size"]
        for rank in range(num_workers):
            own = steps["time"][steps["rank"] == rank]
            axes.broken_barh([(end - step_time, 1.1 * step_time) for end in own], (rank - 0.35, 0.7), linewidth=0)
        axes.set_title(f"{titles[mode]}: efficiency {run.summary['membership']['efficiency']:.2f}", loc="left")
        axes.set(ylabel="rank", yticks=range(num_workers), ylim=(num_workers - 0.5, -0.5))
        axes.set_xlim(0, run.summary["time_s"])
    panels[-1].set_xlabel("time [s]; a bar is a rank that trains")
    figure.savefig(file, dpi=110)


def main() -> None:
    """Run the storm in both modes, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=1200, help="how long to train")
    parser.add_argument("--step-time", type=float, default=0.5, help="in seconds")
    parser.add_argument("--workers", type=int, default=8)
    parser.add_argument("--out", type=Path, help="a new folder that keeps the runs and storm.png")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        out = options.out or Path(scratch)
        storm = storm_of(options.workers, options.step_time) | {"max_steps": options.steps}
        runs = {mode: psgdsim.run(storm, mode=mode, out=out / mode) for mode in ("sim", "real")}
        found = {mode: figures(storm, run, out / f"calm-{mode}") for mode, run in runs.items()}
        draw(runs, options.step_time, out / "storm.png")
    print(json.dumps({"versions": runs["sim"].summary["versions"], "results": found}, indent=2))


if __name__ == "__main__":
    main()
