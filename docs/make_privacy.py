"""Draw the plot of docs/privacy.md.

python docs/make_privacy.py SWEEP     # a sweep of `private_700clients_sweep`
"""

from __future__ import annotations

import sys
from pathlib import Path

from matplotlib.figure import Figure

from psgdsim.comparisons import plot

if __name__ == "__main__":
    figure = Figure(figsize=(10, 3.3), layout="constrained")
    for i, (axes, x) in enumerate(zip(figure.subplots(1, 3, sharey=True), ("epsilon", "time", "bytes"), strict=True)):
        plot(sys.argv[1], x=x, ax=axes)
        if i:
            axes.set_ylabel("")
            axes.get_legend().remove()
    figure.savefig(Path(__file__).parent / "images" / "privacy.png", dpi=100)
