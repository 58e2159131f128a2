"""Plots of runs and sweeps, drawn with matplotlib.

`dispatch` loads the runs and chooses a plot from `kinds`. Each plot gets its numbers from `report.series` or
`report.metrics` and its styles from `colours`; `files` saves the figure. Read `curves` first.
"""

from psgdsim.report.metrics import (
    LOSSES,
    METRICS,
    Quantity,
    first_metric,
    metric_over,
    middle_run,
    require_metric,
    rows_per_second,
    speedups,
)
from psgdsim.report.plots.colours import COLOURS, MARKERS, STYLES, curve_style
from psgdsim.report.plots.curves import finish, new_axes, plot_accuracy, plot_loss, plot_speedup, plot_timeline
from psgdsim.report.series import sizes_to_name

__all__ = [
    "COLOURS",
    "LOSSES",
    "MARKERS",
    "METRICS",
    "STYLES",
    "Quantity",
    "curve_style",
    "finish",
    "first_metric",
    "metric_over",
    "middle_run",
    "new_axes",
    "plot_accuracy",
    "plot_loss",
    "plot_speedup",
    "plot_timeline",
    "require_metric",
    "rows_per_second",
    "sizes_to_name",
    "speedups",
]
