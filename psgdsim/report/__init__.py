"""Analysis of finished runs: plots, comparisons, explanations, HTML reports and fidelity.

Begin with `metrics`, then `plots`.
"""

from psgdsim.report.metrics import rows_per_second as rows_per_second
from psgdsim.report.metrics import speedups as speedups
from psgdsim.report.plots.breakdown import plot_breakdown as plot_breakdown
from psgdsim.report.plots.breakdown import plot_staleness as plot_staleness
from psgdsim.report.plots.codecs import plot_codecs as plot_codecs
from psgdsim.report.plots.curves import plot_accuracy as plot_accuracy
from psgdsim.report.plots.curves import plot_loss as plot_loss
from psgdsim.report.plots.curves import plot_metric as plot_metric
from psgdsim.report.plots.curves import plot_speedup as plot_speedup
from psgdsim.report.plots.curves import plot_timeline as plot_timeline
from psgdsim.report.plots.topology import plot_topology as plot_topology
from psgdsim.report.plots.utilisation import plot_utilisation as plot_utilisation
from psgdsim.report.plots.workers import plot_workers as plot_workers
from psgdsim.runs.chrome_trace import chrome_trace as chrome_trace
