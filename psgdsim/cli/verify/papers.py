"""Checks of the scenarios in `scenarios/papers/` against published results; see docs/evidence/learning.md."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean, median
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, ScenarioError, name_hint
from psgdsim.cli.verify.checks import VerifyResult, at_most, compare
from psgdsim.runs.run import run
from psgdsim.scenario import load
from psgdsim.scenario.examples import papers_folder
from psgdsim.scenario.sweep import as_overrides, combinations, is_label
from psgdsim.scenario.sweep_section import Sweep

Evals = Mapping[str, Any]
"""The columns of `evals.csv`."""


class PaperResults(NamedTuple):
    """The published results of one scenario.

    Attributes:
        quantity: the name of the measured value.
        measure: returns that value for one run.
        judge: `(name, published, average over seeds, source) -> check`.
        source: where the values were published.
        published: the value of each setting of the scenario's sweep, keyed by the setting's labels.
        average: combines the values of the seeds.
        is_default: whether the scenario runs without `--only`.
    """

    quantity: str
    measure: Callable[[Evals], float]
    judge: Callable[[str, float, float, str], VerifyResult]
    source: str
    published: Mapping[str, float]
    average: Callable[[Iterable[float]], float] = fmean
    is_default: bool = True


def _rounds_to_target(evals: Evals) -> float:
    return float(min(evals["step"][evals["test_accuracy"] >= 0.97], default=math.inf))


def _final_accuracy(num: int) -> Callable[[Evals], float]:
    """Return the measure of the mean test accuracy in the last `num` evaluations."""
    return lambda evals: fmean(evals["test_accuracy"][-num:])


def _flatten_table(columns: Sequence[str], rows: Mapping[str, Sequence[float]]) -> dict[str, float]:
    return {f"{row}/{column}": value for row in rows for column, value in zip(columns, rows[row], strict=True)}


PAPERS: Final[dict[str, PaperResults]] = {
    "distilgpt2": PaperResults(
        "loss",
        lambda evals: float(evals["test_loss"][-1]),
        partial(compare, tolerance=4e-4),
        "transformers",
        {"": 2.45753},
    ),
    # An upper bound, because the learning rate and the initial weights of the paper are not known.
    "fedavg_mnist": PaperResults("rounds", _rounds_to_target, at_most, "arXiv 1602.05629", {"iid": 87, "non-iid": 664}),
    "fedprox_mnist": PaperResults(
        "accuracy",
        _final_accuracy(50),
        partial(compare, tolerance=0.05),
        "Flower's baseline fedprox",
        _flatten_table(
            ("none", "half", "most"),
            {"fedavg": (0.775, 0.741, 0.633), "mu-0": (0.755, 0.756, 0.757), "mu-2": (0.824, 0.824, 0.828)},
        ),
    ),
    "ipm_mnist": PaperResults(
        "accuracy", _final_accuracy(6), partial(compare, tolerance=0.03), "ByzFL's example", {"": 0.952}
    ),
    # The median, because one seed that lingers on a plateau of the loss would dominate the mean.
    "marina_mushrooms": PaperResults(
        "squared norm, median of the seeds",
        lambda evals: float(evals["gradient_norm"][-1]) ** 2,
        partial(compare, tolerance=0.2),
        "a quarter of Flower's baseline dasha",
        {"step-0.25": 2.18e-5, "step-0.5": 5.3e-6, "step-1": 1.73e-6},
        average=median,
    ),
    # Takes about a day of one core, and is not known to pass.
    "robust_mnist": PaperResults(
        "accuracy",
        _final_accuracy(5),
        partial(compare, tolerance=0.1),
        "arXiv 2006.09365",
        _flatten_table(
            ("mean", "krum", "median", "geometric-median", "centered-clipping"),
            {"iid": (0.9320, 0.9036, 0.9080, 0.9292, 0.9316), "non-iid": (0.9273, 0.3733, 0.6427, 0.7893, 0.9153)},
        ),
        is_default=False,
    ),
}


def reproductions(only: Sequence[str], num_seeds: int | None, overrides: Sequence[str]) -> Iterator[VerifyResult]:
    """Run each setting of the scenarios. A scenario that cannot run, such as for lack of data, is a failed check.

    Args:
        only: names of scenarios or of settings, such as `fedavg_mnist/iid`; empty for the default scenarios.
        num_seeds: the number of seeds; None for the number in each scenario's sweep.
        overrides: changes of every scenario, applied after the setting's overrides.

    Raises:
        ScenarioError: a name in `only` is unknown.
    """
    names = [f"{stem}/{setting}".rstrip("/") for stem, paper in PAPERS.items() for setting in paper.published]
    for wanted in only:
        if not any(_is_under(name, wanted) for name in names):
            raise ScenarioError(f"--only: no experiment is called {wanted!r}; {name_hint(wanted, {*PAPERS, *names})}")
    only = only or [stem for stem, paper in PAPERS.items() if paper.is_default]
    chosen = [name for name in names if any(_is_under(name, wanted) for wanted in only)]
    for stem, paper in PAPERS.items():
        try:
            for name in filter(partial(_is_under, prefix=stem), chosen):
                setting = name.partition("/")[2]
                runs = _run_seeds(papers_folder() / f"{stem}.yaml", setting, num_seeds, overrides)
                got = paper.average(map(paper.measure, runs))
                check = paper.judge(f"{name}: {paper.quantity}", paper.published[setting], got, paper.source)
                yield check if math.isfinite(got) else check._replace(error=None)  # JSON has no infinity
        except PsgdsimError as error:
            yield VerifyResult(stem, "a run", "an error", str(error))


def _is_under(name: str, prefix: str) -> bool:
    return f"{name}/".startswith(f"{prefix}/")


def settings_of(sweep: Sweep) -> dict[str, list[str]]:
    """Return the overrides of each setting of a sweep, keyed by the setting's labels joined with slashes."""
    return {
        "/".join(value for key, value in setting.items() if is_label(key)): as_overrides(sweep, setting)
        for setting in combinations(sweep, {})
    }


def _run_seeds(file: Path, setting: str, num_seeds: int | None, overrides: Sequence[str]) -> Iterator[Evals]:
    """Yield the evaluations of one setting for each seed."""
    scenario = load(file, overrides)
    sweep = scenario.sweep or Sweep()
    changes = [*settings_of(sweep)[setting], *overrides]
    for seed in range(scenario.seed, scenario.seed + (num_seeds or sweep.seeds)):
        with TemporaryDirectory() as folder:
            yield run(file, quiet=True, out=Path(folder) / "run", overrides=changes, seed=seed).evals
