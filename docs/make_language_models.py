"""Draw the plots of a small GPT on distant machines, or print the bandwidths that DiLoCo needs.

python docs/make_language_models.py SWEEP [EMULATED]     # a picture, from sweeps of `diloco_gpt_8nodes`
python docs/make_language_models.py                      # the table
"""

from __future__ import annotations

import sys
from pathlib import Path

from make_pictures import store_figure
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from scipy.optimize import newton

import psgdsim
from psgdsim.report.metrics import Quantity, metric_over
from psgdsim.report.plots.colours import method_styles
from psgdsim.report.plots.curves import MEASURED_STYLE
from psgdsim.report.plots.legends import merge_legends
from psgdsim.scenario import load
from psgdsim.scenario.experiment import build
from psgdsim.scenario.sweep import as_overrides, combinations
from psgdsim.testing.training import run_scenario

DOCS = Path(__file__).parent
SCENARIO = DOCS.parent / "scenarios" / "diloco_bandwidth_2nodes.yaml"


def draw(simulated: str, emulated: str | None = None) -> None:
    """Draw the test loss of each run against seconds and against bytes: simulations as lines, real runs as rings."""
    figure = Figure(figsize=(9, 3.6), layout="constrained")
    for axes, x in zip(figure.subplots(1, 2, sharey=True), ("time", "bytes"), strict=True):
        psgdsim.plot(simulated, y="test_loss", x=x, log="x" if x == "bytes" else None, ax=axes)
        if emulated:
            add_rings(axes, emulated, x)
        axes.set_ylabel("test loss per token [nat]")
        axes.label_outer()
    merge_legends(figure)
    store_figure(figure, "diloco_gpt_emulated" if emulated else "diloco_gpt")


def add_rings(axes: Axes, emulated: str, x: Quantity) -> None:
    """Draw the evaluations of a sweep's real runs."""
    sweep = psgdsim.load_sweep(emulated)
    styles = method_styles(sweep.table["name"])
    for name, run in zip(sweep.table["name"], sweep.runs, strict=True):
        axes.plot(*metric_over(run, "test_loss", x), color=styles[name]["color"], **MEASURED_STYLE)
    axes.plot([], [], color="black", label="measured in real mode", **MEASURED_STYLE)
    axes.legend()


def bandwidth(setting: list[str], utilisation: float) -> float:
    """Return the bandwidth at which workers compute for this share of a period [Gbit/s]."""
    period = load(SCENARIO, setting).strategy.parameters.get("period", 1)

    def excess(slowness: float) -> float:  # piecewise linear, so that a few secants find its root
        overrides = [*setting, f"topology.bandwidth={1 / slowness:.6f} Gbit/s", f"max_steps={period + 2}"]
        steps = run_scenario(build(load(SCENARIO, overrides))).reports[0].rows
        return float(steps[period]["time"] - steps[0]["time"] - 0.1 * period / utilisation)

    return float(1 / newton(excess, 0.04 * period, x1=0.03 * period, tol=1e-6 * period))


def main() -> None:
    """Draw the picture if a sweep is named, else print the table."""
    if sys.argv[1:]:
        draw(*sys.argv[1:])
        return
    sweep = load(SCENARIO).sweep
    assert sweep is not None
    for setting in combinations(sweep, {}):
        cells = [f"{bandwidth(as_overrides(sweep, setting), share):.3g}" for share in (0.5, 0.8, 0.9, 0.95, 0.99)]
        sys.stdout.write(f"| {setting['name']} | {' | '.join(cells)} |\n")


if __name__ == "__main__":
    main()
