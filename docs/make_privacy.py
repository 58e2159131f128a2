"""Draw images/privacy.png.

python docs/make_privacy.py SWEEP     # a sweep of `private_700clients_sweep`
"""

from __future__ import annotations

import sys

from make_pictures import store_figure
from matplotlib.figure import Figure

from psgdsim.comparisons import plot
from psgdsim.report.plots.legends import merge_legends

if __name__ == "__main__":
    figure = Figure(figsize=(10, 3.3), layout="constrained")
    for axes, x in zip(figure.subplots(1, 3, sharey=True), ("epsilon", "time", "bytes"), strict=True):
        plot(sys.argv[1], x=x, ax=axes).label_outer()
    figure.axes[0].set_xlabel("privacy spent (epsilon)")
    merge_legends(figure)
    store_figure(figure, "privacy")
