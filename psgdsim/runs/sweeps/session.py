"""One call of a sweep or a plan: decide which finished runs to reuse, and which processes compute the others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from psgdsim.base.errors import ScenarioError, format_count, format_list
from psgdsim.base.output.log import logger, warn
from psgdsim.base.output.wording import cli_or_python
from psgdsim.runs.importing import SET_VARIABLE_ADVICE, require_unchanged_modules
from psgdsim.runs.probe import has_user_code, stored_probe
from psgdsim.runs.results.claim import OUTDATED_FOLDER
from psgdsim.runs.results.read import load_existing_runs
from psgdsim.runs.sweeps import outdated
from psgdsim.runs.sweeps.damaged import set_damaged_aside
from psgdsim.runs.sweeps.executors import SweepExecutor
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.runs.sweeps.probes import SweepProbes
from psgdsim.runs.sweeps.reuse import match_finished_runs
from psgdsim.runs.sweeps.table import SweepRecord
from psgdsim.runs.sweeps.workers import InlineWorker, SweepWorker


class ReusePolicy(NamedTuple):
    """The arguments of `sweep` that decide which finished runs count."""

    reuse: bool = True
    recompute_old: bool = True


class ReusableRuns(NamedTuple):
    """The jobs with folder names and probes, the finished runs by name, and the folders of the outdated ones."""

    jobs: list[SweepJob]
    reused: dict[str, SweepRecord]
    outdated_folders: set[Path]


class SweepSession:
    """The decisions of one call.

    Args:
        folder: the sweep's folder.
        workers: the workers from `executor`.

    Attributes:
        is_local: whether the jobs compute on this machine.
        workers: the workers that are to compute the jobs.
        reused: the runs of earlier calls that this call has reused, and their jobs.
    """

    def __init__(
        self,
        folder: Path,
        executor: SweepExecutor,
        workers: Sequence[SweepWorker],
        policy: ReusePolicy,
        *,
        is_local: bool,
    ) -> None:
        self._folder, self._executor, self._policy, self.is_local = folder, executor, policy, is_local
        self.workers = workers
        self.reused: dict[Path, SweepJob] = {}
        self._computed: set[Path] = set()
        self._checked: set[Path] = set()
        self._stale: dict[Path, str] = {}
        self._replaced: set[Path] = set()
        self._unreported_moves = Counter[Path]()
        self._probes = SweepProbes(folder, workers)

    def find_reusable(self, folder: Path, mode: str, planned: Sequence[SweepJob], *, is_quiet: bool) -> ReusableRuns:
        """Find the runs to reuse in the sweep's folder or a subfolder."""
        if folder not in self._checked:  # a plan calls this many times
            self._checked.add(folder)
            set_damaged_aside(folder)
        known_stale = set(self._stale)
        found = self._match(folder, mode, planned)
        if self._needs_this_process(found.jobs):
            self.workers = [InlineWorker()]
            self._probes, self._stale, known_stale = SweepProbes(self._folder, self.workers), {}, set()
            found = self._match(folder, mode, planned)
        if self._replaced:  # only now, so that a call that is refused moves nothing
            self._move_replaced_aside(folder)
            found = self._match(folder, mode, planned)  # their names are free
        if len(found.reused) < len(found.jobs) and (stale := self._stale.keys() - known_stale):
            logger.info(_stale_line({path: self._stale[path] for path in sorted(stale)}))
        if found.outdated_folders and not is_quiet:
            warn("outdated-run", outdated.reuse_warning(outdated.outdated_runs(sorted(found.outdated_folders))))
        self._computed |= {folder / job.name for job in found.jobs if job.name not in found.reused}
        self.reused |= {folder / job.name: job for job in found.jobs if folder / job.name not in self._computed}
        return found

    def _match(self, folder: Path, mode: str, planned: Sequence[SweepJob]) -> ReusableRuns:
        while True:  # leaving out a run may uncover another copy of it
            excluded = self._replaced.union(self._stale)
            jobs, reused = match_finished_runs(planned, folder, is_local=self.is_local, stale=excluded)
            earlier = {folder / job.name: job for job in jobs if job.name in reused}
            earlier = {path: job for path, job in earlier.items() if path not in self._computed}
            missing = [job for job in jobs if job.name not in reused]
            if replaced := self._runs_to_replace(folder, mode, earlier, missing) - self._replaced:
                self._replaced |= replaced
                continue
            if not (stale := self._probes.stale_runs(earlier)):
                break
            self._stale |= stale
        probed = {job.name: job for job in self._probes.with_probes(missing)}
        jobs = [probed.get(job.name) or job._replace(probe=stored_probe(folder / job.name)) for job in jobs]
        return ReusableRuns(jobs, reused, {run.folder for run in outdated.outdated_runs(earlier)})

    def _runs_to_replace(
        self, folder: Path, mode: str, earlier: Iterable[Path], missing: Sequence[SweepJob]
    ) -> set[Path]:
        """Return the `earlier` runs that the policy does not reuse, and the outdated runs of the `missing` jobs."""
        if self._policy.reuse and not self._policy.recompute_old:
            return set()
        matched = outdated.outdated_runs(earlier) if self._policy.reuse else load_existing_runs(earlier)
        return {run.folder for run in (*matched, *outdated.replaced_runs(folder, mode, missing))}

    def _move_replaced_aside(self, folder: Path) -> None:
        outdated.move_aside(sorted(self._replaced), folder / OUTDATED_FOLDER)
        self._unreported_moves[folder / OUTDATED_FOLDER] += len(self._replaced)
        self._replaced = set()

    def report_moves(self) -> None:
        """Say how many runs have moved aside since the last report, and where they are."""
        for archive, num in self._unreported_moves.items():
            logger.info(outdated.recomputation_line(num, archive, is_corrected=self._policy.reuse))
        self._unreported_moves.clear()

    def _needs_this_process(self, jobs: Sequence[SweepJob]) -> bool:
        """Whether the workers' copy of the user's code differs from this process's; raise if it must not."""
        if isinstance(self.workers[0], InlineWorker):
            return False
        need = self._executor.need
        for difference in self._probes.differences_from_caller(jobs):
            problem = f"they import the code anew, and then differ from this process in {difference.subject}"
            if not need:
                logger.info(f"the runs are computed one by one in this process, and not in others: {problem}")
                return True
            if not difference.is_in_results:  # the variable may act after the probe; this check names it
                require_unchanged_modules(difference.job.resolved, need)
            raise ScenarioError(f"{need} needs other processes, but {problem}; {SET_VARIABLE_ADVICE}")
        return False

    def reuse_lines(self, total: int | None = None) -> Iterator[str]:
        """Yield how the reused runs with the user's code were checked, and the number of reused runs, of `total`."""
        probes = {folder.name: job.probe for folder, job in self.reused.items() if has_user_code(job.resolved)}
        check = "the first updates and a small evaluation came out the same again"
        if num_unchecked := sum(probe is None or probe.error is not None for probe in probes.values()):
            check = f"for {num_unchecked} of them, only the hash of your code could be compared"
        anew = cli_or_python("--no-reuse", "reuse=False")
        if any(job.resolved.script and not job.resolved.script.record for job in self.reused.values()):
            yield f"a script's code and configuration are compared, but not its data; {anew} computes all anew"
        if probes:
            yield f"reusing {format_list([*probes], 3, '; ')}: {check}; {anew} computes all anew"
        count = f"{len(self.reused)} of {total} runs" if total else format_count(len(self.reused), "run")
        yield f"{count} {'is' if count == '1 run' else 'are'} there already"


def _stale_line(stale: dict[Path, str]) -> str:
    differences = format_list(list(dict.fromkeys(stale.values())), 3)
    runs = format_count(len(stale), "finished run")
    return f"not reusing {runs}: your code, or what it reads, now differs in {differences}"
