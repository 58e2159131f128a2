"""The workload of a scenario with a script: record the script, and time the record."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import Interrupted, PsgdsimError, RunError, ScenarioError, explain_os_error, format_list
from psgdsim.base.output.diagnostics import Diagnostic, no_effect
from psgdsim.base.output.log import logger
from psgdsim.base.output.wording import cli_or_python, setting_advice, sim_mode_advice
from psgdsim.base.system.platforms import require_unix
from psgdsim.core.trace import Outcome
from psgdsim.runs.emulation import limits
from psgdsim.runs.folder import RunStart
from psgdsim.runs.results.live import LiveResultsWriter
from psgdsim.runs.results.summary import summarize
from psgdsim.runs.script_runs import clock
from psgdsim.runs.script_runs.notes import run_notes
from psgdsim.runs.script_runs.outcome import summary_entries, timed_outcome
from psgdsim.runs.script_runs.placement import place_ranks
from psgdsim.runs.script_runs.stop_rules import StopCondition
from psgdsim.runs.script_runs.timing_notes import assumed_times, other_gpu_warning
from psgdsim.runs.workload import ActiveRun, Mode, Workload
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.fields import RealMode
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.reading import script_files
from psgdsim.scenario.script import execution_settings, script_section, visible_gpu, visible_memory
from psgdsim.scenario.stored import scenario_data
from psgdsim.scenario.warnings.rules import warnings_before
from psgdsim.scripts import record as records
from psgdsim.scripts import tables
from psgdsim.scripts.messages import GpuProperties, ScriptEngine, ScriptJob
from psgdsim.scripts.record import ScriptRecord
from psgdsim.scripts.recording import ScriptRecorder, check_memory

PROGRESS_INTERVAL: Final = 1.0
"""The time between two reports of the script's progress [s]."""

SAVE_INTERVAL: Final = 60.0
"""The time between two saves of the record so far [s]."""


_FOLLOWED_KEYS: Final = ("host", "emulate", "may_differ")
"""The keys of `real` that a script follows; `_check_real_mode` refuses others that would change the run."""

_STOP_RULES: Final = ("max_steps", "target", "target_accuracy")


class _RecordResult(NamedTuple):
    """A record (if any), the error that ended the recording, the run that supplied the record, and warnings."""

    record: ScriptRecord | None
    error: RunError | None = None
    source: str = ""
    notes: tuple[Diagnostic, ...] = ()


class ScriptWorkload(Workload):
    """Records a user's script, and times the record."""

    loading_stage = "reading the script"

    def __init__(self, scenario: Scenario, mode: Mode) -> None:
        super().__init__(scenario, mode)
        self._script = script_section(scenario)
        self._summary_entries: dict[str, Any] = {}
        self._assumed: dict[str, str] = {}

    def check(self, *, has_hosts: bool = False, is_for_slurm: bool = False) -> None:
        """Refuse a script that cannot be started, and a record that does not fit."""
        script = self._script
        world_size = self.scenario.world_size
        if script.record is None:
            require_unix("script", "a script.record from another machine")
            script_files.check(script)
        if self.mode == "real":
            _check_real_mode(self.scenario, has_hosts=has_hosts)
        is_remote = self.mode == "real" and (has_hosts or is_for_slurm or "SLURM_JOB_NODELIST" in os.environ)
        if script.record is not None:
            recorded_size = records.read(Path(script.record)).world_size
            if recorded_size != world_size:
                raise ScenarioError(f"world_size: expected {recorded_size}, as in {script.name}; got {world_size}")
        elif script.values and not is_remote:
            check_memory(world_size)

    def dry_run(self) -> tuple[str, list[str]]:
        """Check only that the script can be started."""
        self.check()
        experiment = clock.placeholder_experiment(self.scenario.model_copy(update={"sweep": None}))
        return f"{self._script.name}, which was not run", list(warnings_before(experiment))

    def build(self, _start: RunStart, /) -> Experiment:
        """Return an experiment with placeholder parts."""
        return clock.placeholder_experiment(self.scenario)

    def mode_warnings(self) -> Iterator[Diagnostic]:
        """Name the keys of `real` that only a strategy follows."""
        for name, default in RealMode():
            if self.mode == "real" and name not in _FOLLOWED_KEYS and getattr(self.scenario.real, name) != default:
                yield no_effect(f"real.{name}", "on a script")

    def train(self, run: ActiveRun) -> Outcome:
        """Take an earlier record or run the script, and time the steps that the record has."""
        result = _earlier_record(self.scenario, run.start) or _record_script(
            self.scenario, self.mode, run.machines, run.live
        )
        if result.record is None:
            return Outcome(0.0, [], [], [], result.error)
        run.live.enter_stage("simulating" if self.mode == "sim" else "counting bytes")
        try:
            _save_record(result.record, run.live.run_folder)  # first, because recording took long
            return self._time_record(run, result.record, result)
        except (PsgdsimError, Interrupted) as error:
            return Outcome(0.0, [], [], [], result.error or error)

    def _time_record(self, run: ActiveRun, record: ScriptRecord, result: _RecordResult) -> Outcome:
        timed, end = timed_outcome(self.scenario, record, self.mode, run.progress)
        outcome = timed.outcome
        outcome.error = result.error or outcome.error
        outcome.values_from = result.source
        if outcome.error is None:
            outcome.warnings[:0] = [*result.notes, *run_notes(self.scenario, record, timed, self.mode)]
        self._summary_entries = summary_entries(self.scenario, record, timed, end)
        self._assumed = assumed_times(self.scenario, record, timed) if self.mode == "sim" else {}
        run.experiment = timed.experiment
        return outcome

    def finalize(self, run: ActiveRun, outcome: Outcome, wall: float) -> dict[str, Any]:
        """Summarize the run, with the record's values instead of the placeholder model's."""
        summary = summarize(run.experiment, self.mode, replace(outcome, evals=[]), wall)
        del summary["data"]
        if self._assumed:
            summary = summary | {"assumed": summary.get("assumed", {}) | self._assumed}
        return summary | self._summary_entries

    def retime(self, folder: Path, /) -> tuple[Experiment, Outcome]:
        """Time the run's record; raise `ScenarioError` if the script would now compute other or further steps."""
        record = records.read(folder)
        stored = scenario_data(folder)
        before, after = _comparable_settings(stored), _comparable_settings(self.scenario.model_dump(mode="json"))
        keys = [key for key in before if before[key] != after[key]]
        if (self.scenario.max_steps or 0) > record.num_steps and self.scenario.max_steps != stored["max_steps"]:
            keys.append("max_steps")
        if keys:
            reason = "this change needs a new run, because the script must be executed again"
            raise ScenarioError(f"{format_list(keys)}: {reason}")
        if warning := other_gpu_warning(self.scenario, record):
            logger.warning(warning)
        timed, _ = timed_outcome(self.scenario, record, "sim", None)
        return timed.experiment, timed.outcome

    def can_share_values(self) -> bool:
        """Return whether the script is executed, for a number of steps that no timing can change."""
        return self.scenario.max_time is None and self._script.record is None

    def value_settings(self) -> dict[str, Any]:
        """Return the settings of the script's execution, and the stop rules."""
        settings = non_default_settings(self.scenario)
        gpu = visible_gpu(self.scenario)
        return {
            **execution_settings(self.scenario.model_dump(mode="json")),
            "gpu": gpu and [gpu.name, visible_memory(self.scenario)],
            **{name: settings.get(name) for name in _STOP_RULES},
        }


def _comparable_settings(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return the execution settings without folders (spelled in many ways) and the seed (also for timing)."""
    path = Path(data["script"]["path"] or "").name
    return execution_settings(data) | {"script.path": path, "script.record": None, "seed": None}


def _check_real_mode(resolved: Scenario, *, has_hosts: bool) -> None:
    """Refuse the features of real mode that need psgdsim's own messages."""
    script = script_section(resolved)
    if script.record is not None or not script.values:
        key = "record" if script.values else "values"
        raise ScenarioError(f"script.{key}: real mode runs the script, with values: use {sim_mode_advice()}")
    real, hosts = resolved.real, cli_or_python("--hosts FILE", "hosts=")
    kernel = cli_or_python("--emulate kernel", setting_advice("real.emulate", "kernel"))
    refused = {
        "real.processes": (real.processes == "manual", f"psgdsim starts a script's ranks itself: use {hosts}"),
        "real.emulate": (real.emulate == "user", f"a script's messages can only be delayed on links: use {kernel}"),
        "real.port": (real.ports[0], "a script's back end chooses its own ports: leave it out, and open them all"),
        "real.restarts": (real.restarts, "a script's ranks are not started again: leave it out"),
        "real.record": (real.record, "a script cannot be replayed: leave it out; script.record times a run again"),
        "real.collectives": (real.collectives != "tcp", "a script chooses its own back end: leave it out"),
        "faults": (resolved.faults, f"real mode cannot apply them to a script: use {sim_mode_advice()}"),
        "changes": (resolved.changes, f"real mode cannot apply them to a script: use {sim_mode_advice()}"),
    }
    for key, (is_set, reason) in refused.items():
        if is_set:
            raise ScenarioError(f"{key}: {reason}")
    if real.emulate == "kernel":
        limits.check(resolved, has_hosts=has_hosts, alternative=sim_mode_advice())


def _earlier_record(resolved: Scenario, start: RunStart) -> _RecordResult | None:
    """Return the record named by the scenario, or made by another run of the same sweep."""
    if (path := script_section(resolved).record) is not None:
        return _RecordResult(records.read(Path(path)), source=path)
    if (source := start.reused_run.source) is not None:
        with suppress(ScenarioError):  # it is damaged
            return _RecordResult(records.read(source), source=source.name)
    return None


def _record_script(
    resolved: Scenario, mode: Mode, machines: HostsFile | None, live: LiveResultsWriter
) -> _RecordResult:
    job = _script_job(resolved, mode)
    monitor = _RecordingMonitor(resolved, mode, live)
    live.enter_stage(f"running {job.target}")
    notes: list[Diagnostic] = []
    recording = None
    try:
        with ExitStack() as closing:
            place_rank = place_ranks(resolved, mode, machines, closing, notes)
            recording = ScriptRecorder(job, resolved.world_size, place_rank, live.run_folder / "output", monitor)
            recording.run()
    except (PsgdsimError, Interrupted) as error:
        return _RecordResult(recording.record if recording else None, error)
    return _RecordResult(recording.record, notes=tuple(notes))


def _script_job(resolved: Scenario, mode: Mode) -> ScriptJob:
    script = script_section(resolved)
    engine: ScriptEngine = "own"
    gpu = None
    if mode != "real":
        engine = "gloo" if script.values else "fake"
        if (sheet := visible_gpu(resolved)) is not None:
            gpu = GpuProperties(sheet.name, *sheet.capability, sheet.multiprocessors, visible_memory(resolved))
    return ScriptJob(script.name, script.path is None, script.args, engine, resolved.max_steps, resolved.seed, gpu=gpu)


class _RecordingMonitor:
    """A callback that shows a script's progress, saves the record periodically, and decides when to stop."""

    def __init__(self, resolved: Scenario, mode: Mode, live: LiveResultsWriter) -> None:
        self._name = script_section(resolved).name
        self._total_suffix = "" if resolved.max_steps is None else f"/{resolved.max_steps}"
        self._live = live
        self._should_stop = StopCondition(resolved, mode)
        self._shown_at = 0.0
        self._saved_at = time.monotonic()

    def __call__(self, record: ScriptRecord) -> bool:
        now = time.monotonic()
        if now > self._shown_at + PROGRESS_INTERVAL:
            self._shown_at = now
            self._show_progress(record)
        if now > self._saved_at + SAVE_INTERVAL and record.has_values:
            self._saved_at = now
            with suppress(OSError):  # a full disk is reported with the results
                records.write(record, self._live.run_folder)
        return self._should_stop(record)

    def _show_progress(self, record: ScriptRecord) -> None:
        loss = tables.mean_loss(record, [record.num_steps])
        suffix = "" if loss is None else f", loss {loss:.4f}"
        self._live.enter_stage(
            f"running {self._name}: step {record.num_steps}{self._total_suffix}{suffix}", record.num_steps
        )


def _save_record(record: ScriptRecord, folder: Path) -> None:
    with explain_os_error(f"{folder}: cannot write the run's {records.FILE}"):
        records.write(record, folder)
