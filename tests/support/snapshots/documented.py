"""The dotted names of psgdsim that a page of documentation or a notebook mentions."""

from __future__ import annotations

import re

NOT_PYTHON = {"psgdsim.plugins", "psgdsim.folder"}
"""The group of entry points, and a tag in MLflow."""


def names_in(text: str) -> set[str]:
    """Return what is written with dots, what is imported, and what is listed as in docs/formats/api.md."""
    names = set(re.findall(r"(?<![\w./-])psgdsim(?:\.[A-Za-z_]\w*)+", text))
    for module, imported in re.findall(r"from (psgdsim[\w.]*) import (\w+(?:, \w+)*)", text):
        names |= {f"{module}.{name}" for name in imported.split(", ")}
    for module, listed in re.findall(r"^- `(psgdsim[\w.]*)`: (.*(?:\n  .*)*)", text, re.MULTILINE):
        names |= {f"{module}.{name}" for name in re.findall(r"`(\w+)`", re.sub(r"\([^)]*\)", "", listed))}
    return names - NOT_PYTHON
