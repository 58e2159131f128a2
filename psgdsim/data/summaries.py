"""Summaries of samples: all that must be known to encode them, and all that a site tells about its data.

A reader first summarizes its files, and then encodes them according to a summary. For data in one place, that is its
own summary. Sites merge theirs first, and so encode their samples as if the files had been pooled.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, Protocol, Self

import msgspec

from psgdsim.base.errors import SiteError, format_list, format_value
from psgdsim.base.lazy import np
from psgdsim.data.base import DataDemand, Dataset
from psgdsim.data.labels import common_spellings, places_among
from psgdsim.data.rare_words import MANY_SAMPLES, WordCounts
from psgdsim.data.source import DataProvenance

NUM_MADE_UP: Final = 256
"""The least number of made-up samples; a user's metric may need several of each class."""


class SampleSummary(msgspec.Struct, frozen=True, tag_field="kind", forbid_unknown_fields=True):
    """The summary of one site's samples, or of several sites' samples together."""

    @classmethod
    def merge(cls, summaries: Mapping[str, Self]) -> Self:
        """Return the summary of the pooled samples, given that of each site by name; raise `SiteError` if none fits."""
        raise NotImplementedError

    def outline(self) -> Self:
        """Return the part that shows whether sites fit together, without any value from a sample."""
        return self

    def with_other_sites(self, _rare_classes: Sequence[str], /) -> Self:
        """Return the summary with whatever one site may lack or keep, for a trial without the other sites."""
        return self

    def without_measurements(self) -> Self:
        """Return the summary with made-up counts; the scenario must state its classes, categories and scales."""
        return self

    def made_up(self) -> Dataset:
        """Return a data set of this form, with random samples that are the same in every process."""
        raise NotImplementedError

    def disclosed(self) -> list[str]:
        """Return what the summary tells about the samples, one line for each kind of fact."""
        raise NotImplementedError


class SampleReader(Protocol):
    """Files that have been read, but whose samples are not encoded yet."""

    @property
    def source(self) -> DataProvenance:
        """The record of the files."""

    @property
    def sizes(self) -> tuple[int, int]:
        """The numbers of training and of test samples."""

    def digest(self) -> str:
        """Return a hash of the samples, for data whose files are not known."""

    def word_counts(self) -> list[WordCounts]:
        """Return the categories and classes that the summary takes from files, including the rare ones."""

    def rare_classes(self) -> list[str]:
        """Return the classes that a site's summary leaves out."""

    def summary(self) -> Any:
        """Return the `SampleSummary` of the samples."""

    def dataset(self, summary: Any) -> Dataset:
        """Return the samples, encoded according to their own summary or to one that includes it."""


def dataset_or_reader(reader: SampleReader, demand: DataDemand | None) -> Any:
    """Return the result of a `load`: the data set, or for a site the reader, which must wait for the other sites."""
    return reader if demand is not None and demand.is_site else reader.dataset(reader.summary())


def common_value(what: str, values: Mapping[str, Any], advice: str = "") -> Any:
    """Return the value that all sites have, by name; raise `SiteError` if two differ."""
    (first, expected), *others = values.items()
    for name, value in others:
        if value != expected:
            got = f"got {expected} at site {first} and {value} at site {name}"
            raise SiteError(f"data.sites: expected the same {what} at all sites; {got}{advice and ': '}{advice}")
    return expected


class ClassSummary(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The classes of samples, in the order of a model's outputs.

    Attributes:
        names: the name of each class.
        are_numbers: whether the names are sorted as numbers.
        counts: the training and the test samples of each class; None if the scenario lists the classes.
    """

    names: tuple[str, ...]
    are_numbers: bool = False
    counts: tuple[tuple[int, int], ...] | None = None

    @classmethod
    def count(cls, names: Sequence[str], train: np.ndarray, test: np.ndarray, *, are_numbers: bool) -> ClassSummary:
        """Summarize the class numbers of the training and the test samples."""
        counts = (np.bincount(split, minlength=len(names)).tolist() for split in (train, test))
        return cls(tuple(names), are_numbers, tuple(zip(*counts, strict=True)))

    @classmethod
    def merge(cls, by_site: Mapping[str, ClassSummary]) -> ClassSummary:
        """Return the classes that any site has; raise `SiteError` if some sites share none with the others."""
        summaries = list(by_site.values())
        if any(summary.counts is None for summary in summaries):
            return summaries[0]
        totals: dict[str, tuple[int, int]] = {}
        spellings = common_spellings([summary.names for summary in summaries])
        _check_shared({site: {spellings[name] for name in summary.names} for site, summary in by_site.items()})
        for summary in summaries:
            for name, (train, test) in zip(
                map(spellings.__getitem__, summary.names), summary.counts or (), strict=True
            ):
                known = totals.get(name, (0, 0))
                totals[name] = known[0] + train, known[1] + test
        are_numbers = all(summary.are_numbers for summary in summaries)
        names = sorted(totals, key=float if are_numbers else str)
        return cls(tuple(names), are_numbers, tuple(totals[name] for name in names))

    def word_counts(self, place: str) -> WordCounts:
        """Return the number of samples of each class."""
        return WordCounts(place, dict(zip(self.names, map(sum, self.counts or ()), strict=True)))

    @property
    def advice(self) -> str:
        """The lines with which no class needs to leave a site."""
        return f"{'data.predict: number, or ' if self.are_numbers else ''}a list of all in data.classes"

    def only(self, names: Collection[str]) -> ClassSummary:
        """Return the summary of some of the classes."""
        kept = {name: pair for name, pair in zip(self.names, self.counts or (), strict=True) if name in names}
        return ClassSummary(tuple(kept), self.are_numbers, tuple(kept.values()))

    def with_other_sites(self, rare: Sequence[str]) -> ClassSummary:
        """Return the classes with those that other sites may send: this site's `rare` ones, and two at least."""
        if self.counts is None:
            return self
        others = [*rare] if len(self.names) + len(rare) > 1 else [*rare, "(another class)"]
        return ClassSummary((*self.names, *others), counts=(*self.counts, *[(0, 0)] * len(others)))

    def renumber(self, names: Sequence[str], place: str) -> np.ndarray:
        """Return the class number of each name; `place` is the data's name in messages."""

        def unknown(name: str) -> SiteError:
            expected = f"expected one of data.classes, {format_list(self.names)}"
            if self.counts is not None:
                expected = f"expected classes that {MANY_SAMPLES} of some site share, or {self.advice}"
            return SiteError(
                f"{place}: {expected}; got another class", f"{place}: {expected}; got {format_value(name)}"
            )

        return np.array(places_among(names, self.names, unknown), np.int32)

    def describe(self, source: DataProvenance) -> None:
        """Record the classes in the description of a data set."""
        source.classes = list(self.names)
        if self.counts is not None:
            source.class_counts = [list(pair) for pair in self.counts]
            source.derive("classes", "the classes", "[NAME, ...]")

    def disclosed(self) -> list[str]:
        """Return the line for `SampleSummary.disclosed`, unless the scenario lists the classes."""
        if self.counts is None:
            return []
        sizes = [f"{name} ({train} + {test})" for name, (train, test) in zip(self.names, self.counts, strict=True)]
        return [f"classes, with their training + test samples: {format_list(sizes, len(sizes)) or 'none'}"]


def _check_shared(classes: Mapping[str, set[str]]) -> None:
    """Raise `SiteError` unless common classes link all sites; otherwise they may have other names for the same."""
    apart = {site: names for site, names in classes.items() if names}  # a site may have only rare classes
    first = next(iter(apart), "")
    linked = set(apart.get(first, ()))
    while sharing := [site for site, names in apart.items() if names & linked]:
        linked.update(*map(apart.pop, sharing))
    for site, names in apart.items():
        raise SiteError(
            f"data.sites: sites {first} and {site} share no class, rare ones aside: they have "
            f"{format_list(sorted(classes[first]))}, and {format_list(sorted(names))}; give the classes the same "
            "names, or list all in data.classes if they do differ"
        )


def made_up_rows(shape: Sequence[int], dtype: Any, num_values: int = 0, num_rows: int = NUM_MADE_UP) -> np.ndarray:
    """Return random rows: floats from 0 to 1, or integers below `num_values`, which single targets take in turn."""
    generator, size = np.random.default_rng(0), (num_rows, *shape)
    if np.dtype(dtype).kind == "f":
        return np.asarray(generator.random(size, np.float32), dtype)
    values = generator.integers(max(2, num_values), size=size) if shape else np.arange(num_rows) % max(2, num_values)
    return np.asarray(values, dtype)


def num_made_up(shape: Sequence[int]) -> int:
    """Return how many samples of a shape to make up: fewer for large ones, which are then repeated."""
    return max(8, min(NUM_MADE_UP, 2**22 // max(1, int(np.prod(shape)))))
