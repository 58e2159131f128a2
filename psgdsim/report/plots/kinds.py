"""The kinds of plot, each with a function that draws a panel and one that yields the plotted numbers."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.base.io.csv_files import dicts_to_csv
from psgdsim.report import series
from psgdsim.report.compare.formats import without_nan
from psgdsim.report.compare.groups import WORLD_SIZE, LabelledRun, SeedGroup, group_runs, ungroup_runs, without_keys
from psgdsim.report.large_models import metrics_owner
from psgdsim.report.metrics import Quantity, middle_run
from psgdsim.report.plots.bands import plot_bands
from psgdsim.report.plots.breakdown import plot_breakdown, plot_staleness
from psgdsim.report.plots.colours import group_styles
from psgdsim.report.plots.curves import plot_timeline
from psgdsim.report.plots.over_setting import curves_over_setting, mean_throughput, plot_throughput
from psgdsim.report.plots.scaling import mode_specific_keys, plot_scaling, scaling_numbers
from psgdsim.report.plots.targets import default_over, plot_target, time_to_target
from psgdsim.report.plots.utilisation import plot_utilisation
from psgdsim.report.plots.workers import plot_workers
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.outputs import check_output, write_output

if TYPE_CHECKING:
    from matplotlib.axes import Axes

CURVE_KINDS: Final[Mapping[str, Quantity]] = {
    "accuracy": "time",
    "loss": "time",
    "bytes": "bytes",
    "loss-bytes": "bytes",
}
"""The x axis of each plot kind that draws a metric."""

PlotPoints = Iterator[tuple[str, dict[str, Any]]]
"""The plotted points, each with the name of its curve."""

DrawFunction: TypeAlias = "Callable[[Sequence[LabelledRun], PlotOptions, str | None, Axes | None], Axes]"

_COLUMNS: Final = {"time": ("time_s", 1), "bytes": ("bytes", 1e6)}


class PlotOptions(NamedTuple):
    """The options of `plot` that all panels share; `runs` holds the runs of all panels."""

    metric: str | None
    x: Quantity
    target: float | None
    over: str | None
    log: str
    until: float | None
    has_bands: bool
    runs: Sequence[LabelledRun]
    all_models: bool = False


class PlotKind(NamedTuple):
    """A kind of plot.

    Args:
        draw: draws runs with a title, on the given axes or on a new figure.
        numbers: yields the plotted numbers; None if the run folder already has such a table.
        shares_y_axis: whether panels share the y axis.
        is_stacked: whether panels need the whole width.
    """

    draw: DrawFunction
    numbers: Callable[[Sequence[LabelledRun], PlotOptions], PlotPoints] | None = None
    shares_y_axis: bool = False
    is_stacked: bool = False


def write_numbers(
    file: str | os.PathLike[str],
    kind: PlotKind,
    parts: Mapping[str, Sequence[SeedGroup]],
    request: PlotOptions,
    tuned: Sequence[str],
    within: Sequence[str],
) -> None:
    """Write the plotted numbers as CSV: one row per point, with the curve, the panel and the tuned values."""
    assert kind.numbers is not None
    check_output(file, signature=r"^curve[,\n]")
    rows = []
    omitted = [*tuned, *within, *(mode_specific_keys(request.runs) if kind is KINDS["speedup"] else ())]
    for part in parts.values():
        runs = ungroup_runs(part, *tuned, *within)
        owner = metrics_owner(run.result.summary for run in runs)
        for name, point in kind.numbers(runs, request):
            match = next((group for group in part if _has_point(group, name, point, omitted)), None)
            chosen = {key: match and match.settings.get(key) for key in (*within, *tuned)}
            rows.append({"curve": name, **chosen, **without_nan(point), **({"metrics_of": owner} if owner else {})})
    with explain_os_error(f"{file}: cannot be written"):
        write_output(Path(file), dicts_to_csv(["curve"], rows))


def _has_point(group: SeedGroup, curve: str, point: Mapping[str, Any], omitted: Sequence[str]) -> bool:
    """Whether a point of a curve shows this setting; the point names the setting's value on the x axis, if any."""
    is_there = all(point.get(key, value) == value for key, value in group.settings.items())
    return is_there and SeedGroup(without_keys(group.settings, [*omitted, *point]), ()).name == curve


def _runs_by_setting(runs: Sequence[LabelledRun]) -> dict[str, Sequence[StoredRun]]:
    return {group.name: group.runs for group in group_runs(runs)}


def _curve_runs(runs: Sequence[LabelledRun], request: PlotOptions) -> dict[str, Sequence[StoredRun]]:
    if request.has_bands:
        return _runs_by_setting(runs)
    return {name: [middle_run(seeds, str(request.metric))] for name, seeds in _runs_by_setting(runs).items()}


def _draw_curves(runs: Sequence[LabelledRun], request: PlotOptions, title: str | None, ax: Axes | None) -> Axes:
    axes = plot_bands(
        _curve_runs(runs, request), str(request.metric), request.x, group_styles(group_runs(request.runs)),
        log=request.log, until=request.until, is_scaled=request.has_bands, title=title, ax=ax,
    )  # fmt: skip
    if request.target is not None:
        axes.axhline(request.target, color="0.6", linewidth=1, zorder=0)
    return axes


def _curve_numbers(runs: Sequence[LabelledRun], request: PlotOptions) -> PlotPoints:
    (column, factor), metric = _COLUMNS.get(request.x, (request.x, 1)), str(request.metric)
    for name, seeds in _curve_runs(runs, request).items():
        points = zip(*(values.tolist() for values in series.seed_band(seeds, metric, request.x)), strict=True)
        for x, mean, low, high, num in points:
            if request.until is None or x <= request.until:
                place = x if factor == 1 else round(x * factor)
                yield name, {column: place, metric: mean, "min": low, "max": high, "runs": num}


def _draw_speedup(runs: Sequence[LabelledRun], request: PlotOptions, title: str | None, ax: Axes | None) -> Axes:
    return plot_scaling(runs, request.runs, title, ax, all_models=request.all_models)


def _speedup_numbers(runs: Sequence[LabelledRun], request: PlotOptions) -> PlotPoints:
    return scaling_numbers(runs, request.runs, all_models=request.all_models)


def _draw_target(runs: Sequence[LabelledRun], request: PlotOptions, title: str | None, ax: Axes | None) -> Axes:
    assert request.target is not None
    return plot_target(runs, request.target, request.over, title, ax, str(request.metric), request.runs)


def _over_setting_numbers(runs: Sequence[LabelledRun], request: PlotOptions) -> PlotPoints:
    """Yield the times to the target, or the throughputs if there is none."""
    column, over, measure = "samples_per_s", request.over or WORLD_SIZE, mean_throughput
    if request.target is not None:
        column, over = "time_s", default_over(runs, request.over) or ""
        measure = partial(time_to_target, target=request.target, metric=str(request.metric))
    lines = {name: {"": measure(stats)} for name, stats in _runs_by_setting(runs).items()}
    for name, curve in (curves_over_setting(runs, over, measure)[1] if over else lines).items():
        for value, (seeds, ended) in curve.items():
            numbers = {column: seeds.mean, "margin": seeds.margin, "runs": seeds.num, "missed": len(ended)}
            yield name, {over: value, **numbers} if over else numbers


def _breakdown_numbers(runs: Sequence[LabelledRun], _: PlotOptions) -> PlotPoints:
    for name, seeds in _runs_by_setting(runs).items():
        yield name, {f"{activity}_percent": parts[0] for activity, parts in series.time_breakdown([seeds]).items()}


def _staleness_numbers(runs: Sequence[LabelledRun], _: PlotOptions) -> PlotPoints:
    for name, seeds in _runs_by_setting(runs).items():
        yield from (
            (name, {"staleness": age, "percent": share}) for age, share in series.staleness_shares(seeds).items()
        )


def _single_run(runs: Sequence[LabelledRun]) -> StoredRun:
    if len(runs) != 1:
        raise PsgdsimError(f"expected a single run for this plot; got {len(runs)}: name the run folder")
    return runs[0].result


def _draw_breakdown(runs: Sequence[LabelledRun], _: PlotOptions, title: str | None, ax: Axes | None) -> Axes:
    return plot_breakdown(_runs_by_setting(runs), title=title, ax=ax)


def _draw_staleness(runs: Sequence[LabelledRun], request: PlotOptions, title: str | None, ax: Axes | None) -> Axes:
    return plot_staleness(_runs_by_setting(runs), title=title, ax=ax, styles=group_styles(group_runs(request.runs)))


def _single_run_kind(draw: Callable[..., Axes]) -> PlotKind:
    return PlotKind(
        lambda runs, request, title, ax: draw(_single_run(runs), until=request.until, title=title, ax=ax),
        is_stacked=True,
    )


KINDS: Final[Mapping[str, PlotKind]] = {
    "speedup": PlotKind(_draw_speedup, _speedup_numbers, shares_y_axis=True),
    **dict.fromkeys(CURVE_KINDS, PlotKind(_draw_curves, _curve_numbers, shares_y_axis=True)),
    "target": PlotKind(_draw_target, _over_setting_numbers),
    "throughput": PlotKind(
        lambda runs, request, title, ax: plot_throughput(runs, request.over or WORLD_SIZE, title, ax, request.runs),
        _over_setting_numbers,
    ),
    "breakdown": PlotKind(_draw_breakdown, _breakdown_numbers, is_stacked=True),
    "staleness": PlotKind(_draw_staleness, _staleness_numbers),
    "timeline": _single_run_kind(plot_timeline),
    "utilisation": _single_run_kind(plot_utilisation),
    "workers": PlotKind(
        lambda runs, request, title, ax: plot_workers(_single_run(runs), request.metric, title=title, ax=ax)
    ),
}
