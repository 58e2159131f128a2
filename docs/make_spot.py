"""Draw the plots of spot machines and checkpoint intervals, and print their numbers.

python docs/make_spot.py methods SWEEP      # a sweep of `spot_16nodes_sweep`
python docs/make_spot.py intervals SWEEP    # a sweep of `checkpoints_4nodes_sweep`
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np
from make_pictures import store_figure
from matplotlib.figure import Figure

import psgdsim
from psgdsim.report import plot_timeline
from psgdsim.report.plots.legends import merge_legends
from psgdsim.sweeps import SweepResult

METHODS = ("all-reduce with restarts", "elastic all-reduce", "elastic DiLoCo")
MTBF, STEP, WRITE, RESTART = 3600, 10, 40, 50
"""The times in `checkpoints_4nodes_sweep` [s]."""


def methods(sweep: Path) -> Figure:
    """Draw who trains under each method."""
    figure = Figure(figsize=(9, 6), layout="constrained")
    runs = [psgdsim.load_run(sweep / name) for name in SweepResult(sweep).table["folder"]]
    for axes, name, run in zip(figure.subplots(len(runs), sharex=True), METHODS, runs, strict=True):
        summary = run.summary
        rate = 3600 * summary["committed_samples"] / summary["time_s"]
        plot_timeline(run, ax=axes, title=f"{name}: {rate:,.0f} samples per hour")
        axes.label_outer()
        print(
            name, round(rate), summary["efficiency"], len(summary["restarts"]), summary["lost_steps"], summary["wall_s"]
        )
    merge_legends(figure)
    return figure


def daly(interval: np.ndarray) -> np.ndarray:
    """Return the expected efficiency with this much training between two checkpoints [s]."""
    return interval / (MTBF * np.exp(RESTART / MTBF) * np.expm1((interval + WRITE) / MTBF))


def intervals(sweep: Path) -> Figure:
    """Draw the efficiency of each run over its interval, and the formulas."""
    table = SweepResult(sweep).table
    seconds = STEP * np.array([int(text.split()[0]) for text in table["checkpoint.every"]])
    figure = Figure(figsize=(6, 3.2), layout="constrained")
    axes, line = figure.subplots(), np.geomspace(100, 2400)
    axes.plot(line, daly(line), color="0.4", label="Daly's formula")
    axes.axvline(np.sqrt(2 * MTBF * WRITE), ymin=0.35, color="0.4", linestyle=":", label="Young's interval")
    axes.plot(seconds, table["efficiency"], "o", markerfacecolor="none", label="simulated, one run each")
    axes.set(xscale="log", xlabel="training between two checkpoints [s]", ylabel="efficiency")
    axes.set_xticks(np.unique(seconds), np.unique(seconds))
    axes.minorticks_off()
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False, loc="lower center")
    for each in np.unique(seconds):
        print(each, table["efficiency"][seconds == each].mean(), daly(each))
    return figure


if __name__ == "__main__":
    kind, folder = sys.argv[1:]
    drawn = {"methods": methods, "intervals": intervals}[kind](Path(folder))
    store_figure(drawn, f"spot_{kind}")
