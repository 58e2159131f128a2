"""Number the samples of all sites as one data set, of which a process can read only its own sites' part."""

from __future__ import annotations

import bisect
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from psgdsim.base.errors import SiteError
from psgdsim.base.lazy import np
from psgdsim.base.types import TorchSampleReader
from psgdsim.data.base import Dataset
from psgdsim.data.blocks.stream_order import FIRST_TRAIN_ID, StreamDataset
from psgdsim.data.pytorch.stream_summary import StreamSummary
from psgdsim.data.site_rows import ABSENT_MESSAGE, SiteRows, SiteSamples, consecutive_spans
from psgdsim.data.sites.agreement import SiteAgreement
from psgdsim.data.streams import StreamedRows

_SPLITS = ("train", "test")


def join_sites(agreement: SiteAgreement, made_up: Dataset, present: Mapping[int, Dataset]) -> Dataset:
    """Return the data set of all sites.

    Args:
        agreement: the sites' agreement.
        made_up: the made-up samples of the agreed summary, whose facts become the data set's.
        present: the samples of one site, of all or of none, by rank.
    """
    assert made_up.source is not None
    spans = _spans(agreement)
    sources = {rank: data.source for rank, data in present.items()}
    sites = tuple(
        SiteSamples(
            facts.name, spans["train"][rank], spans["test"][rank], facts.num_train, facts.num_test, sources.get(rank)
        )
        for rank, facts in enumerate(agreement.sites)
    )
    made_up.source.groups = [site.name for site in sites]
    groups: dict[str, Any] = {f"{split}_groups": _site_of_each_id(spans[split]) for split in _SPLITS}
    joined = replace(made_up, sites=sites, agreement=agreement, **groups)
    if isinstance(joined, StreamDataset):
        return replace(joined, reader=TorchSampleReader(_BatchRouter(joined, present)))
    is_streamed = any(facts.is_streamed for facts in agreement.sites)
    ranks = range(min(present, default=0), max(present, default=-1) + 1)
    arrays: dict[str, Any] = {}
    for split in _SPLITS:
        for part in ("inputs", "targets"):
            name, example = f"{split}_{part}", getattr(made_up, f"train_{part}")
            rows = _concatenate([getattr(present[rank], name) for rank in ranks], example)
            arrays[name] = SiteRows(spans[split], ranks, rows, example, is_streamed)
    augment = joined.augment or next((data.augment for data in present.values()), None)  # a user's own is not made up
    return replace(joined, has_worker_groups=True, augment=augment, **arrays)


def _spans(agreement: SiteAgreement) -> dict[str, list[range]]:
    """Return the ids of each site in each split."""
    if isinstance(summary := agreement.summary, StreamSummary):
        sizes = {
            split: [len(getattr(stream, split)) * summary.batch_size for stream in summary.streams] for split in _SPLITS
        }
    else:
        sizes = {split: [getattr(facts, f"num_{split}") for facts in agreement.sites] for split in _SPLITS}
    return {split: consecutive_spans(sizes[split]) for split in _SPLITS}


def _site_of_each_id(spans: Sequence[range]) -> np.ndarray:
    return np.repeat(np.arange(len(spans), dtype=np.int32), [len(span) for span in spans])


def _concatenate(parts: Sequence[Any], like: np.ndarray) -> Any:
    """Return the rows of several sites one after the other; streamed if any of them are."""
    if len(parts) == 1:
        return parts[0]
    if not any(isinstance(part, StreamedRows) for part in parts):
        return np.concatenate([like[:0], *parts])
    spans = consecutive_spans([len(part) for part in parts])

    def read(ids: np.ndarray) -> np.ndarray:
        rows = np.empty((len(ids), *like.shape[1:]), like.dtype)
        for part, span in zip(parts, spans, strict=True):
            if (is_here := (ids >= span.start) & (ids < span.stop)).any():
                rows[is_here] = part[ids[is_here] - span.start]
        return rows

    return StreamedRows(read, np.arange(spans[-1].stop))


class _BatchRouter:
    """Reads a batch from the stream of the site that its ids belong to; ids after the last site's are made up."""

    def __init__(self, joined: StreamDataset, present: Mapping[int, Dataset]) -> None:
        self._joined, self._present = joined, present
        self._train_ends = [site.train_ids.stop for site in joined.sites]
        self._test_ends = [site.test_ids.stop for site in joined.sites]

    def __call__(self, ids: np.ndarray) -> Any:
        first, sites = int(ids[0]), self._joined.sites
        if first >= FIRST_TRAIN_ID:
            rank, position = self._joined.order.locate(ids)
            return _read(self._stream(rank), self._stream(rank).order.batch(0, position))
        if first < 0:
            rank = bisect.bisect_right(self._test_ends, first + FIRST_TRAIN_ID)
            return _read(self._stream(rank), ids - sites[rank].test_ids.start)
        if (rank := bisect.bisect_right(self._train_ends, first)) == len(sites):
            return _read(self._joined, ids)
        return _read(self._stream(rank), ids - sites[rank].train_ids.start)

    def _stream(self, rank: int) -> StreamDataset:
        if not isinstance(stream := self._present.get(rank), StreamDataset):
            raise SiteError(ABSENT_MESSAGE)
        return stream


def _read(data: Dataset, ids: np.ndarray) -> Any:
    assert data.reader is not None
    return data.reader.read(ids)
