"""Find the runs of a sweep that a later release may have corrected, and move them aside or warn about them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

from psgdsim._version import LAST_CORRECTION
from psgdsim.base.errors import explain_os_error, format_count
from psgdsim.base.output.wording import cli_or_python
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.provenance import count_versions, is_outdated
from psgdsim.runs.results.read import load_existing_runs
from psgdsim.runs.sweeps.plan import SweepJob, reserve_name
from psgdsim.runs.sweeps.table import read_records


def outdated_runs(folders: Iterable[Path]) -> list[StoredRun]:
    """Return the outdated runs among the given run folders."""
    return list(filter(is_outdated, load_existing_runs(folders)))


def replaced_runs(folder: Path, mode: str, jobs: Iterable[SweepJob]) -> list[StoredRun]:
    """Return the outdated runs in a sweep's folder that have the mode and the swept settings of one of the jobs.

    Their keys cannot tell: another release may hash the same scenario or object differently.
    """
    wanted = {frozenset(job.settings.items()) for job in jobs}
    records = (record for record in read_records(folder) if record.error is None) if wanted else ()
    folders = (record.folder for record in records if frozenset(record.settings.items()) in wanted)
    return [run for run in outdated_runs(folders) if run.summary["mode"] == mode]


def reuse_warning(runs: Sequence[StoredRun]) -> str:
    """Return the warning for outdated runs that are reused."""
    option = cli_or_python("--no-recompute-old", "recompute_old=False")
    return (
        f"reused runs of psgdsim {count_versions(runs)} predate results that were corrected up to {LAST_CORRECTION} "
        f"(see CHANGELOG.md); without {option}, they are computed again, and the old ones are kept"
    )


def recomputation_line(num: int, archive: Path, *, is_corrected: bool) -> str:
    """Return the line that says how many runs are computed again, and where the old ones are."""
    runs = format_count(num, "finished run")
    reason = f", which psgdsim {LAST_CORRECTION} may have corrected (see the changelog)" if is_corrected else ""
    return f"recomputing {runs}{reason}; the old {'one is' if num == 1 else 'ones are'} in {archive}"


def move_aside(runs: Iterable[Path], archive: Path) -> None:
    """Move runs into a subfolder, one rename per run, so that an interruption leaves every run intact."""
    with explain_os_error(f"cannot move runs to {archive}"):
        archive.mkdir(exist_ok=True)
        taken = {path.name.lower() for path in archive.iterdir()}
        for run in runs:
            run.rename(archive / reserve_name(run.name, taken))
