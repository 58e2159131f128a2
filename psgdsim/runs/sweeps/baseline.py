"""The single-worker runs that a sweep over `world_size` adds in order to compute speed-ups.

The baselines form a separate sweep in a subfolder, and each run's record names its baseline.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from psgdsim.base.errors import ScenarioError, first_line
from psgdsim.base.output.log import log_progress, warn
from psgdsim.runs.sweeps.plan import SweepJob, name_jobs
from psgdsim.runs.sweeps.result import StoredSweep
from psgdsim.runs.sweeps.table import BASELINE_FOLDER, read_record
from psgdsim.scenario import Scenario
from psgdsim.scenario.script import STAND_INS
from psgdsim.scenario.sweep import Setting, is_label

_SINGLE_WORKER: Final = {
    "world_size": "1",
    "strategy": "{kind: all_reduce, on_peer_loss: fail}",
    "codec": "{kind: identity}",
    "topology": "{kind: star, bandwidth: 1 Gbit/s, latency: 0 s}",
    "hosts": "{}",
    "network": "{}",
    "changes": "[]",
    "faults": "[]",
    "checkpoint": "null",
    "data.partition": "{kind: iid}",
    "evaluate": "{every: null}",
    "target": "null",
    "target_accuracy": "null",
    "max_time": "null",
    "epochs": "null",
}
"""Plain SGD on one worker. Nothing is sent, so one run serves all methods and networks.

Only throughput matters, so the run ends after a number of steps: a single worker may never reach a target.
"""


def is_missing(jobs: Sequence[SweepJob]) -> bool:
    """Whether a sweep varies the number of workers and has a compute time, but lacks a single-worker run."""
    sizes = {job.resolved.world_size for job in jobs}
    return len(sizes) > 1 and 1 not in sizes and not all(job.resolved.compute.build().is_free for job in jobs)


def run_baselines(
    make_job: Callable[[Setting], SweepJob],
    jobs: Sequence[SweepJob],
    sweep: StoredSweep,
    run: Callable[[Sequence[SweepJob], Path], list[SweepJob]],
) -> None:
    """Run the missing baselines for the completed jobs of a sweep."""
    folder = sweep.folder
    steps = {stored.folder.name: stored.summary["steps"] for stored in sweep.runs}
    completed = [job for job in jobs if job.name in steps]
    planned = _plan_baselines(make_job, completed, max(steps.values(), default=0))
    if not planned:
        return
    log_progress(f"running one worker alone, for speed-ups: {folder / BASELINE_FOLDER}")
    distinct = {job.key: job for job in planned.values()}
    (folder / BASELINE_FOLDER).mkdir(exist_ok=True)
    names = {job.key: job.name for job in run(list(name_jobs(list(distinct.values()))), folder / BASELINE_FOLDER)}
    _warn_of_failure(folder / BASELINE_FOLDER / name for name in names.values())
    for name, baseline in planned.items():
        record = read_record(folder / name)
        if record is not None and record.baseline != names[baseline.key]:
            record._replace(baseline=names[baseline.key]).write()


def _plan_baselines(
    make_job: Callable[[Setting], SweepJob], jobs: Sequence[SweepJob], steps: int
) -> dict[str, SweepJob]:
    """Return the baseline of each job, by the job's name; a job whose scenario needs several workers has none."""
    baselines, problem = {}, None
    known: dict[tuple[tuple[str, str], ...], SweepJob] = {}
    for job in jobs:
        setting = _baseline_settings(job) | {"max_steps": str(steps)}
        try:
            if (key := tuple(setting.items())) not in known:
                known[key] = make_job(setting)
            baselines[job.name] = known[key]
        except ScenarioError as error:
            problem = problem or first_line(error)
    if problem is not None:
        warn("no-baseline", f"no baseline for speed-ups, because one worker cannot run this scenario: {problem}")
    return baselines


def _baseline_settings(job: SweepJob) -> dict[str, str]:
    """Return the settings of a job that still matter on one worker, plus the settings of plain SGD."""
    replaced = tuple(f"{key}." for key in _SINGLE_WORKER)
    relevant = {
        key: value for key, value in job.settings.items() if not (is_label(key) or f"{key}.".startswith(replaced))
    }
    compute = job.resolved.compute
    if compute.part.is_built_in and compute.parameters.get("ranks"):  # the one worker is no straggler
        relevant["compute.ranks"] = "[]"
    if job.resolved.script is None:
        alone = relevant | _SINGLE_WORKER | _strategy_override(job.resolved)
        if not job.resolved.model.build().facts.has_values and job.resolved.data.partition.kind == "iid":
            del alone["data.partition"]  # such a scenario may have no `data` to put it in
        return alone
    script_keys = {key: value for key, value in _SINGLE_WORKER.items() if key.partition(".")[0] not in STAND_INS}
    return relevant | script_keys | {"script.nproc_per_node": "null"}


def _strategy_override(scenario: Scenario) -> dict[str, str]:
    """Select local SGD if the user's training code runs the rounds; all-reduce may refuse that code."""
    has_code = scenario.model.build().facts.of_optimizer is not None
    has_rounds = scenario.strategy.build().steps.between_steps is None
    return {"strategy": "{kind: local_sgd, period: 1, on_peer_loss: fail}"} if has_code and has_rounds else {}


def _warn_of_failure(folders: Iterable[Path]) -> None:
    records = filter(None, map(read_record, folders))
    if error := next((record.error for record in records if record.error), None):
        warn("no-baseline", f"the baseline for speed-ups failed: {error.splitlines()[0]}")
