"""The style of plots in a page. Names are always escaped, never treated as markup."""

from __future__ import annotations

import html
from typing import TYPE_CHECKING, Any, Final

from psgdsim.report.plots.colours import COLOURS, MARKERS, Style
from psgdsim.report.plots.text import setting_in_words

if TYPE_CHECKING:
    from plotly.graph_objects import Figure

MAX_CURVES: Final = len(COLOURS)
"""The maximum number of curves that can be told apart in one plot."""

HEIGHT: Final = 380
"""The height of a plot [px]."""

CONFIG: Final = {
    "responsive": True,
    "displaylogo": False,
    "modeBarButtons": [["toImage", "zoom2d", "pan2d", "resetScale2d"]],  # one default button uploads the plot
}
"""Configuration of plotly."""

_SYMBOLS: Final = {
    "circle": "●○", "square": "■□", "triangle-up": "▲△", "diamond": "◆◇", "triangle-down": "▼▽", "cross": "✚✛",
    "x": "✖✕", "star": "★☆",
}  # fmt: skip
"""Marker symbols in the order of `MARKERS`, with their filled and hollow Unicode characters."""

_LINES: Final = {"-": ("solid", "──"), "--": ("dash", "╌╌"), "-.": ("dashdot", "─·"), ":": ("dot", "···")}
"""The name in plotly and the characters of each line style."""


def escape_markup(name: str) -> str:
    """Escape a name so that plotly does not interpret it as markup."""
    return html.escape(name, quote=False)


def _marker_symbol(style: Style) -> str:
    return [*_SYMBOLS][MARKERS.index(style["marker"])]


def _is_hollow(style: Style) -> bool:
    return style.get("fillstyle") == "none"


def legend_symbol(style: Style) -> str:
    """Return the marker and line of a curve, as HTML that plotly also understands."""
    symbol, line = _SYMBOLS[_marker_symbol(style)][_is_hollow(style)], _LINES[style["linestyle"]][1]
    return f'<span style="color:{style["color"]}">{symbol}{line}</span>'


def new_figure(x: str, y: str, **layout: Any) -> Figure:
    """Return an empty figure with axis labels and further plotly layout options."""
    from plotly import graph_objects as go

    figure = go.Figure()
    figure.update_layout(
        template="simple_white",
        height=HEIGHT,
        margin={"l": 60, "r": 15, "t": 10, "b": 50},
        legend={"orientation": "h", "y": 1.02, "yanchor": "bottom", "traceorder": "normal"},
        font={"size": 13},
        hoverlabel={"namelength": -1},
        uirevision="same",  # keeps the zoom when the page gets new data
        **layout,
    )
    figure.update_xaxes(title=x)
    figure.update_yaxes(title=y)
    return figure


def curve_options(style: Style, name: str) -> dict[str, Any]:
    """Return plotly's keywords for a curve."""
    return {
        "name": escape_markup(setting_in_words(name)),
        "legendgroup": name,
        "mode": "lines+markers",
        "line": {"color": style["color"], "dash": _LINES[style["linestyle"]][0]},
        "marker": {
            "symbol": f"{_marker_symbol(style)}-open" if _is_hollow(style) else _marker_symbol(style),
            "size": 7,
        },
    }


def faint_options(colour: str) -> dict[str, Any]:
    """Return the faint style of a curve that accompanies another."""
    line = {"color": colour, "width": 1}
    return {"mode": "lines", "line": line, "opacity": 0.35, "hoverinfo": "skip", "showlegend": False}
