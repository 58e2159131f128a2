"""Analysis of finished runs: plots, comparisons, explanations, HTML reports and fidelity.

`metrics` and `series` turn run folders into numbers. `compare` ranks the runs, `explain` finds bottlenecks, and
`plots` and `html` draw the numbers. `fidelity` checks simulations against measurements. `results` has the objects
that users get. Read `metrics` first.
"""

import importlib as _importlib
import typing as _typing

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

if _typing.TYPE_CHECKING:
    from psgdsim.report.metrics import rows_per_second, speedups
    from psgdsim.report.plots.breakdown import plot_breakdown, plot_staleness
    from psgdsim.report.plots.codecs import plot_codecs
    from psgdsim.report.plots.curves import plot_accuracy, plot_loss, plot_metric, plot_speedup, plot_timeline
    from psgdsim.report.plots.topology import plot_topology
    from psgdsim.report.plots.utilisation import plot_utilisation
    from psgdsim.report.plots.workers import plot_workers
    from psgdsim.runs.chrome_trace import chrome_trace
else:
    # Imported lazily (PEP 562), because every command prints its summary with this package.
    _HOMES = {
        "chrome_trace": "runs.chrome_trace",
        "plot_accuracy": "report.plots.curves",
        "plot_breakdown": "report.plots.breakdown",
        "plot_codecs": "report.plots.codecs",
        "plot_loss": "report.plots.curves",
        "plot_metric": "report.plots.curves",
        "plot_speedup": "report.plots.curves",
        "plot_staleness": "report.plots.breakdown",
        "plot_timeline": "report.plots.curves",
        "plot_topology": "report.plots.topology",
        "plot_utilisation": "report.plots.utilisation",
        "plot_workers": "report.plots.workers",
        "rows_per_second": "report.metrics",
        "speedups": "report.metrics",
    }

    def __getattr__(name: str) -> object:
        if name not in _HOMES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(_importlib.import_module(f"psgdsim.{_HOMES[name]}"), name)

    def __dir__() -> list[str]:
        return sorted({*__all__, *globals()})
