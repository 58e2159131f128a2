"""Plots as files that publishers accept."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from psgdsim.base.errors import PsgdsimError
from psgdsim.runs.results.outputs import SIGNATURE

if TYPE_CHECKING:
    from matplotlib.axes import Axes


def save_plot(axes: Axes, file: Path) -> None:
    """Save a plot in the format given by the file's extension.

    Raises:
        PsgdsimError: the file cannot be written, or there is no such format.
    """
    import matplotlib as mpl

    figure: Any = axes.figure
    signature = {"metadata": {"Creator": SIGNATURE}} if file.suffix.lower() in (".png", ".svg", ".pdf", ".eps") else {}
    try:
        # Publishers refuse matplotlib's default Type 3 fonts; 42 embeds TrueType.
        with mpl.rc_context({"pdf.fonttype": 42, "ps.fonttype": 42}):
            figure.savefig(file, dpi=300 if figure.get_figwidth() < 4 else 150, **signature)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or " ".join(str(error).split())
        raise PsgdsimError(f"{file}: cannot save the plot: {reason}") from None
