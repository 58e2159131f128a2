"""Analysis of finished runs: plots, comparisons, explanations, HTML reports and fidelity.

`metrics` and `series` turn run folders into numbers. `compare` ranks the runs, `explain` finds bottlenecks, and
`plots` and `html` draw the numbers. `fidelity` checks simulations against measurements. `results` has the objects
that users get. Read `metrics` first.
"""

from psgdsim.report.metrics import rows_per_second, speedups
from psgdsim.report.plots.breakdown import plot_breakdown, plot_staleness
from psgdsim.report.plots.codecs import plot_codecs
from psgdsim.report.plots.curves import plot_accuracy, plot_loss, plot_metric, plot_speedup, plot_timeline
from psgdsim.report.plots.topology import plot_topology
from psgdsim.report.plots.utilisation import plot_utilisation
from psgdsim.report.plots.workers import plot_workers
from psgdsim.runs.chrome_trace import chrome_trace

__all__ = [
    "chrome_trace",
    "plot_accuracy",
    "plot_breakdown",
    "plot_codecs",
    "plot_loss",
    "plot_metric",
    "plot_speedup",
    "plot_staleness",
    "plot_timeline",
    "plot_topology",
    "plot_utilisation",
    "plot_workers",
    "rows_per_second",
    "speedups",
]
