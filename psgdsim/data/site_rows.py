"""The samples of sites that each keep their own, numbered as one data set.

All processes agree on the numbers, but a process holds only the samples of the sites that are present in it: all in a
simulation, one in a real worker, and none in a server or the coordinator. The ids after the last sample stand for
made-up samples, on which every process builds the same model.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from psgdsim.base.errors import SiteError
from psgdsim.base.lazy import np
from psgdsim.data.source import DataProvenance

ABSENT_MESSAGE: Final = "data.sites: a process has asked for samples of a site other than its own, which never leave it"


@dataclass(frozen=True)
class SiteSamples:
    """One site of a data set.

    Attributes:
        name: the site's name in the scenario.
        train_ids: the ids of the training samples; with streams, of the batches that evaluations use.
        test_ids: likewise for the test samples.
        num_train: the number of training samples, by which the site's scores are weighted.
        num_test: likewise.
        source: the record of the site's files; None if the site is not present in this process.
    """

    name: str
    train_ids: range
    test_ids: range
    num_train: int
    num_test: int
    source: DataProvenance | None


@dataclass(frozen=True, eq=False)
class SiteRows:
    """An array-like object with the inputs or the targets of all sites, of which only some can be read.

    Attributes:
        spans: the ids of each site.
        present: the sites whose rows can be read.
        rows: these rows, as an array or as `StreamedRows`.
        made_up: the rows that ids beyond the last sample stand for, in turn.
        is_streamed: whether any site reads its rows on demand; the same in all processes, so that they compute alike.
    """

    spans: Sequence[range]
    present: range
    rows: Any
    made_up: np.ndarray
    is_streamed: bool

    @property
    def first(self) -> int:
        """The id of the first row that can be read."""
        return self.spans[self.present.start].start if self.present else 0

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of all sites' rows together."""
        return len(self), *self.made_up.shape[1:]

    @property
    def dtype(self) -> Any:
        """The type of the values."""
        return self.made_up.dtype

    def __len__(self) -> int:
        return self.spans[-1].stop

    def __getitem__(self, ids: Any) -> Any:
        ids = np.arange(*ids.indices(len(self))) if isinstance(ids, slice) else np.asarray(ids)
        if (ids >= len(self)).all():
            return self.made_up[(ids - len(self)) % len(self.made_up)]
        if ids.min() < self.first or ids.max() >= self.first + len(self.rows):
            raise SiteError(ABSENT_MESSAGE)
        return self.rows[ids - self.first]

    def map_sites(self, function: Callable[[np.ndarray], np.ndarray]) -> SiteRows:
        """Return the rows after a function has changed those of each present site, one site at a time."""
        parts = [function(self[np.asarray(self.spans[site])]) for site in self.present]
        return replace(self, rows=np.concatenate([self.made_up[:0], *parts]))


def consecutive_spans(sizes: Sequence[int]) -> list[range]:
    """Return the ids of parts that follow each other.

    Example:
        >>> consecutive_spans([2, 3])
        [range(0, 2), range(2, 5)]
    """
    return list(itertools.starmap(range, itertools.pairwise([0, *itertools.accumulate(sizes)])))
