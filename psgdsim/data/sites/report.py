"""The description of data at sites that a run prints and keeps in `summary.json`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from psgdsim.base.errors import format_count, join_with_and
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.data.base import Dataset
from psgdsim.data.report import form_lines, prefixed, source_lines, source_warnings
from psgdsim.data.sample_hash import SampleHash
from psgdsim.data.sites.agreement import SiteAgreement, SiteFacts
from psgdsim.data.source import DataProvenance
from psgdsim.data.summaries import SampleSummary
from psgdsim.data.tabular.missing import format_cell_counts

MAX_LISTED_SITES: Final = 20
"""The most sites that get lines of their own; `summary.json` has all."""


def site_entries(agreement: SiteAgreement) -> dict[str, Any]:
    """Return what each site has, by name."""
    return {
        site.name: {"train": site.num_train, "test": site.num_test, "dropped": site.dropped, "filled": site.filled}
        for site in agreement.sites
    }


def site_lines(dataset: Dataset) -> Iterator[str]:
    """Yield the lines to print before the first step: each site, and then what they have agreed on."""
    agreement: SiteAgreement = dataset.agreement
    for site, facts in zip(dataset.sites[:MAX_LISTED_SITES], agreement.sites, strict=False):
        yield f"data: site {site.name}: {_describe_counts(facts)}"
        if site.source is not None:
            yield from prefixed(f"data: site {site.name}: ", source_lines(replace(site.source, dropped={})))
    if (num := len(dataset.sites) - MAX_LISTED_SITES) > 0:
        yield f"data: and {format_count(num, 'more site')}, which summary.json lists"
    yield from prefixed("data: ", [*form_lines(dataset), *source_lines(dataset.source or DataProvenance())])
    if dataset.sites[0].source is None:
        yield "data: what was guessed about a site's files stays there; `psgdsim check --site NAME` shows it"


def _describe_counts(site: SiteFacts) -> str:
    parts = [f"{site.num_train:,} training and {site.num_test:,} test samples"]
    parts += [f"{num:,} dropped, {reason}" for reason, num in site.dropped.items()]
    if site.filled:
        parts.append(f"missing cells are filled in: {format_cell_counts(site.filled)}")
    if site.sample_hash is not None and not site.sample_hash.is_complete:
        parts.append(f"if the site returns, {_describe_comparison(site.sample_hash)}")
    return "; ".join(parts)


def _describe_comparison(sample_hash: SampleHash) -> str:
    return f"a change is noticed only in the {sample_hash.num_samples:,} samples that are read at the start"


def partial_hash_warnings(agreement: SiteAgreement) -> Iterator[str]:
    """Yield the warnings of a resumed run about sites whose samples cannot all be compared with the earlier ones."""
    for site in agreement.sites:
        if site.sample_hash is not None and not site.sample_hash.is_complete:
            yield f"data: site {site.name}: {_describe_comparison(site.sample_hash)}; others are assumed unchanged"


def site_warnings(dataset: Dataset) -> Iterator[Diagnostic]:
    """Yield the warnings about each site's files; of a site that is elsewhere, only that there are some."""
    if not dataset.sites:
        return
    agreement: SiteAgreement = dataset.agreement
    for site, facts in zip(dataset.sites, agreement.sites, strict=True):
        if site.source is not None:
            yield from (warning.prefixed(f"data: site {site.name}: ") for warning in source_warnings(site.source))
            continue
        for code in facts.warnings:
            text = f"its data has a warning, which may quote samples; `psgdsim check --site {site.name}` shows it there"
            yield Diagnostic(code, f"data: site {site.name}: {text}")
    copies: dict[tuple[str, SampleHash | None], list[str]] = {}
    for facts in agreement.sites:
        copies.setdefault((facts.digest, facts.sample_hash), []).append(facts.name)
    for names in (names for names in copies.values() if len(names) > 1):
        text = f"sites {join_with_and(names[:MAX_LISTED_SITES])} have the same data, and each of them uses all of it"
        yield Diagnostic("same-batches", f"data: {text}")


def disclosure_lines(site: SiteFacts, summary: SampleSummary) -> list[str]:
    """Return all that leaves a site before training."""
    facts = [_describe_counts(site), *summary.disclosed(), f"a hash of the data: {site.digest}"]
    facts += [f"a hash of the samples: {site.sample_hash.digest}"] if site.sample_hash else []
    facts += [f"the codes of the warnings: {', '.join(site.warnings)}"] if site.warnings else []
    return prefixed("leaves the site: ", facts)
