"""A sweep in both modes: calibrate a hosts file's machines, simulate all sizes, measure sizes that fit."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from psgdsim.base.output.log import log_progress, logger, warn
from psgdsim.models.base import Model
from psgdsim.real.launchers.ray_cluster import find_hosts
from psgdsim.report.fidelity.calibration import calibrate_hosts
from psgdsim.report.fidelity.cluster import GUESS_PREFIX, MeasuredCluster, measure_cluster
from psgdsim.report.fidelity.curve_errors import ERRORS_FILE, PLOT_FILE, CurveComparison
from psgdsim.report.results import SweepResult
from psgdsim.runs import preflight
from psgdsim.runs.console import console
from psgdsim.runs.importing import require_importable
from psgdsim.runs.results import write_listed, write_text
from psgdsim.runs.results.claim import claim_folder
from psgdsim.runs.results.identity import compute_identity
from psgdsim.runs.results.progress import CALIBRATIONS
from psgdsim.runs.sweeps import baseline, outcome
from psgdsim.runs.sweeps.arguments import Settings, parse_axes
from psgdsim.runs.sweeps.executors import use_executor
from psgdsim.runs.sweeps.plan import ScenarioSource, SweepJob, job_from_settings, mode_in_key, name_jobs, plan
from psgdsim.runs.sweeps.run import sweep_session
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.placement import place_ranks, ranks_fit
from psgdsim.scenario.keywords import explains_keywords
from psgdsim.scenario.names import file_stem
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.objects import DataOrSamples, SourceWithObjects
from psgdsim.scenario.reading.overrides import Overrides
from psgdsim.scenario.schema import NULL_IN_REAL_MODE, TIME_KEYS
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.sweep import Setting, is_label
from psgdsim.scenario.yaml.writer import as_yaml

_NO_EMULATION: Final = (
    "real.emulate=none",
    "real.processes=local",
    "changes=[]",
    *(f"{key}=null" for key in NULL_IN_REAL_MODE),
)
"""The settings with which both modes describe the actual machines."""


@explains_keywords
@pins_digests
def compare_curves(
    source: ScenarioSource,
    settings: Settings | None = None,
    *,
    hosts: str | os.PathLike[str],
    model: Model | None = None,
    data: DataOrSamples | None = None,
    seeds: int | None = None,
    overrides: Overrides = (),
    out: str | os.PathLike[str] | None = None,
    quiet: bool = False,
    announce: Callable[[str], None] | None = None,
) -> CurveComparison:
    """Calibrate the machines of a hosts file, simulate a sweep, and run the sizes that fit in real mode.

    The calibration replaces the scenario's network and compute times. The same call continues after an interruption.

    Args:
        source: as for `psgdsim.sweep`.
        settings: likewise, such as `{"world_size": "2..16"}`.
        hosts: a file with the machines.
        model: as for `psgdsim.run`; must be importable on the machines.
        data: likewise.
        seeds: the number of seeds for each setting.
        overrides: changes for all runs.
        out: the folder for the calibration, both sweeps, `errors.csv` and `speedup.png`; by default
            `runs/NAME-fidelity`.
        quiet: whether to show nothing.
        announce: a function that gets the messages instead of standard error.

    Raises:
        PsgdsimError: no setting can run on the machines, or the calibration failed.

    Example:
        >>> import psgdsim
        >>> found = psgdsim.fidelity.compare_curves("cluster_speedup", hosts="hosts.yaml")  # doctest: +SKIP
        >>> found.plot()  # doctest: +SKIP
    """
    machines = find_hosts(hosts)
    with console(quiet=quiet, announce=announce, progress=None):
        whole = SourceWithObjects.of_call(source, model, data)
        planned, refused = plan(whole, parse_axes(settings, overrides), seeds, "sim")
        for setting, why in refused:
            log_progress(f"left out: {outcome.format_setting(setting)}: {why}")
        whole.log_interpretations()
        wanted = [
            job_from_settings(whole, setting, "sim", _NO_EMULATION) for setting in _without_measured_keys(planned)
        ]
        measurable = _jobs_that_fit(whole, wanted, machines)
        folder = Path("runs", f"{file_stem(wanted[0].resolved.name)}-fidelity") if out is None else Path(out)
        log_progress(f"results go to {folder}; after an interruption, the same command continues")
        with claim_folder(folder, [ERRORS_FILE, PLOT_FILE]):
            calibrations = _CalibrationCache(whole, machines, folder, measurable)
            simulated = _run_sweep(calibrations, wanted, folder / "sim", None)
            real = _run_sweep(calibrations, measurable, folder / "real", machines)
            comparison = CurveComparison(folder, simulated, real, calibrations.files, calibrations.guesses)
            comparison.save()
    return comparison


def _is_measured(key: str) -> bool:
    return key != "topology.multicast" and key.partition(".")[0] in {*TIME_KEYS, "include"}


def _without_measured_keys(jobs: Sequence[SweepJob]) -> list[Setting]:
    """Return the distinct settings after dropping calibrated keys and labels that no longer vary."""
    if dropped := dict.fromkeys(key for job in jobs for key in job.settings if _is_measured(key)):
        warn("replaced-setting", f"the calibration replaces these settings of the sweep: {', '.join(dropped)}")
    distinct: dict[frozenset[tuple[str, str]], Setting] = {}
    for job in jobs:
        remaining = {key: value for key, value in job.settings.items() if not _is_measured(key)}
        distinct.setdefault(frozenset(item for item in remaining.items() if not is_label(item[0])), remaining)
    settings = list(distinct.values())
    idle = {key for key in settings[0] if is_label(key) and len({setting.get(key) for setting in settings}) == 1}
    return [{key: value for key, value in setting.items() if key not in idle} for setting in settings]


def _jobs_that_fit(source: SourceWithObjects, jobs: Sequence[SweepJob], hosts: HostsFile) -> list[SweepJob]:
    """Return the jobs that fit on the machines; raise any error that would fail the real runs."""
    for job in jobs:
        refuse_script(job.resolved)
        preflight.check(job.resolved, "real", None)
    require_importable(source.objects, [job.resolved for job in jobs], "real mode")
    fitting = [job for job in jobs if ranks_fit(job.resolved, hosts)]
    if not fitting:
        place_ranks(min(jobs, key=lambda job: job.num_ranks).resolved, hosts)  # raises the reason
    return fitting


class _CalibrationCache:
    """The calibrations in a folder: one for each model, data set, codec and optimizer, measured when first needed."""

    def __init__(
        self, source: SourceWithObjects, hosts: HostsFile, folder: Path, measurable: Sequence[SweepJob]
    ) -> None:
        self._source = source
        self._hosts = hosts
        self._folder = folder
        self._measurable = [job.resolved for job in measurable]
        self._has_chunks = False
        self.files: list[Path] = []

    @property
    def guesses(self) -> list[str]:
        """Notes on values that could not be measured, or that the simulation could not use."""
        lines = (line for file in self.files for line in file.read_text(encoding="utf-8").splitlines())
        notes = list(dict.fromkeys(line.removeprefix(GUESS_PREFIX) for line in lines if line.startswith(GUESS_PREFIX)))
        if self._has_chunks:
            notes.append("rings in chunks are simulated without the calibrated cost of each message.")
        return notes

    def job(self, mode: str, setting: Setting) -> SweepJob:
        """Return the job for a setting, with the calibration included."""
        resolved = job_from_settings(self._source, setting, mode, _NO_EMULATION).resolved
        changes = [f"include={as_yaml(str(self._ensure_file(resolved)))}", *_NO_EMULATION]
        if resolved.strategy.build().needs.plain_ring:
            self._has_chunks = True
            changes.append("network={}")
        remaining = {key: value for key, value in setting.items() if not _is_measured(key)}
        return job_from_settings(self._source, remaining, mode, changes)

    def _ensure_file(self, resolved: Scenario) -> Path:
        identity = replace(
            compute_identity(resolved, "real"),
            settings=_workload_settings(resolved) | {"on": self._hosts.document()["hosts"]},
        )
        file = self._folder / f"machine-{identity.key[:8]}.yaml"
        if not file.exists():
            alike = [other for other in self._measurable if _workload_settings(other) == _workload_settings(resolved)]
            typical = sorted(alike, key=lambda other: other.world_size)[len(alike) // 2] if alike else resolved
            write_text(file, str(calibrate_hosts(typical, self._hosts, self._measured_cluster)))
        elif file not in self.files:
            logger.info(f"reusing the calibration {file}; remove it to measure again")
        if file not in self.files:
            self.files.append(file)
        return file

    @cached_property
    def _measured_cluster(self) -> MeasuredCluster | None:
        return measure_cluster(self._measurable[0], self._hosts)


def _workload_settings(resolved: Scenario) -> dict[str, object]:
    """Return the settings that decide how long a sample and a byte take on a machine."""
    settings = non_default_settings(resolved)
    data = {key: value for key, value in settings["data"].items() if key != "partition"}
    return {
        "model": settings["model"],
        "data": data,
        "codec": settings.get("codec"),
        "optimizer": resolved.optimizer.kind,
    }


def _run_sweep(
    calibrations: _CalibrationCache, wanted: Sequence[SweepJob], folder: Path, hosts: HostsFile | None
) -> SweepResult:
    """Run jobs and their baselines: in real mode if `hosts` is given, else simulated."""
    mode = "sim" if hosts is None else "real"
    make_job = partial(calibrations.job, mode_in_key(mode, hosts))
    jobs = list(name_jobs([make_job(job.settings) for job in wanted]))
    log_progress(f"{'simulating' if hosts is None else 'measuring'} {len(jobs)} runs: {folder}")
    # One real run at a time takes the first machines, as its simulation does.
    with (
        use_executor("local") as executor,
        sweep_session(folder, mode, executor, 1 if hosts else None, hosts, own_files=[CALIBRATIONS]) as run,
    ):
        ended = run(jobs)
        write_listed(folder / CALIBRATIONS, "".join(f"{file.name}\n" for file in calibrations.files))
        result = SweepResult(folder)
        baseline.run_baselines(make_job, ended, result, run)
    return result
