"""How Sphinx builds the documentation: `make docs`."""

import re
from typing import Any

from psgdsim import __version__

project = "psgdsim"
author = "the psgdsim authors"
copyright = "the psgdsim authors"
version = release = __version__

extensions = ["myst_parser"]
exclude_patterns = ["_build"]
myst_heading_anchors = 4

html_theme = "furo"
html_title = f"psgdsim {__version__}"


def _toctree(text: str, caption: str = "") -> str:
    pages = dict.fromkeys(re.findall(r"\]\((\w[\w/]*)\.md\)", text))
    options = [":hidden:", *[f":caption: {caption}"] * bool(caption)]
    return "\n".join(["", "```{toctree}", *options, "", *pages, "```", ""])


def _add_sidebar(_app: Any, name: str, source: list[str]) -> None:
    """Make the sidebar from the links of the two index pages, which so stay plain Markdown for a git host."""
    if name == "index":
        groups = re.findall(r"^## (.*)\n((?:(?!## ).*\n)*)", source[0], re.MULTILINE)
        source[0] += "".join(_toctree(text, caption) for caption, text in groups)
    if name == "reference/README":
        source[0] += _toctree(source[0])


def setup(app: Any) -> None:
    app.connect("source-read", _add_sidebar)
