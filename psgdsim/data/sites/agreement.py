"""What the sites of a run have agreed on before training: the content of `sites.json`."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.base.errors import DatasetError, SiteError
from psgdsim.data.array_samples import ArraySummary
from psgdsim.data.base import Dataset
from psgdsim.data.pytorch.stream_summary import StreamSummary
from psgdsim.data.rare_words import MANY_SAMPLES
from psgdsim.data.sample_hash import SampleHash
from psgdsim.data.streams import StreamedRows
from psgdsim.data.summaries import NUM_MADE_UP, common_value
from psgdsim.data.tabular.summary import TableSummary

AGREEMENT_FILE: Final = "sites.json"
FORMAT: Final = 1

AnySummary = TableSummary | ArraySummary | StreamSummary


class SiteFacts(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """What a site tells about its data besides the summary.

    Attributes:
        name: the site's name.
        num_train: the number of training samples.
        num_test: the number of test samples.
        digest: a hash of the site's files, or else of some of its samples.
        is_streamed: whether the site reads samples on demand.
        dropped: as in `DataProvenance`.
        filled: likewise.
        warnings: the codes of the warnings about the data; their texts may quote samples, and stay at the site.
        sample_hash: the hash of the samples, if the user's code loads them.
    """

    name: str
    num_train: int
    num_test: int
    digest: str
    is_streamed: bool
    dropped: dict[str, int]
    filled: dict[str, int]
    warnings: tuple[str, ...]
    sample_hash: SampleHash | None = None

    @classmethod
    def of_dataset(
        cls, name: str, data: Dataset, sizes: tuple[int, int], digest: str, sample_hash: SampleHash | None
    ) -> SiteFacts:
        """Return the facts of a site's encoded samples."""
        assert data.source is not None
        splits = data.train_inputs, data.train_targets, data.test_inputs, data.test_targets
        is_streamed = any(isinstance(rows, StreamedRows) for rows in splits)
        codes = tuple(sorted(set(data.source.warning_codes.values())))
        dropped, filled = dict(data.source.dropped), dict(data.source.filled)
        return cls(name, *sizes, digest, is_streamed, dropped, filled, codes, sample_hash)

    def renamed(self, name: str) -> SiteFacts:
        """Return the same facts of another site."""
        return msgspec.structs.replace(self, name=name)


class SiteAgreement(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The summary of all sites' samples, and the facts of each site, by rank."""

    summary: AnySummary
    sites: tuple[SiteFacts, ...]
    format: int = FORMAT

    def without_measurements(self) -> SiteAgreement:
        """Return what a private run may save: enough to build its model again, with made-up sizes and no hashes."""
        sites = (
            SiteFacts(site.name, NUM_MADE_UP, NUM_MADE_UP, "", site.is_streamed, {}, {}, ()) for site in self.sites
        )
        return SiteAgreement(self.summary.without_measurements(), tuple(sites))

    def as_json(self) -> bytes:
        """Return the content of the file."""
        return msgspec.json.encode(self) + b"\n"

    @classmethod
    def from_json(cls, text: bytes, place: object) -> SiteAgreement:
        """Parse the result of `as_json`; raise `DatasetError` with the `place` for anything else."""
        try:
            agreement = msgspec.json.decode(text, type=cls)
            if agreement.format != FORMAT:
                raise ValueError(f"it has format {agreement.format}")
        except (msgspec.MsgspecError, ValueError) as error:
            raise DatasetError(f"{place}: expected format {FORMAT} of {AGREEMENT_FILE}; {error}") from None
        return agreement


def read_agreement(folder: Path) -> SiteAgreement | None:
    """Return the agreement in a run folder; None if the run has no sites."""
    path = folder / AGREEMENT_FILE
    try:
        return SiteAgreement.from_json(path.read_bytes(), path)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise DatasetError(f"{path}: cannot be read: {error.strerror}") from None


def merge_summaries(summaries: Mapping[str, AnySummary]) -> AnySummary:
    """Return the summary of the pooled samples, given that of each site by name.

    Raises:
        SiteError: the sites' data do not fit together.
    """
    common_value("kind of data", {site: summary.__struct_config__.tag for site, summary in summaries.items()})
    merged: AnySummary = type(next(iter(summaries.values()))).merge(summaries)  # type: ignore[arg-type]
    classes = None if isinstance(merged, StreamSummary) else merged.classes
    if classes is not None and len(classes.names) < (2 if isinstance(merged, TableSummary) else 1):
        raise SiteError(
            f"data.sites: expected two classes or more that {MANY_SAMPLES} of some site share, or "
            f"{classes.advice}; got {len(classes.names)}"
        )
    return merged
