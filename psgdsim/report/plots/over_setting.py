"""Curves over the values of a setting, such as the bandwidth or the number of ranks."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.report.compare.differences import SEED
from psgdsim.report.compare.groups import WORLD_SIZE, LabelledRun, group_runs
from psgdsim.report.compare.statistics import Interval, mean_interval, model_throughput
from psgdsim.report.plots.colours import group_styles
from psgdsim.report.plots.curves import finish, label_logarithmic, new_axes
from psgdsim.report.plots.legends import legend_below, mark_clipped_intervals
from psgdsim.report.plots.text import escape_label, keys_in_words, setting_label
from psgdsim.report.units import parse_magnitude
from psgdsim.runs.results import StoredRun

if TYPE_CHECKING:
    from matplotlib.axes import Axes

MISSED_STYLE: Final[dict[str, Any]] = {"linestyle": "", "markerfacecolor": "white", "markersize": 7, "zorder": 4}
"""The marker style of runs that ended before reaching the target."""

_MAX_LARGE_TICKS: Final = 4
"""More values on the x axis get a smaller font."""

_BAR_SHIFT, _MAX_SHIFT = 3.0, 12.0
"""The distance between the intervals of two curves, and between those of the first and the last [point]."""

_LOG_SCALE_RATIO: Final = 8
"""Numbers are drawn on a logarithmic scale if the largest is this many times the smallest."""


class SettingResult(NamedTuple):
    """The measurements of the runs of one setting.

    Args:
        mean: the mean over the runs that have a value.
        ended: the end times of the other runs [s].
    """

    mean: Interval
    ended: tuple[float, ...] = ()

    @property
    def numbers(self) -> list[float]:
        """All values that are plotted."""
        return [number for number in (self.mean.mean, *self.ended) if number > 0]


def mean_throughput(runs: Sequence[StoredRun]) -> SettingResult:
    """Return the training samples per second of the runs of one setting."""
    return SettingResult(mean_interval(list(map(model_throughput, runs))))


def plot_throughput(
    runs: Sequence[LabelledRun], key: str, title: str | None, ax: Axes | None, among: Sequence[LabelledRun] = ()
) -> Axes:
    """Draw the training samples per second over the values of a setting."""
    axes = new_axes(ax)
    draw_over_setting(runs, key, mean_throughput, "training samples per second", axes, among)
    legend_below(axes, owns_figure=ax is None)
    return finish(axes, title)


def draw_over_setting(
    runs: Sequence[LabelledRun],
    key: str,
    measure: Callable[[Sequence[StoredRun]], SettingResult],
    label: str,
    axes: Axes,
    among: Sequence[LabelledRun] = (),
) -> None:
    """Draw a measure over the values of a setting, a curve for each combination of the others.

    `among` has the runs of all panels, which share the same styles.

    Raises:
        PsgdsimError: the runs do not differ in that setting.
    """
    places, curves = curves_over_setting(runs, key, measure)
    styles = group_styles(group_runs(among or runs, key))
    for index, (name, curve) in enumerate(curves.items()):
        shift = min(_BAR_SHIFT, _MAX_SHIFT / len(curves)) * (index - (len(curves) - 1) / 2)
        _draw_curve(axes, {places[value]: reach for value, reach in curve.items()}, name, styles[name], shift)
    _set_x_scale(axes, places)
    _set_y_scale(axes, [reach for curve in curves.values() for reach in curve.values()])
    points = [(name, places[value], reach.mean) for name, curve in curves.items() for value, reach in curve.items()]
    mark_clipped_intervals(
        axes, [(place, stats.mean, stats.spread, styles[name]["color"]) for name, place, stats in points]
    )
    axes.set(xlabel=escape_label(keys_in_words(key)), ylabel=label)


def curves_over_setting(
    runs: Sequence[LabelledRun], key: str, measure: Callable[[Sequence[StoredRun]], SettingResult]
) -> tuple[dict[str, float], dict[str, dict[str, SettingResult]]]:
    """Return the axis position of each value of a setting, and each curve's measure at each value."""
    places = axis_positions(_setting_value(run, key) for run in runs)
    if len(places) < 2:
        keys = dict.fromkeys(name for run in runs for name in run.settings if name != SEED)
        raise PsgdsimError(f"over: the runs do not differ in {key!r}; {name_hint(key, keys)}")
    curves: dict[str, dict[str, SettingResult]] = {}
    for value in sorted(places, key=places.__getitem__):
        for group in group_runs([run for run in runs if _setting_value(run, key) == value], key):
            curves.setdefault(group.name, {})[value] = measure(group.runs)
    return places, curves


def needs_log_scale(numbers: Collection[float]) -> bool:
    """Whether the range of the numbers is wide enough to need a logarithmic axis."""
    return 0 < _LOG_SCALE_RATIO * min(numbers, default=0) <= max(numbers, default=0)


def _draw_curve(
    axes: Axes, curve: Mapping[float, SettingResult], name: str, style: Mapping[str, Any], shift: float
) -> None:
    """Draw a curve with its intervals, `shift` points to the right so that it covers no other's intervals."""
    from matplotlib.transforms import ScaledTranslation

    means = [reach.mean.mean for reach in curve.values()]
    spreads = [reach.mean.spread for reach in curve.values()]
    lines = axes.plot([*curve], means, label=setting_label(name), **style)
    bars = axes.errorbar(
        [*curve], means, spreads, capsize=2, fmt="none", ecolor=style["color"], elinewidth=1, alpha=0.6
    )
    if any(spread > 0 for spread in spreads):
        offset = ScaledTranslation(shift / 72, 0, axes.figure.dpi_scale_trans)
        for artist in (*lines, *bars.get_children()):
            artist.set_transform(axes.transData + offset)
    late = [(place, time) for place, reach in curve.items() for time in reach.ended]
    axes.plot(
        [place for place, _ in late], [time for _, time in late], marker="^", color=style["color"], **MISSED_STYLE
    )


def _set_x_scale(axes: Axes, places: Mapping[str, float]) -> None:
    """Use a log scale for a wide range, with room for a value of 0 at its left end."""
    positive = [place for place in places.values() if place > 0]
    if needs_log_scale(places.values()):
        axes.set_xscale("log")
    elif min(places.values()) == 0 and needs_log_scale(positive):
        axes.set_xscale("symlog", linthresh=min(positive), linscale=0.45)
    size = "small" if len(places) > _MAX_LARGE_TICKS else None
    axes.set_xticks([*places.values()], [escape_label(value) for value in places], fontsize=size)
    axes.set_xticks([], minor=True)


def _set_y_scale(axes: Axes, results: Sequence[SettingResult]) -> None:
    """Use a log scale for a wide range. The limits include all intervals, as far as these are above 0."""
    numbers = [number for result in results for number in result.numbers]
    ends = [result.mean.mean + sign * result.mean.spread for result in results for sign in (-1, 1)]
    shown = [*numbers, *(end for end in ends if end > 0)]
    if needs_log_scale(numbers):
        axes.set_yscale("log")
        axes.set_ylim(min(shown) / 1.3, max(shown) * 1.3)
        label_logarithmic(axes.yaxis)
    else:
        axes.set_ylim(0, 1.1 * max(shown, default=0) or None)


def _setting_value(run: LabelledRun, key: str) -> str:
    return str(run.result.summary[WORLD_SIZE]) if key == WORLD_SIZE else run.settings.get(key, "")


def axis_positions(values: Iterable[str]) -> dict[str, float]:
    """Return the axis position of each value: its magnitude, or its index if the values are not quantities.

    Example:
        >>> axis_positions(["10 ms", "1 s"]), axis_positions(["ring", "tree"])
        ({'10 ms': 0.01, '1 s': 1.0}, {'ring': 1.0, 'tree': 2.0})
    """
    sizes = {value: parse_magnitude(value) for value in values}
    if all(map(math.isfinite, sizes.values())):
        return sizes
    return {value: float(i) for i, value in enumerate(sizes, 1)}
