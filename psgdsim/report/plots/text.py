"""Escaping of names in plots."""

from __future__ import annotations


def as_typed(name: str) -> str:
    r"""Escape a name for matplotlib, so that `$` starts no formula and a leading `_` hides no legend entry.

    Example:
        >>> print(as_typed("$x$"))
        \$x\$
    """
    text = name.replace("$", r"\$")
    return f"\u200b{text}" if text.startswith("_") else text
