"""Match the names of classes and categories, which file formats and YAML spell differently."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from psgdsim.base.errors import format_value


def normalize_label(name: str) -> float | str:
    """Return equal values for `1`, `+1.0` and `TRUE`: YAML and the readers of tables do not keep the spelling."""
    try:
        return float({"true": "1", "false": "0"}.get(name.lower(), name))
    except ValueError:
        return name


def are_truth_values(words: Iterable[str]) -> bool:
    """Whether all words say true or false, in the spelling of some file format."""
    return all(normalize_label(word) in (0, 1) for word in words)


def common_spellings(words_of_sites: Sequence[Sequence[str]]) -> dict[str, str]:
    """Map each word to its spelling at all sites; only truth values change, which file formats write differently."""
    words = {word for own in words_of_sites for word in own}
    styles = {(word.isalpha(), word.islower(), word.isupper()) for word in words}
    are_distinct = all(len({*map(normalize_label, own)}) == len(own) for own in words_of_sites)
    if len(styles) > 1 and are_distinct and are_truth_values(words):
        return {word: str(bool(normalize_label(word))) for word in words}
    return {word: word for word in words}


def places_among(
    names: Sequence[str], known: Sequence[str], on_unknown: Callable[[str], Exception] | None
) -> list[int]:
    """Return the index of each name among the known names, in any spelling of a number; -1 without `on_unknown`."""
    exact = {name: place for place, name in enumerate(known)}
    respelled = {normalize_label(name): place for place, name in enumerate(known)}
    places = [exact.get(name, respelled.get(normalize_label(name), -1)) for name in names]
    if -1 in places and on_unknown is not None:
        raise on_unknown(names[places.index(-1)])
    return places


def check_distinct(key: str, names: Sequence[str]) -> None:
    """Raise `ValueError` if a list in the scenario has a name twice."""
    if repeated := [name for place, name in enumerate(names) if name in names[:place]]:
        raise ValueError(f"{key}: expected each name once; got {format_value(repeated[0])} twice")
