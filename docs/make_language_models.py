"""Draw the picture of docs/language_models.md, or print the table of bandwidths of docs/large_models.md.

python docs/make_language_models.py SWEEP [EMULATED]     # a picture, from sweeps of `diloco_gpt_8nodes`
python docs/make_language_models.py                      # the table
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np
from matplotlib.figure import Figure
from scipy.optimize import newton

import psgdsim
from psgdsim.scenario import load
from psgdsim.scenario.experiment import build
from psgdsim.scenario.sweep import as_overrides, combinations
from psgdsim.testing.training import run_scenario

DOCS = Path(__file__).parent
SCENARIO = DOCS.parent / "scenarios" / "diloco_bandwidth_2nodes.yaml"


def draw(sweeps: list[str]) -> None:
    """Draw the test loss of each run against seconds and against bytes: simulations as lines, real runs as rings."""
    figure = Figure(figsize=(9, 3.6), layout="constrained")
    by_time, by_bytes = figure.subplots(1, 2, sharey=True)
    colours: dict[str, str] = {}
    for summary in (file for sweep in sweeps for file in sorted(Path(sweep).rglob("summary.json"))):
        run = psgdsim.load_run(summary.parent)
        sent = [np.sum(run.steps["bytes"][run.steps["step"] == step]) / 1e6 for step in run.evals["step"]]
        kind, is_real = load(summary.parent / "scenario.yaml").strategy.kind, run.summary["mode"] == "real"
        style = colours.setdefault(kind, f"C{len(colours)}") + ("o" if is_real else ".-")
        fill = "none" if is_real else "full"
        by_time.plot(run.evals["time"], run.evals["test_loss"], style, fillstyle=fill, label=None if is_real else kind)
        by_bytes.plot(sent, run.evals["test_loss"], style, fillstyle=fill)
    by_time.set(xlabel="time [s]", ylabel="test loss per token [nat]", xlim=(0, None))
    by_bytes.set(xlabel="sent by all ranks [MB]", xscale="log")
    by_time.legend(frameon=False, title="lines: simulated; rings: real" if sweeps[1:] else None)
    figure.savefig(DOCS / "images" / f"diloco_gpt{'_emulated' if sweeps[1:] else ''}.png", dpi=100)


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
        draw(sys.argv[1:])
        return
    sweep = load(SCENARIO).sweep
    assert sweep is not None
    for setting in combinations(sweep, {}):
        cells = [f"{bandwidth(as_overrides(sweep, setting), share):.3g}" for share in (0.5, 0.8, 0.9, 0.95, 0.99)]
        sys.stdout.write(f"| {setting['name']} | {' | '.join(cells)} |\n")


if __name__ == "__main__":
    main()
