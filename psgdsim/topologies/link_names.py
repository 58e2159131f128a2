"""Lookup of links by name or pattern."""

from __future__ import annotations

import functools
import re
from collections import defaultdict
from collections.abc import Iterable
from fnmatch import translate


class LinkNames:
    """The names of a network's links, in link order.

    Attributes:
        matching: a name, or a pattern such as `host3.*` -> the indices of the matching links, possibly none. The name
            of parallel links without the number suffix matches all the parallel links.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self._links: dict[str, list[int]] = defaultdict(list)
        for i, name in enumerate(names):
            self._links[name].append(i)
        by_full_name = dict(self._links)
        for name, links in by_full_name.items():
            stem, _, number = name.rpartition("#")
            if number.isdecimal() and stem not in by_full_name:
                self._links[stem] += links
        self.matching = functools.cache(self._find_matches)

    def _find_matches(self, pattern: str) -> tuple[int, ...]:
        if pattern in self._links:
            return tuple(self._links[pattern])
        matches = re.compile(translate(pattern)).match
        return tuple(sorted({i for name, links in self._links.items() if matches(name) for i in links}))
