"""Check with probes that the user's code computes the same as in finished runs, and the same in every process."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.wording import is_command_line
from psgdsim.base.user_code.outside_inputs import file_digests
from psgdsim.runs import fork_guard
from psgdsim.runs.probe import (
    CodeProbe,
    has_user_code,
    probe_group,
    probed_scenario,
    run_probe,
    stored_probe,
    user_constants,
)
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.runs.sweeps.reuse import local_device_kind
from psgdsim.runs.sweeps.workers import SweepWorker, run_all
from psgdsim.runs.worker import PROBE_FILE, PROBE_MODE
from psgdsim.scenario.reading.user_parts import all_part_specs

PROBE_FOLDER: Final = ".probes"
"""The subfolder of a sweep through which workers hand over their probes."""


class CallerDifference(NamedTuple):
    """A variable or result in which the workers' probe of a job differs from the calling process's."""

    job: SweepJob
    subject: str
    is_in_results: bool


class SweepProbes:
    """The probes of one call of a sweep or a plan; each is computed once, by a worker.

    Args:
        folder: the sweep's folder.
        workers: the sweep's workers.
    """

    def __init__(self, folder: Path, workers: Sequence[SweepWorker]) -> None:
        self._folder, self._workers = folder / PROBE_FOLDER, workers
        self._by_scenario: dict[str, CodeProbe | None] = {}
        self._scenario_of_group: dict[str, str] = {}
        self._file_digests: dict[str, str] = {}
        self._compared_parts: set[frozenset[object]] = set()

    def stale_runs(self, runs: Mapping[Path, SweepJob]) -> dict[Path, str]:
        """Return the finished runs whose probes come out differently now, each with the difference."""
        stored = {folder: probe for folder in runs if (probe := stored_probe(folder)) is not None}
        self._compute({probe.scenario: runs[folder] for folder, probe in stored.items()})
        paths = {path for probe in stored.values() for path in probe.run_files}
        self._file_digests |= file_digests(paths - self._file_digests.keys())
        stale = {}
        for folder, probe in stored.items():
            self._scenario_of_group.setdefault(probe_group(runs[folder].resolved), probe.scenario)
            now = self._by_scenario[probe.scenario]
            difference = "whether its process survives" if now is None else probe.difference(now)
            if difference := difference or probe.changed_file(self._file_digests):
                stale[folder] = difference
        return stale

    def with_probes(self, jobs: Sequence[SweepJob]) -> list[SweepJob]:
        """Return jobs with the probes that their runs are to store."""
        groups = group_pairs((probe_group(job.resolved), job) for job in jobs if has_user_code(job.resolved))
        for group, members in groups.items():
            smallest = min(members, key=lambda job: job.num_ranks)
            self._scenario_of_group.setdefault(group, probed_scenario(smallest.resolved))
        self._compute({self._scenario_of_group[group]: members[0] for group, members in groups.items()})
        probes = {
            job.name: self._by_scenario[self._scenario_of_group[group]]
            for group, members in groups.items()
            for job in members
        }
        return [job._replace(probe=probes.get(job.name)) for job in jobs]

    def differences_from_caller(self, jobs: Iterable[SweepJob]) -> Iterator[CallerDifference]:
        """Compare the workers' probes of jobs with this process's, once for each set of the user's parts.

        A command has imported the user's code just as its workers do, and so compares nothing.
        """
        for job in () if is_command_line() else jobs:
            parts = frozenset(spec.part for spec in all_part_specs(job.resolved) if not spec.part.is_built_in)
            if job.probe is None or parts in self._compared_parts:
                continue
            self._compared_parts.add(parts)
            own = _probe_of_caller(job.probe, job)
            if subject := own.difference(job.probe):
                yield CallerDifference(job, subject, is_in_results=own.changed_result(job.probe) is not None)

    def _compute(self, jobs: Mapping[str, SweepJob]) -> None:
        """Compute the probes of the scenarios that are the keys of `jobs`, unless they are known."""
        texts = [text for text in jobs if text not in self._by_scenario]
        self._by_scenario |= dict.fromkeys(texts)
        requests = [
            jobs[text]._replace(name=str(i), probe=CodeProbe(text, {}), hosts=None) for i, text in enumerate(texts)
        ]
        try:
            run_all(
                requests, PROBE_MODE, self._folder, self._workers, self._read, lambda left, _: next(iter(left), None)
            )
        finally:
            shutil.rmtree(self._folder, ignore_errors=True)

    def _read(self, job: SweepJob, _error: str | None, _seconds: float) -> None:
        with suppress(OSError):  # the process has died, as it will in the run
            document = json.loads((self._folder / job.name / PROBE_FILE).read_bytes())
            self._by_scenario[document["scenario"]] = CodeProbe.from_document(document)


def _probe_of_caller(theirs: CodeProbe, job: SweepJob) -> CodeProbe:
    """Return this process's version of a worker's probe; only the constants, if this process must not compute."""
    if local_device_kind() != "cpu" or fork_guard.is_needed() or not theirs.machine:
        return theirs._replace(constants=user_constants(job.resolved))
    return run_probe(theirs.scenario, job.resolved)
