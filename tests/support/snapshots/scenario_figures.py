"""The figures in the `# See:` lines of the shipped scenarios, and how to measure them.

`scenario_figures.yaml` lists runs for each scenario. A run is written as overrides, separated by `; `, where `row 3`
stands for the third setting of the scenario's sweep. Its figures are written as a measure, a sign and a number:

- `s=1.94` is right to the digits shown. An accuracy may be off by 0.02, because rounding differs between CPUs.
- `s~1.94` may be off by a quarter: it depends on what was learned, as the time to a target accuracy does, or
  is estimated from a shorter run.
- `loss>1` and `accuracy<0.2` are bounds, such as for runs that diverge.

Instead of a run, `derived` lists numbers that are not measured, such as those of a formula.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from ruamel.yaml import YAML

import psgdsim
from snapshots.scenario_rows import rows

Summary = dict[str, Any]

FIGURES: dict[str, dict[str, str]] = YAML(typ="safe").load(Path(__file__).with_suffix(".yaml"))
RUNS = [(name, run) for name, runs in FIGURES.items() for run in runs if run != "derived"]

GRADIENT_NBYTES = 4 * 26_122  # D, of the mlp that most scenarios train


def _ms_per_step(summary: Summary, seconds: float = 0.0) -> float:
    return 1e3 * (summary["time_s"] - seconds) / summary["steps"]


MEASURES: dict[str, Callable[[Summary], float]] = {
    "s": lambda summary: summary["time_s"],
    "ms": _ms_per_step,
    "extra_ms": lambda summary: _ms_per_step(summary, summary["seconds"]["compute"]),
    "steps": lambda summary: summary["steps"],
    "efficiency": lambda summary: summary["efficiency"],
    "MB": lambda summary: summary["bytes"]["total"] / 1e6,
    "up": lambda summary: sum(summary["bytes"]["sent"][: summary["world_size"]]) / 1e6,
    "down": lambda summary: sum(summary["bytes"]["sent"][summary["world_size"] :]) / 1e6,
    "gradients": lambda summary: summary["bytes"]["payload_total"] / summary["steps"] / GRADIENT_NBYTES,
    "accuracy": lambda summary: summary["final"]["test_accuracy"],
    "loss": lambda summary: summary["final"]["test_loss"],
    "mean_f1": lambda summary: summary["final"]["f1_mean"],
    "worst_f1": lambda summary: summary["final"]["f1_worst_tenth"],
    "staleness": lambda summary: summary["staleness"]["mean"],
    "max_staleness": lambda summary: summary["staleness"]["max"],
    "computing": lambda summary: 100 * summary["seconds"]["compute"] / summary["time_s"],
    "speedup": lambda summary: summary["world_size"] * summary["seconds"]["compute"] / summary["time_s"],
}


class Figure(NamedTuple):
    measure: str
    sign: str
    number: str

    def holds(self, value: float) -> bool:
        stated = float(self.number)
        if self.sign in "<>":
            return value < stated if self.sign == "<" else value > stated
        if self.sign == "~":
            return abs(value - stated) <= stated / 4
        last_digit = 10.0 ** -len(self.number.partition(".")[2])
        return abs(value - stated) <= (0.02 if self.measure == "accuracy" else 0.501 * last_digit)


def figures_in(text: str) -> list[Figure]:
    """Return the figures of a run, written like `s=1.94 accuracy>0.9`."""
    return [Figure(*re.fullmatch(r"(\w+)([=~<>])([\d.]+)", word).groups()) for word in text.split()]


def see_lines(path: Path) -> str:
    """Return the text from `# See:` to the end of a scenario's first comment."""
    lines = path.read_text(encoding="utf-8").splitlines()[1:]
    return " ".join(line[2:] for line in itertools.takewhile(lambda line: line.startswith("# "), lines))


def numbers_in(text: str) -> set[str]:
    """Return the numbers that stand alone in a text, so not those in names such as `ring_8nodes`."""
    return set(re.findall(r"(?<![\w.])\d+(?:\.\d+)?(?!\w|\.\d)", text))


def settings_in(path: Path) -> set[str]:
    """Return the numbers that a scenario sets or asks about, and those in the overrides of its runs."""
    question, _, rest = path.read_text(encoding="utf-8").partition("\n")
    runs = FIGURES[path.stem]
    return numbers_in(" ".join([question, re.sub(r"#.*", "", rest), *runs, runs.get("derived", "")]))


def summary_of(path: Path, run: str, folder: Path) -> Summary:
    """Return the summary of a run, simulated in the quickest way; that changes neither its times nor its bytes."""
    overrides = []
    for part in filter(None, run.split("; ")):
        overrides += rows(path)[int(part[4:]) - 1] if part.startswith("row ") else [part]
    return psgdsim.run(path, out=folder, overrides=[*overrides, "trace=off", "execution=batched"]).summary
