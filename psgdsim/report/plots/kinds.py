"""The kinds of plot, each with a function that draws a panel and one that yields the plotted numbers."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.csv_files import table_text
from psgdsim.report import series
from psgdsim.report.compare.formats import without_nan
from psgdsim.report.compare.groups import SIZE, Group, Run, groups, runs_of, without
from psgdsim.report.large_models import whose
from psgdsim.report.metrics import Quantity, middle_run
from psgdsim.report.plots.bands import plot_bands
from psgdsim.report.plots.breakdown import plot_breakdown, plot_staleness
from psgdsim.report.plots.colours import styles_of
from psgdsim.report.plots.curves import plot_timeline
from psgdsim.report.plots.over_setting import curves_over, plot_throughput, throughput
from psgdsim.report.plots.scaling import keys_of_mode, plot_scaling, scaling_numbers
from psgdsim.report.plots.targets import default_over, plot_target, reach_of
from psgdsim.report.plots.utilisation import plot_utilisation
from psgdsim.report.plots.workers import plot_workers
from psgdsim.runs.results import StoredRun, write_text

if TYPE_CHECKING:
    from matplotlib.axes import Axes

CURVES: Final[Mapping[str, Quantity]] = {"accuracy": "time", "loss": "time", "bytes": "bytes", "loss-bytes": "bytes"}
"""The kinds that draw a metric, and their x axes."""

Numbers = Iterator[tuple[str, dict[str, Any]]]
"""The plotted points, each with the name of its curve."""

Draw: TypeAlias = "Callable[[Sequence[Run], Request, str | None, Axes | None], Axes]"

_COLUMNS: Final = {"time": ("time_s", 1), "bytes": ("bytes", 1e6)}


class Request(NamedTuple):
    """The options of `plot` that all panels share; `runs` are those of all panels."""

    metric: str | None
    x: Quantity
    target: float | None
    over: str | None
    log: str
    until: float | None
    has_bands: bool
    runs: Sequence[Run]
    all_models: bool = False


class Kind(NamedTuple):
    """A kind of plot.

    Args:
        draw: draws runs with a title, on the given axes or on a new figure.
        numbers: yields the plotted numbers; None if the run folder already has them as a table.
        is_shared: whether panels share their y axis.
        is_stacked: whether panels need the whole width.
    """

    draw: Draw
    numbers: Callable[[Sequence[Run], Request], Numbers] | None = None
    is_shared: bool = False
    is_stacked: bool = False


def write_numbers(
    file: str | os.PathLike[str],
    kind: Kind,
    parts: Mapping[str, Sequence[Group]],
    request: Request,
    tuned: Sequence[str],
    within: Sequence[str],
) -> None:
    """Write the plotted numbers as CSV: one row per point, with its curve, its panel and the values of tuned keys."""
    assert kind.numbers is not None
    rows = []
    omitted = [*tuned, *within, *(keys_of_mode(request.runs) if kind is KINDS["speedup"] else ())]
    for part in parts.values():
        runs = runs_of(part, *tuned, *within)
        owner = whose(run.result.summary for run in runs).removeprefix(" of ")
        for name, point in kind.numbers(runs, request):
            own = next((group for group in part if _has_point(group, name, point, omitted)), None)
            chosen = {key: own and own.settings.get(key) for key in (*within, *tuned)}
            rows.append({"curve": name, **chosen, **without_nan(point), **({"metrics_of": owner} if owner else {})})
    try:
        write_text(Path(file), table_text(["curve"], rows))
    except OSError as error:
        raise PsgdsimError(f"{file}: cannot be written: {error.strerror}") from None


def _has_point(group: Group, curve: str, point: Mapping[str, Any], omitted: Sequence[str]) -> bool:
    """Whether a point of a curve shows this setting; the point names the setting's value on the x axis, if any."""
    is_there = all(point.get(key, value) == value for key, value in group.settings.items())
    return is_there and Group(without(group.settings, [*omitted, *point]), ()).name == curve


def _by_setting(runs: Sequence[Run]) -> dict[str, Sequence[StoredRun]]:
    return {group.name: group.runs for group in groups(runs)}


def _curve_runs(runs: Sequence[Run], request: Request) -> dict[str, Sequence[StoredRun]]:
    found = _by_setting(runs)
    return (
        found if request.has_bands else {name: [middle_run(each, str(request.metric))] for name, each in found.items()}
    )


def _curves(runs: Sequence[Run], request: Request, title: str | None, ax: Axes | None) -> Axes:
    axes = plot_bands(
        _curve_runs(runs, request), str(request.metric), request.x, styles_of(groups(request.runs)),
        log=request.log, until=request.until, is_scaled=request.has_bands, title=title, ax=ax,
    )  # fmt: skip
    if request.target is not None:
        axes.axhline(request.target, color="0.6", linewidth=1, zorder=0)
    return axes


def _curve_numbers(runs: Sequence[Run], request: Request) -> Numbers:
    (column, factor), metric = _COLUMNS.get(request.x, (request.x, 1)), str(request.metric)
    for name, each in _curve_runs(runs, request).items():
        points = zip(*(values.tolist() for values in series.band(each, metric, request.x)), strict=True)
        for x, mean, low, high, num in points:
            if request.until is None or x <= request.until:
                place = x if factor == 1 else round(x * factor)
                yield name, {column: place, metric: mean, "min": low, "max": high, "runs": num}


def _speedup(runs: Sequence[Run], request: Request, title: str | None, ax: Axes | None) -> Axes:
    return plot_scaling(runs, request.runs, title, ax, all_models=request.all_models)


def _speedup_numbers(runs: Sequence[Run], request: Request) -> Numbers:
    return scaling_numbers(runs, request.runs, all_models=request.all_models)


def _target(runs: Sequence[Run], request: Request, title: str | None, ax: Axes | None) -> Axes:
    assert request.target is not None
    return plot_target(runs, request.target, request.over, title, ax, str(request.metric), request.runs)


def _over_numbers(runs: Sequence[Run], request: Request) -> Numbers:
    """Yield the times to the target, or the throughputs if there is none."""
    column, over, measure = "samples_per_s", request.over or SIZE, throughput
    if request.target is not None:
        column, over = "time_s", default_over(runs, request.over) or ""
        measure = partial(reach_of, target=request.target, metric=str(request.metric))
    lines = {name: {"": measure(each)} for name, each in _by_setting(runs).items()}
    for name, curve in (curves_over(runs, over, measure)[1] if over else lines).items():
        for value, (each, ended) in curve.items():
            numbers = {column: each.mean, "margin": each.margin, "runs": each.num, "missed": len(ended)}
            yield name, {over: value, **numbers} if over else numbers


def _breakdown_numbers(runs: Sequence[Run], _: Request) -> Numbers:
    for name, each in _by_setting(runs).items():
        yield name, {f"{activity}_percent": parts[0] for activity, parts in series.breakdown([each]).items()}


def _staleness_numbers(runs: Sequence[Run], _: Request) -> Numbers:
    for name, each in _by_setting(runs).items():
        yield from ((name, {"staleness": age, "percent": share}) for age, share in series.staleness(each).items())


def _only(runs: Sequence[Run]) -> StoredRun:
    if len(runs) != 1:
        raise PsgdsimError(f"expected a single run for this plot; got {len(runs)}: name the run folder")
    return runs[0].result


def _breakdown(runs: Sequence[Run], _: Request, title: str | None, ax: Axes | None) -> Axes:
    return plot_breakdown(_by_setting(runs), title=title, ax=ax)


def _staleness(runs: Sequence[Run], request: Request, title: str | None, ax: Axes | None) -> Axes:
    return plot_staleness(_by_setting(runs), title=title, ax=ax, styles=styles_of(groups(request.runs)))


def _over_time(draw: Callable[..., Axes]) -> Kind:
    return Kind(
        lambda runs, asked, title, ax: draw(_only(runs), until=asked.until, title=title, ax=ax), is_stacked=True
    )


KINDS: Final[Mapping[str, Kind]] = {
    "speedup": Kind(_speedup, _speedup_numbers, is_shared=True),
    **dict.fromkeys(CURVES, Kind(_curves, _curve_numbers, is_shared=True)),
    "target": Kind(_target, _over_numbers),
    "throughput": Kind(
        lambda runs, asked, title, ax: plot_throughput(runs, asked.over or SIZE, title, ax, asked.runs), _over_numbers
    ),
    "breakdown": Kind(_breakdown, _breakdown_numbers, is_stacked=True),
    "staleness": Kind(_staleness, _staleness_numbers),
    "timeline": _over_time(plot_timeline),
    "utilisation": _over_time(plot_utilisation),
    "workers": Kind(lambda runs, asked, title, ax: plot_workers(_only(runs), asked.metric, title=title, ax=ax)),
}
