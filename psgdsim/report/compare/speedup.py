"""Speed-up: the throughput of one model, relative to that on one worker."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.wording import cli_or_python
from psgdsim.report.compare.differences import MODE, SEED
from psgdsim.report.compare.groups import WORLD_SIZE, LabelledRun, SeedGroup, group_runs
from psgdsim.report.compare.statistics import Interval, mean_interval, model_throughput
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.progress import is_calibrated, is_emulated, num_models
from psgdsim.runs.sweeps.table import added_baselines
from psgdsim.scenario.stored import scenario_data

ADDED_BASELINE_NAME: Final = "plain SGD"
"""The name of the baseline that a sweep has added."""

_MODES: Final = {"sim": "simulated", "real": "real"}

ScalingCurve = dict[int, Interval]
"""A number for each world size."""


def find_baseline(runs: Sequence[LabelledRun], among: Sequence[LabelledRun] = ()) -> SeedGroup:
    """Return the fastest one-worker setting of the runs, or else the baseline added by the sweep.

    If neither exists, the baseline comes from `among`, such as the runs of other panels.

    Raises:
        PsgdsimError: no run on one worker took time.
    """
    why = f"there is no run with world_size=1: sweep with {_baseline_option()}"
    if not any(run.result.summary.get("seconds", {}).get("compute") for run in runs):
        why = "alone, it would take no time: give the scenario a `compute`"
    for settings in _baseline_candidates(runs, among):
        rates = [mean_interval(list(map(model_throughput, group.runs))).mean for group in settings]
        if timed := [mean for mean in rates if mean > 0]:
            return settings[rates.index(max(timed))]
        if settings:
            why = "those took no time: give the scenario a `compute`"
    raise PsgdsimError(f"speed-up compares with one rank; {why}")


def _baseline_candidates(runs: Sequence[LabelledRun], among: Sequence[LabelledRun]) -> Iterator[list[SeedGroup]]:
    yield _on_one_worker(runs)
    baselines = added_baselines(run.result for run in runs)
    added = group_pairs((repr({**scenario_data(run.folder), SEED: None}), run) for run in baselines)
    yield [SeedGroup({"name": ADDED_BASELINE_NAME}, tuple(same)) for same in added.values()]
    yield _on_one_worker(among)


def _on_one_worker(runs: Sequence[LabelledRun]) -> list[SeedGroup]:
    return group_runs([run for run in runs if run.result.summary[WORLD_SIZE] == 1], WORLD_SIZE)


def is_scaling(runs: Sequence[LabelledRun]) -> bool:
    """Return whether runs of several sizes have a baseline, or a setting that is tried at several sizes."""
    results = [run.result for run in runs]
    sizes = {result.summary[WORLD_SIZE] for result in results}
    has_curve = any(
        len({result.summary[WORLD_SIZE] for result in group.runs}) > 1 for group in group_runs(runs, WORLD_SIZE)
    )
    return len(sizes) > 1 and (has_curve or 1 in sizes or bool(added_baselines(results)))


def baselines_by_mode(runs: Sequence[LabelledRun], among: Sequence[LabelledRun] = ()) -> dict[str, SeedGroup]:
    """Return each mode's baseline; emulated and simulated runs have the same clock and may share a baseline.

    Calibrated simulations use the real baseline, so that two speed-ups differ only as much as the underlying runs.

    Raises:
        PsgdsimError: no mode has a baseline.
    """
    shared = find_baseline(runs, among)
    real = [run.result for run in runs_in_mode([*runs, *among], "real")]
    by_mode = {}
    for mode in dict.fromkeys(run.result.summary[MODE] for run in runs):
        try:
            by_mode[mode] = find_baseline(runs_in_mode(runs, mode), runs_in_mode(among, mode))
        except PsgdsimError:
            if all(map(is_emulated, real)):
                by_mode[mode] = shared
    if "real" in by_mode and all(map(is_calibrated, real)):
        return dict.fromkeys(by_mode, by_mode["real"])
    return by_mode


def baseline_warnings(runs: Sequence[LabelledRun]) -> Iterator[str]:
    """Yield a warning if only one of the two modes has a baseline run."""
    if not all(runs_in_mode(runs, mode) for mode in _MODES):
        return
    try:
        units = baselines_by_mode(runs)
    except PsgdsimError:
        return
    for mode, words in _MODES.items():
        if mode not in units:
            yield (
                f"the {words} runs have no speed-up: add a {words} run with world_size=1, or sweep with "
                f"{_baseline_option()}"
            )
        elif (other := units[mode].runs[0].summary[MODE]) != mode:
            yield f"the speed-up of the {words} runs is relative to the {_MODES[other]} run on one worker"


def _baseline_option() -> str:
    return cli_or_python("--baseline", "baseline=True")


def runs_in_mode(runs: Sequence[LabelledRun], mode: str) -> list[LabelledRun]:
    """Return the simulated runs, or the real ones."""
    return [run for run in runs if run.result.summary[MODE] == mode]


def speedup_measure(units: dict[str, SeedGroup], *, all_models: bool = False) -> Callable[[StoredRun], float]:
    """Return a measure of throughput relative to the same-seed baseline run, or else to the baseline mean."""
    means = {mode: mean_interval(list(map(model_throughput, group.runs))).mean for mode, group in units.items()}
    paired = {(mode, run.summary[SEED]): model_throughput(run) for mode, group in units.items() for run in group.runs}

    def measure(run: StoredRun) -> float:
        mode = run.summary[MODE]
        same_seed = paired.get((mode, run.summary[SEED]), 0.0)
        return (
            model_throughput(run)
            * (num_models(run) if all_models else 1)
            / (same_seed if same_seed > 0 else means.get(mode, math.nan))
        )

    return measure


def scaling_curves(runs: Sequence[LabelledRun], measure: Callable[[StoredRun], float]) -> dict[str, ScalingCurve]:
    """Return a measure over the number of workers for each setting, with the margin over seeds."""
    curves = {}
    for group in group_runs([run for run in runs if not math.isnan(measure(run.result))], WORLD_SIZE):
        by_size = group_pairs((run.summary[WORLD_SIZE], measure(run)) for run in group.runs)
        curves[group.name] = {size: mean_interval(by_size[size]) for size in sorted(by_size)}
    return curves


def models_text(runs: Sequence[StoredRun]) -> str:
    """Return how many models the runs train at once, such as `1 to 70 models`; empty for single models."""
    counts = sorted({num_models(run) for run in runs})
    if counts[-1] == 1:
        return ""
    return f"{counts[0]} models" if len(counts) == 1 else f"{counts[0]} to {counts[-1]} models"


def label_with_models(group: SeedGroup) -> str:
    """Return the name of a setting, with the number of models if there are several."""
    text = models_text(group.runs)
    if not group.settings:
        return text or group.name
    return f"{group.name} ({text})" if text else group.name
