"""Speed-up: the throughput of one model, relative to that on one worker."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.wording import for_caller
from psgdsim.report.compare.differences import MODE, SEED
from psgdsim.report.compare.groups import SIZE, Group, Run, groups
from psgdsim.report.compare.statistics import Interval, interval, rate
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.progress import is_calibrated, is_emulated, num_models
from psgdsim.runs.sweeps.table import added_baselines
from psgdsim.scenario.stored import scenario_data

ADDED: Final = "plain SGD"
"""The name of the baseline that a sweep has added."""

_MODES: Final = {"sim": "simulated", "real": "real"}

Curve = dict[int, Interval]
"""A number for each world size."""


def baseline(runs: Sequence[Run], among: Sequence[Run] = ()) -> Group:
    """Return the fastest one-worker setting of the runs, or else the baseline that their sweep has added.

    If neither exists, the baseline comes from `among`, such as the runs of other panels.

    Raises:
        PsgdsimError: no run on one worker took time.
    """
    why = f"there is no run with world_size=1: sweep with {_option()}"
    if not any(run.result.summary.get("seconds", {}).get("compute") for run in runs):
        why = "alone, it would take no time: give the scenario a `compute`"
    for settings in _candidates(runs, among):
        rates = [interval(list(map(rate, group.runs))).mean for group in settings]
        if timed := [each for each in rates if each > 0]:
            return settings[rates.index(max(timed))]
        if settings:
            why = "those took no time: give the scenario a `compute`"
    raise PsgdsimError(f"speed-up compares with one rank; {why}")


def _candidates(runs: Sequence[Run], among: Sequence[Run]) -> Iterator[list[Group]]:
    yield _on_one_worker(runs)
    added: dict[str, list[StoredRun]] = {}
    for result in added_baselines(run.result for run in runs):
        added.setdefault(repr({**scenario_data(result.folder), SEED: None}), []).append(result)
    yield [Group({"name": ADDED}, tuple(same)) for same in added.values()]
    yield _on_one_worker(among)


def _on_one_worker(runs: Sequence[Run]) -> list[Group]:
    return groups([run for run in runs if run.result.summary[SIZE] == 1], SIZE)


def is_scaling(runs: Sequence[Run]) -> bool:
    """Return whether runs of several sizes have a baseline, or a setting that is tried at several sizes."""
    results = [run.result for run in runs]
    sizes = {result.summary[SIZE] for result in results}
    has_curve = any(len({each.summary[SIZE] for each in group.runs}) > 1 for group in groups(runs, SIZE))
    return len(sizes) > 1 and (has_curve or 1 in sizes or bool(added_baselines(results)))


def baselines(runs: Sequence[Run], among: Sequence[Run] = ()) -> dict[str, Group]:
    """Return the baseline of each mode; emulated and simulated runs have the same clock and may share it.

    Calibrated simulations use the real baseline, so that two speed-ups differ only as their runs do.

    Raises:
        PsgdsimError: no mode has a baseline.
    """
    shared = baseline(runs, among)
    real = [run.result for run in of_mode([*runs, *among], "real")]
    found = {}
    for mode in dict.fromkeys(run.result.summary[MODE] for run in runs):
        try:
            found[mode] = baseline(of_mode(runs, mode), of_mode(among, mode))
        except PsgdsimError:
            if all(map(is_emulated, real)):
                found[mode] = shared
    if "real" in found and all(map(is_calibrated, real)):
        return dict.fromkeys(found, found["real"])
    return found


def baseline_warnings(runs: Sequence[Run]) -> Iterator[str]:
    """Yield a warning for a mode that has no baseline of its own, while the other one has."""
    if not all(of_mode(runs, mode) for mode in _MODES):
        return
    try:
        units = baselines(runs)
    except PsgdsimError:
        return
    for mode, words in _MODES.items():
        if mode not in units:
            yield f"the {words} runs have no speed-up: add a {words} run with world_size=1, or sweep with {_option()}"
        elif (other := units[mode].runs[0].summary[MODE]) != mode:
            yield f"the speed-up of the {words} runs is relative to the {_MODES[other]} run on one worker"


def _option() -> str:
    return for_caller("--baseline", "baseline=True")


def of_mode(runs: Sequence[Run], mode: str) -> list[Run]:
    """Return the simulated runs, or the real ones."""
    return [run for run in runs if run.result.summary[MODE] == mode]


def speedup(units: dict[str, Group], *, all_models: bool = False) -> Callable[[StoredRun], float]:
    """Return a measure of throughput relative to the baseline's run with the same seed, or else to its mean."""
    means = {mode: interval(list(map(rate, group.runs))).mean for mode, group in units.items()}
    paired = {(mode, run.summary[SEED]): rate(run) for mode, group in units.items() for run in group.runs}

    def measure(run: StoredRun) -> float:
        mode = run.summary[MODE]
        own = paired.get((mode, run.summary[SEED]), 0.0)
        return rate(run) * (num_models(run) if all_models else 1) / (own if own > 0 else means.get(mode, math.nan))

    return measure


def curves_of(runs: Sequence[Run], measure: Callable[[StoredRun], float]) -> dict[str, Curve]:
    """Return a measure over the number of workers for each setting, with its margin over seeds."""
    curves = {}
    for group in groups([run for run in runs if not math.isnan(measure(run.result))], SIZE):
        found: dict[int, list[float]] = {}
        for run in group.runs:
            found.setdefault(run.summary[SIZE], []).append(measure(run))
        curves[group.name] = {size: interval(found[size]) for size in sorted(found)}
    return curves


def models_text(runs: Sequence[StoredRun]) -> str:
    """Return how many models the runs train at once, such as `1 to 70 models`; empty for single models."""
    counts = sorted({num_models(run) for run in runs})
    if counts[-1] == 1:
        return ""
    return f"{counts[0]} models" if len(counts) == 1 else f"{counts[0]} to {counts[-1]} models"


def with_models(group: Group) -> str:
    """Return the name of a setting, and the number of its models if there are several."""
    text = models_text(group.runs)
    if not group.settings:
        return text or group.name
    return f"{group.name} ({text})" if text else group.name
