"""A metric over time, steps, samples or bytes: the mean over seeds, with a band for the range."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.units import time_unit
from psgdsim.report.metrics import Quantity, require_quantity
from psgdsim.report.plots.colours import Style
from psgdsim.report.plots.curves import finish, label_logarithmic, label_metric, new_axes
from psgdsim.report.plots.legends import legend_below
from psgdsim.report.plots.text import setting_label
from psgdsim.report.series import AXIS_LABELS, SeedBand, seed_band
from psgdsim.report.units import bytes_unit

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.axis import Axis

    from psgdsim.runs.results import StoredRun

_MAX_MARKERS: Final = 12
_LARGER_UNIT_FROM: Final = 1000
"""Times [s] and sizes [MB] from this number on get a larger unit."""


def plot_bands(
    results: Mapping[str, Sequence[StoredRun]],
    metric: str,
    x: Quantity,
    styles: Mapping[str, Style],
    *,
    log: str = "",
    until: float | None = None,
    is_scaled: bool = True,
    title: str | None = None,
    ax: Axes | None = None,
) -> Axes:
    """Draw a curve for each setting, with a band for settings that have several runs.

    `log` names the logarithmic axes, and `until` is the end of the x axis in the default unit. With `is_scaled`, long
    times and many bytes get a larger unit than s and MB.
    """
    require_quantity(results, x)
    axes, runs = new_axes(ax), [run for seeds in results.values() for run in seeds]
    bands = {name: seed_band(seeds, metric, x) for name, seeds in results.items()}
    bands = {name: curve for name, curve in bands.items() if len(curve.x) or x != "epsilon"}
    end = until or max((float(curve.x.max(initial=0)) for curve in bands.values()), default=0)
    label, size = _x_axis_unit(x, end if is_scaled else 0)
    for name, whole in bands.items():
        curve = SeedBand(*(column[whole.x > 0] for column in whole)) if "x" in log else whole
        every = 1 + (len(curve.x) - 1) // _MAX_MARKERS if len(curve.x) else 1
        axes.plot(curve.x / size, curve.mean, label=setting_label(name), markevery=every, **styles[name])
        if len(results[name]) > 1:
            axes.fill_between(
                curve.x / size, curve.low, curve.high, color=styles[name]["color"], alpha=0.2, linewidth=0
            )
    axes.set_xlabel(label)
    for name, axis in (("x", axes.xaxis), ("y", axes.yaxis)):
        if name in log:
            _make_logarithmic(axes, name, axis, metric)
    if until is not None:
        axes.set_xlim(None if "x" in log else 0, until / size)
    label_metric(axes, metric, runs)
    legend_below(axes, owns_figure=ax is None)
    return finish(axes, title)


def _x_axis_unit(x: Quantity, end: float) -> tuple[str, float]:
    """Return the label of the x axis, and the axis unit as a multiple of the default unit."""
    if end < _LARGER_UNIT_FROM or x not in ("time", "bytes"):
        return AXIS_LABELS[x], 1
    unit, size = time_unit(end) if x == "time" else bytes_unit(1e6 * end)
    return f"{AXIS_LABELS[x].partition('[')[0]}[{unit}]", size if x == "time" else size / 1e6


def _make_logarithmic(axes: Axes, name: str, axis: Axis, metric: str) -> None:
    if not math.isfinite(axis.get_minpos()):
        raise PsgdsimError(f"log: expected positive numbers on the {name} axis of {metric}; there are none")
    axes.set(**{f"{name}scale": "log"})
    axes.autoscale_view()
    label_logarithmic(axis)
