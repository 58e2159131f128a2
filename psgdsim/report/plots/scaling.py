"""The speed-up plot of runs: simulated curves, and the points that real runs have measured on them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.report.compare.differences import MODE, SEED
from psgdsim.report.compare.groups import SIZE, Group, Run, groups, without
from psgdsim.report.compare.speedup import (
    ADDED,
    Curve,
    baseline_warnings,
    baselines,
    curves_of,
    models_text,
    of_mode,
    speedup,
    with_models,
)
from psgdsim.report.plots.colours import styles_of
from psgdsim.report.plots.curves import plot_speedup
from psgdsim.report.plots.text import as_label
from psgdsim.runs.results.progress import num_models

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_OF_REAL_MODE: Final = (MODE, "device", "real")


def keys_of_mode(runs: Sequence[Run]) -> list[str]:
    """Return the settings that only tell the real runs from the simulated ones; none unless there are both."""
    modes = [of_mode(runs, mode) for mode in ("sim", "real")]
    if not all(modes):
        return []
    keys = dict.fromkeys(key for run in runs for key in run.settings if key not in (SIZE, SEED))
    return [key for key in keys if _follows_mode(key, modes)]


def _follows_mode(key: str, modes: Sequence[Sequence[Run]]) -> bool:
    simulated, real = ({run.settings.get(key) for run in runs} for runs in modes)
    return key.partition(".")[0] in _OF_REAL_MODE or (len(simulated) == len(real) == 1 and simulated != real)


def other_differences(runs: Sequence[Run]) -> list[str]:
    """Return the settings in which the real runs differ from the curves that they are drawn on."""
    return [key for key in keys_of_mode(runs) if key.partition(".")[0] not in _OF_REAL_MODE]


def plot_scaling(
    runs: Sequence[Run], among: Sequence[Run], title: str | None, ax: Axes | None, *, all_models: bool
) -> Axes:
    """Draw the speed-up of one panel's runs; `among` has the runs of all panels, for styles and labels."""
    omitted = keys_of_mode(among)
    runs, among = _without(runs, omitted), _without(among, omitted)
    units = baselines(runs, among)
    measure = speedup(units, all_models=all_models)
    real = of_mode(runs, "real") if omitted else []
    curves = curves_of(of_mode(runs, "sim") if omitted else runs, measure)
    every = groups(among, SIZE)
    labels = {group.name: with_models(group) for group in every}
    measured = curves_of(real, measure)
    if not (curves or measured):
        raise PsgdsimError(next(baseline_warnings(among), "speed-up: expected runs that took time; got none"))
    axes = plot_speedup(
        _named(curves, labels, "mean"),
        margins=_named(curves, labels, "spread"),
        measured=_named(measured, labels, "mean"),
        title=title,
        ax=ax,
        has_legend=len(runs) < len(among),
        styles={labels[name]: style for name, style in styles_of(every).items()},
    )
    axes.set_ylabel("\n".join(_label_lines(among, units, has_curves=len(curves) > 1, all_models=all_models)))
    return axes


def _without(runs: Sequence[Run], keys: Sequence[str]) -> list[Run]:
    return [Run(run.result, without(run.settings, keys)) for run in runs]


def _named(curves: Mapping[str, Curve], labels: Mapping[str, str], field: str) -> dict[str, dict[int, float]]:
    return {
        labels[name]: {size: getattr(each, field) for size, each in curve.items()} for name, curve in curves.items()
    }


def _label_lines(
    runs: Sequence[Run], units: Mapping[str, Group], *, has_curves: bool, all_models: bool
) -> Iterator[str]:
    """Yield the lines of the y label, which name the measured models and the baseline."""
    if not models_text([run.result for run in runs]):
        yield "speed-up over one worker"
    else:
        yield f"speed-up of {'all models together' if all_models else 'one model'} over one worker"
    names = dict.fromkeys(group.name for group in units.values())
    if has_curves or ADDED in names:
        yield f"baseline: {as_label('; '.join(names))}"


def scaling_numbers(
    runs: Sequence[Run], among: Sequence[Run], *, all_models: bool
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the points of `plot_scaling`, each with the name of its curve."""
    omitted = keys_of_mode(among)
    runs, among = _without(runs, omitted), _without(among, omitted)
    measure = speedup(baselines(runs, among), all_models=all_models)
    has_models = bool(models_text([run.result for run in among]))
    parts = {mode: of_mode(runs, mode) for mode in ("sim", "real")} if omitted else {"": runs}
    for mode, part in parts.items():
        models = curves_of(part, num_models)
        for name, curve in curves_of(part, measure).items():
            for size, each in curve.items():
                point = {SIZE: str(size), "speedup": each.mean, "margin": each.margin, "runs": each.num}
                if has_models:
                    point["models"] = round(models[name][size].mean)
                if mode:
                    point[MODE] = mode
                yield name, point
