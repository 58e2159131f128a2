"""How the figures of a run came about: which versions computed it, and whether its bytes and times hold."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from psgdsim._version import LAST_CORRECTION
from psgdsim.base.errors import listed
from psgdsim.base.wording import for_caller
from psgdsim.compat.summaries import EARLY_RELEASE, is_of_early_release
from psgdsim.runs.results.identity import read_identity
from psgdsim.runs.results.read import StoredRun

MODELLED_BYTES: Final = "its bytes are modelled as a ring's and not counted"
"""In the warnings of a real run on gloo or NCCL."""

TOO_SLOW: Final = "this machine was too slow for the scenario"
"""In the warnings of an emulated run that fell behind."""

SLOW_LINKS: Final = "this machine does not keep up: the links were"
"""In the warnings of a script whose emulated links fell behind."""


def provenance_warnings(runs: Collection[StoredRun]) -> list[str]:
    """Return the warnings that belong to any table or plot of some runs."""
    return [line for line in (version_mix(runs), lateness(runs)) if line]


def lateness(runs: Iterable[StoredRun]) -> str | None:
    """Return a warning if some runs were emulated on a machine that fell behind, otherwise None."""
    names = [run.folder.name for run in runs if _is_late(run)]
    if not names:
        return None
    return f"the times of {listed(names, 3)} are too long, because the machine was too slow for the emulation"


def _is_late(run: StoredRun) -> bool:
    return any(line.startswith((TOO_SLOW, SLOW_LINKS)) for line in run.summary.get("remarks", ()))


def has_modelled_bytes(run: StoredRun) -> bool:
    """Whether a run was real, and an engine carried its collectives."""
    return any(MODELLED_BYTES in line for line in run.summary.get("remarks", ()))


def versions_of(run: StoredRun) -> list[str]:
    """Return the version that began a run, and the one that ended it if that is another; none if it is unknown."""
    identity = read_identity(run.folder)
    found = [identity and identity.version, run.summary.get("versions", {}).get("psgdsim")]
    return list(dict.fromkeys(version for version in found if version))


def is_outdated(run: StoredRun) -> bool:
    """Whether any part of a run was computed before the last correction of results."""
    return any(is_before(version, LAST_CORRECTION) for version in versions_of(run))


def is_before(version: str, other: str) -> bool:
    """Whether a version of psgdsim is earlier than another."""
    return _numbers(version) < _numbers(other)


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


def _label(run: StoredRun) -> str:
    if is_of_early_release(run.summary):
        return EARLY_RELEASE
    return " resumed with ".join(versions_of(run))


def count_versions(runs: Iterable[StoredRun]) -> str:
    """Return the number of runs of each version, such as `0.1.0 (2 runs), 0.2.0 (1 run)`."""
    counts = Counter(filter(None, map(_label, runs)))
    return ", ".join(f"{label} ({num} run{'s' * (num > 1)})" for label, num in sorted(counts.items()))


def version_mix(runs: Iterable[StoredRun]) -> str | None:
    """Return a warning if several versions computed some runs, otherwise None."""
    known = [(run, versions) for run in runs if (versions := versions_of(run))]
    if len({(version, is_of_early_release(run.summary)) for run, versions in known for version in versions}) < 2:
        return None
    mix = f"the runs mix versions of psgdsim: {count_versions(run for run, _ in known)}"
    if not any(is_outdated(run) for run, _ in known):
        return mix
    sweep = for_caller("sweep --recompute-old", "sweep(..., recompute_old=True)")
    return f"{mix}; results were corrected up to {LAST_CORRECTION}, and {sweep} recomputes earlier runs"
