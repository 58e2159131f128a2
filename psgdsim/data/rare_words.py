"""Keep a word that only one row has at its site, because it may be a misplaced cell, such as a patient's name.

Sites first send the words that several of their rows have. A rare word may follow only if it is among those of some
site, because it then tells nothing new.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from psgdsim.base.errors import SiteError, format_list, format_value
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.data.labels import are_truth_values, normalize_label

MIN_IDENTIFIERS: Final = 4
"""A column with fewer different words is never taken for a column of identifiers."""

WordsByPlace = dict[str, list[str]]


class WordCounts(NamedTuple):
    """The categories or the classes that a site would send.

    Attributes:
        place: where they are, such as `the column 'sex'`; the same at all sites.
        counts: the number of samples that have each word.
        advice: how to let a rare word leave.
    """

    place: str
    counts: Mapping[str, int]
    advice: str


def are_identifiers(num_words: int, num_rows: int) -> bool:
    """Whether a column has a different word in most rows, as names and record numbers do."""
    return num_words >= MIN_IDENTIFIERS and 2 * num_words > num_rows


def frequent_words(columns: Iterable[WordCounts]) -> WordsByPlace:
    """Return the words that a site may send without knowing the other sites'."""
    return {column.place: sorted(word for word, num in column.counts.items() if num > 1) for column in columns}


def merge_words(words_of_sites: Iterable[WordsByPlace]) -> WordsByPlace:
    """Return the words that any site has sent."""
    merged: dict[str, set[str]] = {}
    for own in words_of_sites:
        for place, words in own.items():
            merged.setdefault(place, set()).update(words)
    return {place: sorted(words) for place, words in merged.items()}


def refuse_rare_words(columns: Iterable[WordCounts], sent: WordsByPlace) -> None:
    """Raise `SiteError` if only one sample has a word, and no site has sent it; only the private message quotes it."""
    rare = [(column, words) for column in columns if (words := _rare_words(column, sent.get(column.place, ())))]
    if not rare:
        return
    (first, words), *others = rare
    rest = f"in {first.place}, and no site has it twice, so it does not leave the site: {first.advice}"
    if others:
        rest += f"; likewise in {format_list([column.place for column, _ in others])}"
    raise SiteError(
        f"data: only one sample has a certain value {rest}", f"data: only one sample has {_quote(words)} {rest}"
    )


def rare_word_warnings(columns: Iterable[WordCounts]) -> Iterator[Diagnostic]:
    """Yield what a site can foresee of `refuse_rare_words` without the other sites."""
    for column in columns:
        if words := _rare_words(column, ()):
            problem = f"only one sample has {_quote(words)} in {column.place}"
            yield Diagnostic("suspect-column", f"{problem}; unless a site has it twice, no run starts: {column.advice}")


def withheld_lines(columns: Iterable[WordCounts]) -> Iterator[str]:
    """Yield the exceptions to a list of all that leaves a site."""
    for column in columns:
        if words := _rare_words(column, ()):
            listed = format_list(words, len(words))
            yield f"of these, in {column.place}, the site keeps what no other site has twice: {listed}"


def _rare_words(column: WordCounts, sent: Sequence[str]) -> list[str]:
    known = set(map(normalize_label, sent))
    once = (word for word, num in column.counts.items() if num == 1)
    return [word for word in once if normalize_label(word) not in known and not are_truth_values([word])]


def _quote(words: Sequence[str]) -> str:
    quoted = format_list([format_value(word) for word in words], 5)
    return quoted if len(words) == 1 else f"each of {quoted}"
