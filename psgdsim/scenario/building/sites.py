"""Load data that stays at its sites: open a site's files, let the sites agree, and join what a process holds."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from psgdsim.base.errors import DatasetError, SiteError
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.data.array_samples import ArrayReader
from psgdsim.data.base import Dataset
from psgdsim.data.memory import within_memory
from psgdsim.data.pytorch.stream_summary import StreamReader, StreamSummary
from psgdsim.data.rare_words import WordCounts
from psgdsim.data.sample_hash import SampleHash
from psgdsim.data.sites.agreement import AnySummary, SiteAgreement, SiteFacts, merge_summaries, read_agreement
from psgdsim.data.sites.joining import join_sites
from psgdsim.data.summaries import SampleReader
from psgdsim.scenario.building.streams import data_demand, data_spec
from psgdsim.scenario.file_digests import DIGEST_LENGTH, content_hash, find_files
from psgdsim.scenario.schema import Scenario


class SiteAccess(NamedTuple):
    """The sites whose files a process reads.

    Attributes:
        ranks: the ranks of these sites: one or none; None for all.
        agreement: what the sites have agreed on; None to let them agree, which needs all of them.
    """

    ranks: Sequence[int] | None = None
    agreement: SiteAgreement | None = None


class OpenSite:
    """The data of one site, read by the site's own process or by a simulation."""

    def __init__(self, scenario: Scenario, rank: int) -> None:
        self.name = scenario.data.sites[rank]
        self._spec = data_spec(scenario).at_site(self.name)
        # The files are hashed first, so that a later edit does not count as read.
        inputs = [find_files(path) for path in self._spec.sample_paths()]
        self._file_hashes = [content_hash(files) for files in inputs if files]
        demand, as_batches = data_demand(scenario, rank), scenario.model.build().facts.has_own_loss
        with self._naming_errors():
            self._require_files()
            self._reader = _as_reader(self._spec.load(scenario.seed, as_batches=as_batches, demand=demand))

    def _require_files(self) -> None:
        for path in self._spec.sample_paths() if self._spec.part.is_built_in else ():
            if not _exists(path):
                public = f"data: {path}: no such file or folder"
                raise SiteError(public, f"{public}, seen from {Path.cwd()}")

    @contextmanager
    def _naming_errors(self) -> Iterator[None]:
        """Name the site in an error about its data."""
        try:
            with within_memory("data"):
                yield
        except SiteError as error:
            raise SiteError(f"site {self.name}: {error.public}", f"site {self.name}: {error}") from None
        except (DatasetError, ValueError) as error:
            raise DatasetError(f"site {self.name}: {error}") from error.__cause__

    @cached_property
    def digest(self) -> str:
        """A hash of the site's files, or else of some of its samples."""
        with self._naming_errors():
            return content_digest(self._file_hashes or self._reader.digest())[:DIGEST_LENGTH]

    @cached_property
    def sample_hash(self) -> SampleHash | None:
        """The hash of the samples, if the user's code loads them, which may read any file."""
        if self._spec.part.is_built_in or not isinstance(self._reader, ArrayReader | StreamReader):
            return None
        with self._naming_errors():
            return self._reader.sample_hash()

    @cached_property
    def word_counts(self) -> list[WordCounts]:
        """The categories and classes in the site's files, of which the summary has the frequent ones."""
        with self._naming_errors():
            return self._reader.word_counts()

    @property
    def rare_classes(self) -> list[str]:
        """The classes that the summary leaves out, so that another site must have them."""
        return self._reader.rare_classes()

    @cached_property
    def summary(self) -> AnySummary:
        """The summary of the site's samples."""
        with self._naming_errors():
            return self._reader.summary()  # type: ignore[no-any-return]

    def encode(self, summary: AnySummary) -> tuple[Dataset, SiteFacts]:
        """Return the site's samples in the form that all sites have agreed on, and the facts about them."""
        with self._naming_errors():
            data = self._reader.dataset(summary)
            for reason in data.source.refusals if data.source else ():
                public = "its data is refused, for a reason that may quote samples; `psgdsim check --site` shows it"
                raise SiteError(public, f"data: {reason}")
        return data, SiteFacts.of_dataset(self.name, data, self._reader.sizes, self.digest, self.sample_hash)

    def check_unchanged(self, facts: SiteFacts) -> None:
        """Raise `SiteError` if the data is not that of which the site has told these facts."""
        if self.digest != facts.digest or (facts.sample_hash is not None and self.sample_hash != facts.sample_hash):
            other_cause = "" if facts.sample_hash is None else ", or your code draws it from an unseeded generator"
            problem = f"its data has changed since the run began{other_cause}"
            raise SiteError(f"site {self.name}: {problem}; a run continues only with the same data")


def _as_reader(loaded: Any) -> SampleReader:
    if not isinstance(loaded, Dataset):
        return loaded  # type: ignore[no-any-return]
    if loaded.reader is not None:
        raise SiteError(
            "data: with data at sites, expected from_torch(train) with a function of the rank that returns the site's "
            "DataLoader; got a Dataset, or a function that does not take the rank"
        )
    return ArrayReader(replace(loaded, train_groups=None, test_groups=None), is_site=True)


def load_sites(scenario: Scenario, access: SiteAccess, align: Callable[[Dataset], Dataset]) -> Dataset:
    """Return the data of all sites, of which only those in `access` can be read; `align` changes each site's samples.

    Raises:
        DatasetError: a site's files cannot be read, do not fit the other sites', or differ from the agreement's.
    """
    names, agreement = scenario.data.sites, access.agreement
    ranks = range(len(names)) if access.ranks is None else access.ranks
    sites = {rank: OpenSite(scenario, rank) for rank in ranks}
    if agreement is None:
        summary = _agree(list(sites.values()))
    else:
        for rank, site in sites.items():
            site.check_unchanged(agreement.sites[rank])
        summary = agreement.summary
    encoded = {rank: site.encode(summary) for rank, site in sites.items()}
    agreement = agreement or SiteAgreement(summary, tuple(facts for _, facts in encoded.values()))
    present = {rank: _with_own_source(align(data), data) for rank, (data, _) in encoded.items()}
    return join_sites(agreement, align(_made_up(scenario, summary)), present)


def _agree(sites: Sequence[OpenSite]) -> AnySummary:
    """Return the merged summary, in the steps of a real run, so that the same error comes first."""
    merge_summaries({site.name: site.summary.outline() for site in sites})
    return merge_summaries({site.name: site.summary for site in sites})


def _with_own_source(aligned: Dataset, data: Dataset) -> Dataset:
    """Return aligned samples without the notes on the alignment, which hold for all sites."""
    return replace(aligned, source=data.source)


def _made_up(scenario: Scenario, summary: AnySummary) -> Dataset:
    if isinstance(summary, StreamSummary) and summary.form is None:
        part = scenario.data.at_site(scenario.data.sites[0]).build(scenario.seed)
        return summary.made_up(part.load.example)
    return summary.made_up()


def rehearsal_access(scenario: Scenario, rank: int) -> tuple[SiteAccess, OpenSite]:
    """Return the access of a site that takes all other sites to be like itself, and the site."""
    site = OpenSite(scenario, rank)
    summary = merge_summaries(dict.fromkeys(scenario.data.sites, site.summary.with_other_sites(site.rare_classes)))
    facts = site.encode(summary)[1]
    return SiteAccess([rank], SiteAgreement(summary, tuple(facts.renamed(name) for name in scenario.data.sites))), site


def stored_access(folder: Path) -> SiteAccess | None:
    """Return the access with which a run's model is built again without any site's files; None without sites."""
    agreement = read_agreement(folder)
    return None if agreement is None else SiteAccess((), agreement)


def access_for_timing(scenario: Scenario, folder: Path) -> SiteAccess | None:
    """Return the access with which a run is timed again: the sites' files are read only if they are all here."""
    access = stored_access(folder)
    if access is None or access.agreement is None or absent_sites(scenario):
        return access
    # A coordinator may have made-up files in the sites' places, from a rehearsal.
    are_same = all(OpenSite(scenario, rank).digest == site.digest for rank, site in enumerate(access.agreement.sites))
    return SiteAccess(None, access.agreement) if are_same else access


def absent_sites(scenario: Scenario) -> list[str]:
    """Return the sites whose files are not on this machine, as far as the scenario names files."""
    paths = {site: scenario.data.at_site(site).sample_paths() for site in scenario.data.sites}
    return [site for site, own in paths.items() if not all(map(_exists, own))]


def _exists(path: str) -> bool:
    return os.path.exists(path) or bool(find_files(path))  # noqa: PTH110 - any text, without an error
