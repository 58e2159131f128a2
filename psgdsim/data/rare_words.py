"""A site's rule for the words in its data: they leave only if they are few, and each covers many samples.

A rare word may be a diagnosis of one patient, or a misplaced cell. Many words may be names or record numbers. The
limits are the site's own, so no scenario key changes them; words that the scenario lists are not sent at all.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from psgdsim.base.errors import SiteError, format_list
from psgdsim.data.labels import are_truth_values

MIN_SAMPLES: Final = 10
"""The least number of samples behind a word or a mean that leaves a site."""

MANY_SAMPLES: Final = f"{MIN_SAMPLES} samples (or groups, with data.group)"

MAX_WORDS: Final = 20
"""The most frequent words that a column may have."""

_RECORD_NUMBER: Final = re.compile(r"\d{5}")
_IDENTIFIER_TITLE: Final = re.compile(
    r"(.*[ _.-])?(id|mrn|ssn|e-?mail|phone|address)|patient|subject|person|user"
    r"|((first|given|last|family|sur|full|nick|patient|subject|person|user)[ _.-]?)?name",
    re.IGNORECASE,
)


class WordCounts(NamedTuple):
    """The categories or the classes in a site's data.

    Attributes:
        place: where they are, such as `the column 'sex'`.
        counts: the number of samples that have each word; of groups, if the samples have groups.
        title: the title of their column, if any.
    """

    place: str
    counts: Mapping[str, int]
    title: str = ""

    @property
    def rare(self) -> list[str]:
        """The words that stay at the site; in a column of many samples, truth values say nothing by themselves."""
        has_many = sum(self.counts.values()) >= MIN_SAMPLES
        few = (word for word, num in self.counts.items() if num < MIN_SAMPLES)
        return sorted(word for word in few if not (has_many and are_truth_values([word])))

    @property
    def frequent(self) -> list[str]:
        """The other words."""
        return sorted(self.counts.keys() - self.rare)

    @property
    def sign_of_identifiers(self) -> str:
        """Why the words may name persons; empty if nothing suggests that."""
        frequent = self.frequent
        if len(frequent) > MAX_WORDS:
            return f"it has more than {MAX_WORDS} different values"
        if len(self.counts) > MAX_WORDS and 2 * sum(map(self.counts.__getitem__, frequent)) < sum(self.counts.values()):
            return f"most samples have a value that fewer than {MIN_SAMPLES} share"
        # A few patients with many samples each have the counts of categories.
        if _IDENTIFIER_TITLE.fullmatch(self.title) or any(map(_RECORD_NUMBER.search, frequent)):
            return "its title or its values look like those of identifiers"
        return ""

    def to_send(self, advice: str) -> list[str]:
        """Return the words that may leave the site; raise `SiteError` with the `advice` if they may name persons."""
        if self.sign_of_identifiers:
            raise identifier_error([self], advice)
        return self.frequent


def identifier_error(columns: Iterable[WordCounts], advice: str) -> SiteError:
    """Return the error for words that may name persons."""
    reasons = (
        f"{each.place} may identify persons, so it stays at the site: {each.sign_of_identifiers}" for each in columns
    )
    return SiteError(f"data: {'; '.join(reasons)}; {advice}")


def withheld_lines(columns: Iterable[WordCounts]) -> Iterator[str]:
    """Yield the rare words of each column, for the site's owner alone."""
    for column in columns:
        if words := column.rare:
            yield f"stays at the site, as fewer than {MIN_SAMPLES} share it: in {column.place}: {format_list(words)}"
