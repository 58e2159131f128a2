"""Match the titles of columns with the names in a scenario, and find the target by its title."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from psgdsim.base.errors import format_value

TIME_NAMES: Final = re.compile(r"t|time|timestamp|date|datetime|year|unix(_?time)?", re.IGNORECASE)
"""Columns of numbers that say when a row was measured."""

TIME_PARTS: Final = re.compile(
    r"(h|hr|hour|min|minute|second|day|week|month|quarter|step|period|time)s?", re.IGNORECASE
)
"""Columns that may divide the time of another."""

_SURE_TARGETS: Final = ("label", "labels", "target")
_LIKELY_TARGETS: Final = ("class", "y")


def plain_title(title: str) -> str:
    """Return equal texts for titles that differ in letter case, blanks or the encoding of accents."""
    return " ".join(unicodedata.normalize("NFC", title).casefold().split())


class KnownNames:
    """The names by which a scenario, or a table's first file, calls the columns."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = dict.fromkeys(names)
        self._by_plain_title = {plain_title(name): name for name in self._names}

    def including(self, names: Iterable[str]) -> KnownNames:
        """Return these names and further ones."""
        return KnownNames([*self._names, *names])

    def likely_name(self, title: str) -> str:
        """Return the name that a title stands for, unless its file has another title for that name."""
        return title if title in self._names else self._by_plain_title.get(plain_title(title), title)

    def names_of(self, titles: Collection[str]) -> list[str]:
        """Return the name of each title of one file.

        Example:
            >>> KnownNames(["class", "id"]).names_of(["CLASS", "ID", "id"])
            ['class', 'ID', 'id']
        """
        names = list(map(self.likely_name, titles))
        claims = Counter(names)
        return [name if claims[name] == 1 else title for title, name in zip(titles, names, strict=True)]


def named_target(titles: Sequence[str]) -> str | None:
    """Return the column whose title says that it is the target, if there is one.

    Raises:
        ValueError: two titles say so.

    Example:
        >>> named_target(["Label", "class", "a"]), named_target(["x", "y", "z", "activity"])
        ('Label', None)
    """
    plain = list(map(plain_title, titles))
    sure = [title for title, name in zip(titles, plain, strict=True) if name in _SURE_TARGETS]
    if len(sure) > 1:
        raise ValueError(
            f"data.target: required, because {format_value(sure[0])} and {format_value(sure[1])} may each be the "
            "target; name the other one in leave_out if it gives the target away"
        )
    if sure:
        return sure[0]
    if plain[-1] in _LIKELY_TARGETS:
        return titles[-1]
    if "class" in plain:
        return titles[plain.index("class")]
    is_coordinate = "y" in plain and "x" in plain[: plain.index("y")]
    return titles[plain.index("y")] if "y" in plain and not is_coordinate else None
