"""An estimate of three unequal sites with stragglers or failures, against long runs of its rows' scenarios.

Either 1 % of each GPU's steps take three times as long, or each GPU fails once in 10 days. Young's interval and Daly's
efficiency are printed beside the estimate.

python benchmarks/estimate_failures.py [--days N] [--method NAME ...]
"""

from __future__ import annotations

import argparse
import math
import tempfile
from pathlib import Path
from typing import Any

import psgdsim
from psgdsim.planning.estimates.rows import EstimateRow

# With a measured step and few layers, a month of steps takes minutes to simulate.
JOB: dict[str, Any] = {
    "gpus": [32, 16, 16],
    "bandwidth": ["25 Gbit/s", "10 Gbit/s", "5 Gbit/s"],
    "step_time": ["9 s", "22 s", "22 s"],
    "batch_size": 16,
    "context": 4096,
    "period": 24,
    "overrides": {"model.layers": 4},
    "quiet": True,
}
METHODS = ["HSDP", "DiLoCo", "streaming DiLoCo"]
NUM_GPUS = 64
GPU_MTBF_DAYS = 10
RESTART = 600
WRITE_RATE = 250e6
STATE_BYTES = {"HSDP": 12, "DiLoCo": 16, "streaming DiLoCo": 20}
"""Per parameter, by hand: float32 parameters and two moments, the outer momentum, and the last average."""


def simulated_share(row: EstimateRow, scenario: Path, days: float) -> float:
    """Return the samples of a run, as a share of those at the row's step."""
    overrides = {"max_steps": None, "max_time": f"{days} d", "trace": "off"}
    summary = psgdsim.run(scenario, overrides=overrides, out=scenario.with_suffix(""), quiet=True).summary
    workers = summary.get("membership", {}).get("mean_workers", NUM_GPUS)
    return summary["steps"] * workers / NUM_GPUS * row.seconds_per_step / summary["time_s"]


def young_and_daly(method: str) -> tuple[float, float]:
    """Return Young's interval [s], and Daly's efficiency for it."""
    mtbf = GPU_MTBF_DAYS * 86_400 / NUM_GPUS
    write = STATE_BYTES[method] * 8e9 / 16 / WRITE_RATE
    interval = math.sqrt(2 * mtbf * write)
    return interval, interval / (mtbf * math.exp((RESTART + write) / mtbf) * math.expm1((interval + write) / mtbf))


def compare_stragglers(method: str, days: float, folder: Path) -> None:
    """Print a row's step with stragglers, and that of a run."""
    [steady] = psgdsim.estimate("8B", methods=method, out=folder / "steady", **JOB)
    [row] = psgdsim.estimate("8B", methods=method, stragglers="1%x3", out=folder / "stragglers", **JOB)
    simulated = row.seconds_per_step / simulated_share(row, row.scenario, days / 10)
    print(
        f"{method}, step: {steady.seconds_per_step:.1f} s without stragglers, "
        f"estimated {row.seconds_per_step:.1f} s, simulated {simulated:.1f} s"
    )


def compare_failures(method: str, days: float, folder: Path) -> None:
    """Print a row's efficiencies, and those of runs and of the formulas."""
    [row] = psgdsim.estimate("8B", methods=method, mtbf=f"{GPU_MTBF_DAYS} d", out=folder / "failures", **JOB)
    young, daly = young_and_daly(method)
    print(
        f"{method}, restarts: estimated {row.efficiency:.1%} at {row.checkpoint_steps * row.seconds_per_step:.0f} s, "
        f"simulated {simulated_share(row, row.scenario, days):.1%}, Young and Daly {daly:.1%} at {young:.0f} s"
    )
    elastic = simulated_share(row, row.scenario.with_stem(f"{row.scenario.stem}_elastic"), days)
    print(f"{method}, elastic: estimated {row.elastic_efficiency:.1%}, simulated {elastic:.1%}")


def main() -> None:
    """Print the comparisons of each method."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--days", type=float, default=60, help="the length of a run with failures")
    parser.add_argument("--method", nargs="+", choices=METHODS, default=METHODS)
    arguments = parser.parse_args()
    for method in arguments.method:
        with tempfile.TemporaryDirectory() as folder:
            compare_stragglers(method, arguments.days, Path(folder))
            compare_failures(method, arguments.days, Path(folder))


if __name__ == "__main__":
    main()
