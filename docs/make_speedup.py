"""Draw images/emulated_speedup.png anew: real runs of 1 to 8 workers beside their simulations. Takes minutes.

python docs/make_speedup.py [user|kernel]
"""

from __future__ import annotations

import sys
from typing import Any

import matplotlib.pyplot as plt
from make_pictures import store_figure

from psgdsim.real.launch import kept_template
from psgdsim.report.fidelity.pairs import compare
from psgdsim.report.fidelity.suite import Cell
from psgdsim.report.plots.colours import method_styles
from psgdsim.report.plots.curves import MEASURED_STYLE, finish

WORKERS = (1, 2, 4, 6, 8)
WAYS = {
    "local SGD, period 5": ("local-sgd", ["strategy.period=5"]),
    "ring all-reduce": ("ring", []),
    "parameter server": ("server-sync", []),
}
HOW = {"user": "emulated in user space", "kernel": "shaped by the kernel"}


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
    title = f"100 Mbit/s links ({HOW[emulate]}), 400 ms per gradient, all processes on one machine"
    figure, axes = plt.subplots(figsize=(8, 4.2), layout="constrained")
    axes.plot(WORKERS, WORKERS, color="0.6", linewidth=1, label="ideal")
    for name, style in method_styles(WAYS).items():
        simulated, real = speedups(*WAYS[name], emulate)
        axes.plot(WORKERS, simulated, label=name, **style)
        axes.plot(WORKERS, real, color=style["color"], **MEASURED_STYLE)
        pairs = (f"{num}: {one:.2f} / {other:.2f}" for num, one, other in zip(WORKERS, simulated, real, strict=True))
        sys.stdout.write(f"{name:20} simulated / real  {'   '.join(pairs)}\n")
    axes.plot([], [], color="black", label="measured in real mode", **MEASURED_STYLE)
    axes.set(xlabel="number of workers", ylabel="speed-up in samples per second", ylim=(0, None))
    axes.legend(frameon=False)
    finish(axes, title)
    store_figure(figure, "emulated_speedup")


if __name__ == "__main__":
    with kept_template():
        main(*sys.argv[1:])
