"""The provenance of results: the versions that computed a run, and the validity of bytes and times."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from psgdsim._version import LAST_CORRECTION, is_older_version
from psgdsim.base.errors import format_count, format_list
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.runs.migrate.releases import release_name
from psgdsim.runs.results.identity import read_identity
from psgdsim.runs.results.read import StoredRun
from psgdsim.runs.results.remarks import read_remarks


def provenance_warnings(runs: Collection[StoredRun]) -> list[Diagnostic]:
    """Return the warnings that must accompany any table or plot of the runs."""
    return with_code("outdated-run", [mixed_versions_warning(runs), slow_emulation_warning(runs)])


def has_fallen_behind(summary: Mapping[str, Any]) -> bool:
    """Whether a run was emulated on a machine that did not keep up, so that the scenario's times are unknown."""
    return bool(read_remarks(summary, "emulation-too-slow"))


def slow_emulation_warning(runs: Iterable[StoredRun]) -> Diagnostic | None:
    """Return a warning if any run was emulated on a machine that fell behind, otherwise None."""
    names = [run.folder.name for run in runs if has_fallen_behind(run.summary)]
    if not names:
        return None
    return Diagnostic(
        "emulation-too-slow",
        f"the times of {format_list(names, 3)} are too long, because the machine was too slow for the emulation",
    )


def has_modelled_bytes(run: StoredRun) -> bool:
    """Whether a run was real and used an engine for collectives."""
    return bool(read_remarks(run.summary, "modelled-bytes"))


def psgdsim_versions(run: StoredRun) -> list[str]:
    """Return the distinct psgdsim versions that began and ended a run; empty if unknown."""
    identity = read_identity(run.folder)
    versions = [identity and identity.version, run.summary.get("versions", {}).get("psgdsim")]
    return list(dict.fromkeys(version for version in versions if version))


def is_outdated(run: StoredRun) -> bool:
    """Whether any part of a run was computed before the last correction of results."""
    return any(is_older_version(version, LAST_CORRECTION) for version in psgdsim_versions(run))


def _release_names(run: StoredRun) -> list[str]:
    return [release_name(run.folder, version) for version in psgdsim_versions(run)]


def count_versions(runs: Iterable[StoredRun]) -> str:
    """Return the number of runs of each version, such as `0.1.0 (2 runs), 0.2.0 (1 run)`."""
    counts = Counter(" resumed with ".join(names) for names in map(_release_names, runs) if names)
    return ", ".join(f"{label} ({format_count(num, 'run')})" for label, num in sorted(counts.items()))


def mixed_versions_warning(runs: Iterable[StoredRun]) -> str | None:
    """Return a warning if the runs come from several psgdsim versions, otherwise None."""
    known = [(run, versions) for run in runs if (versions := _release_names(run))]
    if len({version for _, versions in known for version in versions}) < 2:
        return None
    mix = f"the runs mix versions of psgdsim: {count_versions(run for run, _ in known)}"
    if not any(is_outdated(run) for run, _ in known):
        return mix
    return f"{mix}; results were corrected up to {LAST_CORRECTION}, and repeating a sweep recomputes its earlier runs"
