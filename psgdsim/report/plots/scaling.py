"""The speed-up plot of runs: simulated curves, overlaid with the points measured by real runs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.report.compare import speedup
from psgdsim.report.compare.differences import MODE, SEED
from psgdsim.report.compare.groups import WORLD_SIZE, LabelledRun, SeedGroup, group_runs, without_keys
from psgdsim.report.plots.colours import group_styles
from psgdsim.report.plots.curves import plot_speedup
from psgdsim.report.plots.text import setting_label
from psgdsim.runs.results.progress import num_models

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_REAL_MODE_KEYS: Final = (MODE, "device", "real")


def mode_specific_keys(runs: Sequence[LabelledRun]) -> list[str]:
    """Return the settings that only tell the real runs from the simulated ones; none unless there are both."""
    modes = [speedup.runs_in_mode(runs, mode) for mode in ("sim", "real")]
    if not all(modes):
        return []
    keys = dict.fromkeys(key for run in runs for key in run.settings if key not in (WORLD_SIZE, SEED))
    return [key for key in keys if _follows_mode(key, modes)]


def _follows_mode(key: str, modes: Sequence[Sequence[LabelledRun]]) -> bool:
    simulated, real = ({run.settings.get(key) for run in runs} for runs in modes)
    return key.partition(".")[0] in _REAL_MODE_KEYS or (len(simulated) == len(real) == 1 and simulated != real)


def real_run_differences(runs: Sequence[LabelledRun]) -> list[str]:
    """Return the settings in which the real runs differ from the corresponding simulated curves."""
    return [key for key in mode_specific_keys(runs) if key.partition(".")[0] not in _REAL_MODE_KEYS]


def plot_scaling(
    runs: Sequence[LabelledRun], among: Sequence[LabelledRun], title: str | None, ax: Axes | None, *, all_models: bool
) -> Axes:
    """Draw the speed-up of one panel's runs; `among` has the runs of all panels, for styles and labels."""
    omitted = mode_specific_keys(among)
    runs, among = _drop_setting_keys(runs, omitted), _drop_setting_keys(among, omitted)
    units = speedup.baselines_by_mode(runs, among)
    measure = speedup.speedup_measure(units, all_models=all_models)
    real = speedup.runs_in_mode(runs, "real") if omitted else []
    curves = speedup.scaling_curves(speedup.runs_in_mode(runs, "sim") if omitted else runs, measure)
    all_groups = group_runs(among, WORLD_SIZE)
    labels = {group.name: speedup.label_with_models(group) for group in all_groups}
    measured = speedup.scaling_curves(real, measure)
    if not (curves or measured):
        raise PsgdsimError(next(speedup.baseline_warnings(among), "speed-up: expected runs that took time; got none"))
    axes = plot_speedup(
        _curves_by_label(curves, labels, "mean"),
        margins=_curves_by_label(curves, labels, "spread"),
        measured=_curves_by_label(measured, labels, "mean"),
        title=title,
        ax=ax,
        has_legend=len(runs) < len(among),
        styles={labels[name]: style for name, style in group_styles(all_groups).items()},
    )
    axes.set_ylabel("\n".join(_label_lines(among, units, has_curves=len(curves) > 1, all_models=all_models)))
    return axes


def _drop_setting_keys(runs: Sequence[LabelledRun], keys: Sequence[str]) -> list[LabelledRun]:
    return [LabelledRun(run.result, without_keys(run.settings, keys)) for run in runs]


def _curves_by_label(
    curves: Mapping[str, speedup.ScalingCurve], labels: Mapping[str, str], field: str
) -> dict[str, dict[int, float]]:
    return {
        labels[name]: {size: getattr(stats, field) for size, stats in curve.items()} for name, curve in curves.items()
    }


def _label_lines(
    runs: Sequence[LabelledRun], units: Mapping[str, SeedGroup], *, has_curves: bool, all_models: bool
) -> Iterator[str]:
    """Yield the lines of the y label, which name the measured models and the baseline."""
    if not speedup.models_text([run.result for run in runs]):
        yield "speed-up over one worker"
    else:
        yield f"speed-up of {'all models together' if all_models else 'one model'} over one worker"
    names = dict.fromkeys(group.name for group in units.values())
    if has_curves or speedup.ADDED_BASELINE_NAME in names:
        yield f"baseline: {setting_label('; '.join(names))}"


def scaling_numbers(
    runs: Sequence[LabelledRun], among: Sequence[LabelledRun], *, all_models: bool
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the points of `plot_scaling`, each with the name of its curve."""
    omitted = mode_specific_keys(among)
    runs, among = _drop_setting_keys(runs, omitted), _drop_setting_keys(among, omitted)
    measure = speedup.speedup_measure(speedup.baselines_by_mode(runs, among), all_models=all_models)
    has_models = bool(speedup.models_text([run.result for run in among]))
    parts = {mode: speedup.runs_in_mode(runs, mode) for mode in ("sim", "real")} if omitted else {"": runs}
    for mode, part in parts.items():
        models = speedup.scaling_curves(part, num_models)
        for name, curve in speedup.scaling_curves(part, measure).items():
            for size, stats in curve.items():
                point = {WORLD_SIZE: str(size), "speedup": stats.mean, "margin": stats.margin, "runs": stats.num}
                if has_models:
                    point["models"] = round(models[name][size].mean)
                if mode:
                    point[MODE] = mode
                yield name, point
