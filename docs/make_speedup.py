"""Draw images/emulated_speedup.png anew: real runs of 1 to 8 workers beside their simulations. Takes minutes.

python docs/make_speedup.py [user|kernel]
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import matplotlib.pyplot as plt

from psgdsim.fidelity.pairs import compare
from psgdsim.fidelity.suite import Cell
from psgdsim.real.launch import kept_template
from psgdsim.report.plots.colours import curve_style
from psgdsim.report.plots.curves import finish

WORKERS = (1, 2, 4, 6, 8)
WAYS = {
    "local SGD, period 5": ("local-sgd", ["strategy.period=5"]),
    "ring all-reduce": ("ring", []),
    "parameter server": ("server-sync", []),
}
HOW = {"user": "links emulated in user space", "kernel": "links shaped by the kernel"}


def speedups(strategy: str, changes: list[str], emulate: Any) -> tuple[list[float], list[float]]:
    """Return samples per second against those of one worker that only computes: simulated, and real."""
    rates = []
    for workers in WORKERS:
        scenario = Cell(strategy, workers, "star").scenario(emulate)
        found = compare(scenario, emulate=emulate, repeat=1, overrides=[*changes, "compute.time=400 ms"])
        rates.append(found.quantities["throughput"])
    alone = scenario["batch_size"] / 0.4
    return [rate.predicted / alone for rate in rates], [rate.measured / alone for rate in rates]


def main(emulate: str = "user") -> None:
    """Run all, print the numbers and draw them."""
    title = f"100 Mbit/s, 400 ms a gradient; all processes on one machine, {HOW[emulate]}"
    figure, axes = plt.subplots(figsize=(8, 4.2), layout="constrained")
    axes.plot(WORKERS, WORKERS, ":", color="0.7")
    for place, (name, way) in enumerate(WAYS.items()):
        simulated, real = speedups(*way, emulate)
        style = curve_style(place)
        axes.plot(WORKERS, simulated, color=style["color"], label=f"{name}: simulated")
        axes.plot(WORKERS, real, style["marker"], color=style["color"], label="real, over TCP")
        pairs = (f"{num}: {one:.2f} / {other:.2f}" for num, one, other in zip(WORKERS, simulated, real, strict=True))
        sys.stdout.write(f"{name:20} simulated / real  {'   '.join(pairs)}\n")
    axes.set(xlabel="workers", ylabel="speed-up in samples per second", ylim=(0, None))
    axes.legend(frameon=False)
    finish(axes, title)
    figure.savefig(Path(__file__).parent / "images" / "emulated_speedup.png", dpi=100)


if __name__ == "__main__":
    with kept_template():
        main(*sys.argv[1:])
