"""A sweep in both modes: calibrate the machines of a hosts file, simulate all sizes, and measure those that fit."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from psgdsim.base.log import log_progress, logger, warn
from psgdsim.models.base import Model
from psgdsim.real.launchers.ray_cluster import find_hosts
from psgdsim.report.fidelity.calibration import calibrate_on
from psgdsim.report.fidelity.cluster import GUESS, MeasuredCluster, measure_cluster
from psgdsim.report.fidelity.curve_errors import CurveComparison
from psgdsim.report.results import SweepResult
from psgdsim.runs import preflight
from psgdsim.runs.console import console
from psgdsim.runs.importing import require_importable
from psgdsim.runs.results import write_text
from psgdsim.runs.results.identity import identify, settings_of
from psgdsim.runs.results.progress import CALIBRATIONS
from psgdsim.runs.sweeps import baseline, outcome
from psgdsim.runs.sweeps.executors import use_executor
from psgdsim.runs.sweeps.plan import Job, Source, job_with, mode_in_key, named, plan
from psgdsim.runs.sweeps.run import Settings, axes_of, locked, session
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import Hosts
from psgdsim.scenario.cluster.placement import fits, place
from psgdsim.scenario.parts.local_code import holding_code
from psgdsim.scenario.reading.objects import Data, WithObjects, given_objects, held_objects
from psgdsim.scenario.reading.overrides import Overrides
from psgdsim.scenario.schema import NULL_IN_REAL_MODE, TIME_KEYS
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.sweep import Setting, is_label
from psgdsim.scenario.yaml.writer import as_yaml

_AS_THEY_ARE: Final = (
    "real.emulate=none",
    "real.processes=local",
    "changes=[]",
    *(f"{key}=null" for key in NULL_IN_REAL_MODE),
)
"""The settings with which both modes describe the machines as they are."""


@holding_code
def compare_curves(
    source: Source,
    settings: Settings | None = None,
    *,
    hosts: str | os.PathLike[str],
    model: Model | None = None,
    data: Data | None = None,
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
        model: as for `psgdsim.run`; the machines must be able to import it.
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
        whole = WithObjects(source, held_objects(source) | given_objects(model, data))
        planned, refused = plan(whole, axes_of(settings, overrides), seeds, "sim")
        for setting, why in refused:
            log_progress(f"left out: {outcome.as_words(setting)}: {why}")
        whole.say_readings()
        wanted = [job_with(whole, setting, "sim", _AS_THEY_ARE) for setting in _without_measured_keys(planned)]
        measurable = _measurable(whole, wanted, machines)
        folder = Path("runs", f"{wanted[0].resolved.name}-fidelity") if out is None else Path(out)
        log_progress(f"results go to {folder}; after an interruption, the same command continues")
        with locked(folder):
            calibrations = _Calibrations(whole, machines, folder, measurable)
            simulated = _sweep(calibrations, wanted, folder / "sim", None)
            real = _sweep(calibrations, measurable, folder / "real", machines)
            found = CurveComparison(folder, simulated, real, calibrations.files, calibrations.guesses)
            found.save()
    return found


def _is_measured(key: str) -> bool:
    return key != "topology.multicast" and key.partition(".")[0] in {*TIME_KEYS, "include"}


def _without_measured_keys(jobs: Sequence[Job]) -> list[Setting]:
    """Return the distinct settings after dropping calibrated keys and labels that no longer vary."""
    if dropped := dict.fromkeys(key for job in jobs for key in job.settings if _is_measured(key)):
        warn("replaced-setting", f"the calibration replaces these settings of the sweep: {', '.join(dropped)}")
    distinct: dict[frozenset[tuple[str, str]], Setting] = {}
    for job in jobs:
        kept = {key: value for key, value in job.settings.items() if not _is_measured(key)}
        distinct.setdefault(frozenset(item for item in kept.items() if not is_label(item[0])), kept)
    found = list(distinct.values())
    idle = {key for key in found[0] if is_label(key) and len({each.get(key) for each in found}) == 1}
    return [{key: value for key, value in each.items() if key not in idle} for each in found]


def _measurable(source: WithObjects, jobs: Sequence[Job], hosts: Hosts) -> list[Job]:
    """Return the jobs that fit on the machines; raise any error that would fail their real runs."""
    for job in jobs:
        refuse_script(job.resolved)
        preflight.check(job.resolved, "real", None)
    require_importable(source.objects, [job.resolved for job in jobs], "real mode")
    found = [job for job in jobs if fits(job.resolved, hosts)]
    if not found:
        place(min(jobs, key=lambda job: job.num_ranks).resolved, hosts)  # raises the reason
    return found


class _Calibrations:
    """The calibrations in a folder: one for each model, data set, codec and optimizer, measured when first needed."""

    def __init__(self, source: WithObjects, hosts: Hosts, folder: Path, measurable: Sequence[Job]) -> None:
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
        found = list(dict.fromkeys(line.removeprefix(GUESS) for line in lines if line.startswith(GUESS)))
        if self._has_chunks:
            found.append("rings in chunks are simulated without the calibrated cost of each message.")
        return found

    def job(self, mode: str, setting: Setting) -> Job:
        """Return the job for a setting, with the calibration included."""
        resolved = job_with(self._source, setting, mode, _AS_THEY_ARE).resolved
        changes = [f"include={as_yaml(str(self._file_for(resolved)))}", *_AS_THEY_ARE]
        if resolved.strategy.build().needs.plain_ring:
            self._has_chunks = True
            changes.append("network={}")
        own = {key: value for key, value in setting.items() if not _is_measured(key)}
        return job_with(self._source, own, mode, changes)

    def _file_for(self, resolved: Scenario) -> Path:
        identity = replace(
            identify(resolved, "real"), settings=_work(resolved) | {"on": self._hosts.document()["hosts"]}
        )
        file = self._folder / f"machine-{identity.key[:8]}.yaml"
        if not file.exists():
            alike = [each for each in self._measurable if _work(each) == _work(resolved)]
            typical = sorted(alike, key=lambda each: each.world_size)[len(alike) // 2] if alike else resolved
            write_text(file, str(calibrate_on(typical, self._hosts, self._cluster)))
        elif file not in self.files:
            logger.info(f"reusing the calibration {file}; remove it to measure again")
        if file not in self.files:
            self.files.append(file)
        return file

    @cached_property
    def _cluster(self) -> MeasuredCluster | None:
        return measure_cluster(self._measurable[0], self._hosts)


def _work(resolved: Scenario) -> dict[str, object]:
    """Return the settings that decide how long a sample and a byte take on a machine."""
    given = settings_of(resolved)
    data = {key: value for key, value in given["data"].items() if key != "partition"}
    return {"model": given["model"], "data": data, "codec": given.get("codec"), "optimizer": resolved.optimizer.kind}


def _sweep(calibrations: _Calibrations, wanted: Sequence[Job], folder: Path, hosts: Hosts | None) -> SweepResult:
    """Run jobs and their baselines: in real mode if `hosts` is given, else simulated."""
    mode = "sim" if hosts is None else "real"
    make_job = partial(calibrations.job, mode_in_key(mode, hosts))
    jobs = list(named([make_job(job.settings) for job in wanted]))
    log_progress(f"{'simulating' if hosts is None else 'measuring'} {len(jobs)} runs: {folder}")
    # One real run at a time takes the first machines, as its simulation does.
    with use_executor("local") as executor, session(folder, mode, executor, 1 if hosts else None, hosts) as run:
        ended = run(jobs)
        write_text(folder / CALIBRATIONS, "".join(f"{file.name}\n" for file in calibrations.files))
        result = SweepResult(folder)
        baseline.add(make_job, ended, result, run)
    return result
