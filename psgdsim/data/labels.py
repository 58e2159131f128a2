"""Match the names of classes and categories, which people, file formats and YAML spell differently."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from psgdsim.base.errors import format_list, format_value
from psgdsim.base.io.model_metadata import plain_spelling
from psgdsim.base.lazy import np
from psgdsim.base.tables.cells import as_texts
from psgdsim.data.source import DataProvenance

MIN_ALPHABET: Final = 10
"""With this many single letters in both cases, the words are the characters of an alphabet."""


def normalize_label(name: str) -> float | str:
    """Return equal values for `1`, `+1.0` and `TRUE`, and for words of the same `plain_spelling`."""
    plain = plain_spelling(name)
    try:
        number = float({"true": "1", "false": "0"}.get(plain, plain))
    except ValueError:
        return plain
    return number if np.isfinite(number) else plain


def are_truth_values(words: Iterable[str]) -> bool:
    """Whether all words say true or false, in the spelling of some file format."""
    return all(normalize_label(word) in (0, 1) for word in words)


def usual_spellings(counts: Mapping[str, int], distinct: Collection[str] = ()) -> dict[str, str]:
    """Map each word to the most frequent of its spellings, unless the letter case carries the meaning.

    Args:
        counts: the number of samples that have each word.
        distinct: words that are known to differ from each other; these spellings are preferred.

    Example:
        >>> usual_spellings({"y": 1, "Y": 5, "N": 4})
        {'y': 'Y', 'Y': 'Y', 'N': 'N'}
    """
    plain = {word: plain_spelling(word) for word in counts}
    num_spellings = Counter(plain.values())
    num_letters = sum(len(word) == 1 and num > 1 for word, num in num_spellings.items())
    is_one_word = len(num_spellings) == 1 and not distinct  # as the genotypes AA, Aa and aa
    # People vary the first letter or all; `hid` and `hId`, with `had` and `hAd`, are codes.
    num_codes = len({plain[word] for word in counts if _has_inner_capital(word) and num_spellings[plain[word]] > 1})
    if is_one_word or num_letters >= MIN_ALPHABET or num_codes > 1:
        return {word: word for word in counts}
    usual: dict[str, str] = {}
    for word in sorted(counts, key=lambda word: (word not in distinct, -counts[word], word)):
        usual.setdefault(plain[word], word)
    return {word: word if word in distinct else usual[plain[word]] for word in counts}


def _has_inner_capital(word: str) -> bool:
    return word.isalpha() and word[0].islower() and not word.islower()


def describe_merged(spellings: Mapping[str, str]) -> str:
    """Return the words that count as others, for a note; empty if there are none."""
    pairs = [f"{format_value(word)} is {format_value(usual)}" for word, usual in spellings.items() if word != usual]
    return format_list(pairs, 4)


def common_spellings(words_of_sites: Sequence[Sequence[str]]) -> dict[str, str]:
    """Map each word to its spelling at all sites; words that one site keeps apart stay apart."""
    counts = Counter(word for own in words_of_sites for word in own)
    styles = {(word.isalpha(), word.islower(), word.isupper()) for word in counts}
    are_distinct = all(len({*map(normalize_label, own)}) == len(own) for own in words_of_sites)
    if len(styles) > 1 and are_distinct and are_truth_values(counts):
        return {word: str(bool(normalize_label(word))) for word in counts}
    kept_apart = {word for own in words_of_sites for word in _confusable(own)}
    return usual_spellings(counts, kept_apart or list(counts)[:1])


def _confusable(words: Sequence[str]) -> list[str]:
    num_spellings = Counter(map(plain_spelling, words))
    return [word for word in words if num_spellings[plain_spelling(word)] > 1]


def number_classes(
    labels: np.ndarray, source: DataProvenance, distinct: Collection[str] = ()
) -> tuple[list[str], np.ndarray]:
    """Return the sorted classes among labels, and each label's class number; `distinct` is as in `usual_spellings`."""
    values, numbers, counts = np.unique(labels, return_inverse=True, return_counts=True)
    if values.dtype.kind in "iuf":
        return list(as_texts(values)), numbers.astype(np.int32)
    words = list(map(str, values))
    spellings = usual_spellings(dict(zip(words, counts.tolist(), strict=True)), distinct)
    if merged := describe_merged(spellings):
        source.guess(f"the class {merged} (classes lists those that differ)")
    names, places = np.unique([spellings[word] for word in words], return_inverse=True)
    return names.tolist(), places[numbers].astype(np.int32)


def places_among(
    names: Sequence[str], known: Sequence[str], on_unknown: Callable[[str], Exception] | None
) -> list[int]:
    """Return the index of each name among the known names, in any spelling; -1 without `on_unknown`."""
    exact = {name: place for place, name in enumerate(known)}
    respelled = {normalize_label(name): place for place, name in enumerate(known)}
    places = [exact[name] if name in exact else respelled.get(normalize_label(name), -1) for name in names]
    if -1 in places and on_unknown is not None:
        raise on_unknown(names[places.index(-1)])
    return places


def check_distinct(key: str, names: Sequence[str]) -> None:
    """Raise `ValueError` if a list in the scenario has a name twice."""
    if repeated := [name for place, name in enumerate(names) if name in names[:place]]:
        raise ValueError(f"{key}: expected each name once; got {format_value(repeated[0])} twice")
