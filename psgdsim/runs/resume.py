"""Resume runs from checkpoints."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from psgdsim import scenario
from psgdsim._version import LAST_CORRECTION, __version__
from psgdsim.base.errors import PsgdsimError, ResumeMismatchError, ScenarioError, format_list
from psgdsim.base.io.file_list import is_as_listed
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.base.output.log import logger
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system.streams import occupy_standard_streams
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import ProgressCallback
from psgdsim.data.sites.agreement import read_agreement
from psgdsim.data.sites.report import partial_hash_warnings
from psgdsim.models.base import Model
from psgdsim.runs import fork_guard
from psgdsim.runs.console import ConsoleCallbacks, console
from psgdsim.runs.execute import PreparedRun, execute, prepare
from psgdsim.runs.folder import RunStart
from psgdsim.runs.importing import require_importable
from psgdsim.runs.migrate.checkpoints import (
    conversion_note,
    lacking_processes,
    may_lack_processes,
    with_unchanged_calls,
)
from psgdsim.runs.migrate.identities import unchecked_input_warnings
from psgdsim.runs.migrate.releases import first_release
from psgdsim.runs.preflight import read_hosts, refuse_if_ended
from psgdsim.runs.restarts import (
    describe_interruption,
    is_final_checkpoint,
    last_checkpoint,
    may_pass_target,
    read_interruptions,
    upgrade_checkpoint,
    write_interruptions,
)
from psgdsim.runs.results import StoredRun, backup, recovery
from psgdsim.runs.results.claim import claim_folder
from psgdsim.runs.results.identity import (
    CODE_PREFIXES,
    RunIdentity,
    compute_identity,
    read_identity,
)
from psgdsim.runs.results.progress import step_times
from psgdsim.runs.results.provenance import is_outdated, psgdsim_versions
from psgdsim.runs.results.read import merge_user_objects
from psgdsim.runs.results.remarks import read_remarks
from psgdsim.runs.results.totals import RunTotals
from psgdsim.runs.run import raise_if_failed
from psgdsim.runs.strategy_workload import check_collectives
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import noise_depends_on_rounds
from psgdsim.scenario.building.schedule import cuts_round
from psgdsim.scenario.building.schedule_lengths import schedules_of_run_length
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.file_digests import has_changed
from psgdsim.scenario.fitting.parts import fitted
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.inputs import input_files
from psgdsim.scenario.reading.objects import Data, SourceWithObjects, UserObjects, is_object_kind, scenario_objects
from psgdsim.scenario.reading.overrides import Overrides, to_assignments
from psgdsim.scenario.schema import CHANGEABLE_ON_RESUME, STOP_RULES
from psgdsim.scenario.site_keys import with_implied_sites
from psgdsim.scenario.stored import AS_WRITTEN, resume_obstacle, scenario_data, stored_text
from psgdsim.scenario.yaml.reader import parse
from psgdsim.scenario.yaml.writer import as_yaml, write

_LIMIT_KEYS: Final = ("max_steps", "epochs", "max_time")
"""The stop rules that a program can foresee, unlike a target."""


@pins_digests
def resume(
    folder: str | os.PathLike[str],
    *,
    model: Model | None = None,
    data: Data | None = None,
    overrides: Overrides = (),
    hosts: str | os.PathLike[str] | None = None,
    quiet: bool = False,
    progress: ProgressCallback | bool | None = None,
    announce: Callable[[str], None] | None = None,
    stage: Callable[[str], None] | None = None,
    check: bool = True,
    reuse: bool = True,
    changed_code: bool = False,
) -> StoredRun:
    """Resume a run from the last checkpoint, in the same folder; the key `checkpoint` sets when to save.

    A run whose ranks are in lock step gives the same result as an uninterrupted run, bit for bit. An extended
    simulation keeps its engine, so the result may differ by rounding from a new run of that length. An unfinished run
    without a checkpoint starts again from the beginning.

    Args:
        folder: the folder of a run that was killed, was stopped or failed, or of a completed run to extend.
        model: the model object passed to the run, if not importable.
        data: likewise.
        overrides: changes to the stop rules, such as `{"epochs": 20}` or `"epochs=20"`.
        hosts: as in `psgdsim.run`.
        quiet: likewise.
        progress: likewise.
        announce: likewise.
        stage: likewise.
        check: likewise.
        reuse: whether a run that has already completed with the same `overrides` is returned unchanged.
        changed_code: whether to continue although a plugin or an object has changed, as after a repair. The results
            then mix both versions.

    Returns:
        The run, read from its folder. An attempt that fails does not replace completed results, and is kept in
        `failed_resume/` in the run folder.

    Raises:
        PsgdsimError: the run has completed and is not extended, or has no checkpoint to extend; the run is still
            active; the scenario, data or code has changed; or the run failed again.
    """
    objects = merge_user_objects(folder, model, data)
    with console(quiet=quiet, announce=announce, progress=progress, stage=stage) as callbacks, ExitStack() as stack:
        changes = to_assignments(overrides)
        result = _resume(
            Path(folder), objects, changes, hosts, callbacks, stack, reuse=reuse, changed_code=changed_code
        )
    return raise_if_failed(result, check=check)


def _resume(
    path: Path,
    objects: UserObjects,
    overrides: Sequence[str],
    hosts: str | os.PathLike[str] | None,
    callbacks: ConsoleCallbacks,
    stack: ExitStack,
    *,
    reuse: bool,
    changed_code: bool,
) -> StoredRun:
    if obstacle := resume_obstacle(path):
        raise PsgdsimError(f"{path}: {obstacle}")
    stack.enter_context(claim_folder(path))
    before = recovery.reopen_run(path)
    state, reached, damaged = _last_state(before)
    stored, resolved, start = _plan_resume(before, state, objects, overrides, changed_code=changed_code)
    if reuse and overrides and resolved == stored and _is_completed_as(before, start.identity):
        logger.info(f"{path}: reusing its run, which has already completed with these overrides")
        return replace(before, _objects=scenario_objects(resolved))
    if state is not None and (before.summary["status"] == "completed" or resolved.max_time != stored.max_time):
        _check_max_time(before, state, resolved)
    mode = before.summary["mode"]
    machines = read_hosts(hosts, mode, resolved)
    if fork_guard.is_needed():
        raise PsgdsimError("resume: jax has computed in the process that this one is a fork of; start a new process")
    occupy_standard_streams()
    if mode == "real":
        check_collectives(resolved)
        require_importable(scenario_objects(resolved), [resolved], "real mode")
    prepared = stack.enter_context(prepare(resolved, mode, start, machines, callbacks.stage))
    state = _starting_state(before, state, prepared, has_new_rules=_has_new_stop_rules(stored, resolved))
    if state is not None and mode == "sim":
        ranks = with_unchanged_calls(state.ranks, prepared.experiment, is_refitted=fitted(resolved) != resolved)
        state = state._replace(ranks=ranks)
    state = _before_short_round(before, state, prepared)
    _log_starting_point(path, state, mode)
    spared = damaged | ({state.step} if state is not None and before.summary["status"] == "completed" else set())
    start = start._replace(totals=_earlier_totals(before, _saved_step(state)))
    if mode == "real":
        loss = describe_interruption(before.summary["status"], state, reached, resolved.num_ranks)
        start = start._replace(interruptions=(*read_interruptions(path), loss))
        start = start._replace(warnings=(*start.warnings, *_inherited_warnings(before, state)))
        if machines is None and (move := _move_warning(before, resolved)):
            start = start._replace(move_warning=Diagnostic("changed-machines", move))
            logger.info(start.move_warning)
        _index_lacking_processes(before, state)

    def attempt(first: RunState | None) -> StoredRun:
        begin = start._replace(state=first, protected_steps=spared)
        return replace(
            _execute_with_backup(prepared, path, begin, callbacks.progress), _objects=scenario_objects(resolved)
        )

    return _resume_or_start_over(attempt, state, before)


def _log_starting_point(path: Path, state: RunState | None, mode: str) -> None:
    if state is None:
        logger.info(f"{path}: no checkpoint; the run starts from the beginning")
        return
    if mode == "sim":
        from psgdsim.sim.recovery.resuming import has_different_calls

        if has_different_calls(state):  # the simulator says that it starts over
            return
    logger.info(f"{path}: resumes after step {state.step}")


def _inherited_warnings(run: StoredRun, state: RunState | None) -> list[Diagnostic]:
    """Return the warnings about a real run's earlier times, with which its clock continues."""
    return [] if state is None else read_remarks(run.summary, "emulation-too-slow")


def _move_warning(run: StoredRun, resolved: Scenario) -> str:
    """Return a warning if a run from several machines continues with processes on this one; otherwise nothing."""
    names = dict.fromkeys(re.findall(r"\((\S+), process", " ".join(run.summary.get("machines", ()))))
    if len(names) < 2 or resolved.real.processes != "local":
        return ""
    return (
        f"the run was on {len(names)} machines, and continues on this one alone, so its times mix both; "
        f"{cli_or_python('--hosts FILE', 'hosts=')} resumes a run on its machines"
    )


def _resume_or_start_over(
    attempt: Callable[[RunState | None], StoredRun], state: RunState | None, run: StoredRun
) -> StoredRun:
    """Resume from a state; start over if a later release has corrected the steps before that state."""
    try:
        return attempt(state)
    except ResumeMismatchError:
        if not is_outdated(run):
            raise
    logger.info(f"{run.folder}: its checkpoint does not fit the corrected rules; the run starts from the beginning")
    return attempt(None)


def _is_completed_as(run: StoredRun, wanted: RunIdentity | None) -> bool:
    """Whether a run has completed with the same inputs and code that a resume would use."""
    stored = read_identity(run.folder)
    if stored is None or wanted is None:
        return False
    return run.summary["status"] == "completed" and stored.key == wanted.key


def _execute_with_backup(
    prepared: PreparedRun, path: Path, start: RunStart, progress: ProgressCallback | None
) -> StoredRun:
    """Execute a run while keeping a backup of the earlier results."""
    backup.back_up_results(path)
    # This attempt may end after another step.
    run_checkpoints.remove_after(path, _saved_step(start.state), start.protected_steps)
    write_interruptions(path, start.interruptions)  # write now, because this process may be killed too
    try:
        result = execute(prepared, path, start, progress)
    except BaseException:
        backup.commit_or_restore(path)
        write_interruptions(path, start.interruptions[:-1])
        raise
    result = replace(result, folder=backup.commit_or_restore(path))
    if result.error is not None and result.folder != path:
        result.error.add_note(f"{path} keeps its earlier results; the same command continues from its last checkpoint")
    if isinstance(result.error, PsgdsimError) and start.state and (note := conversion_note(start.state.ranks)):
        result.error.add_note(note)
    return result


def _last_state(run: StoredRun) -> tuple[RunState | None, int, frozenset[int]]:
    """Return the latest state, if any, the last step known to have finished, and the steps of damaged checkpoints."""
    state, reached = last_checkpoint(run.folder), 0
    damaged = frozenset(step for step in run_checkpoints.saved_steps(run.folder) if step > _saved_step(state))
    if run.summary["mode"] == "real":
        from psgdsim.real import last_steps

        state, reached = last_steps.merge_into_checkpoint(run.folder, state)
        state = state and upgrade_checkpoint(run.folder, state)
    if state is None and damaged:
        raise PsgdsimError(f"{run.folder}: no checkpoint to resume from; remove the damaged ones to start over")
    if state is None and run.summary["status"] == "completed":
        advice = (
            "a scenario with `checkpoint: {every: 100 steps}` saves its runs. This one has completed without: run the "
            "scenario again with the new limit, and with that key to extend it later"
        )
        raise PsgdsimError(f"{run.folder}: no checkpoint to resume from; {advice}")
    return state, max(_saved_step(state), reached, run.summary["steps"]), damaged - {_saved_step(state)}


def _saved_step(state: RunState | None) -> int:
    return 0 if state is None else state.step


def _starting_state(
    run: StoredRun, last: RunState | None, prepared: PreparedRun, *, has_new_rules: bool
) -> RunState | None:
    """Return the state from which a run can finish and produce results; None for the beginning.

    The checkpoint of the final step is written before the results. A simulation recovers the results by replaying the
    clock up to that checkpoint. Real ranks have models and reports only after a step, and so start from an earlier
    checkpoint. So does a simulation with new stop rules, whose checkpoint may lack the work specific to a final step.

    Raises:
        ScenarioError: the run has results and nothing left to do, or is already past its limit.
    """
    if last is None:
        return None
    experiment, is_real = prepared.experiment, prepared.workload.mode == "real"
    is_extension = has_new_rules and run.summary["steps"] < last.step  # a failed one has left this checkpoint
    if run.summary["status"] == "completed" and not is_extension:
        refuse_if_ended(run.folder, replace(experiment, resumed=last))
    elif _is_past_end(last, experiment, is_real=is_real):
        raise ScenarioError(
            f"{run.folder}: the run is already past its limit at its checkpoint of step {last.step}; "
            f"{cli_or_python('--set', 'let overrides= set')} a later one"
        )
    elif is_real or has_new_rules:
        while last is not None and is_final_checkpoint(last, experiment, is_real=is_real):
            last = last_checkpoint(run.folder, before=last.step)
    return last


def _before_short_round(run: StoredRun, state: RunState | None, prepared: PreparedRun) -> RunState | None:
    """Return the last state that a longer run also has; None for the beginning."""
    while state is not None and _has_short_round(run, state, prepared):
        if prepared.workload.mode == "sim" and is_outdated(run):  # a rank may have been ahead of the saved step
            return None
        earlier = last_checkpoint(run.folder, before=state.step)
        if earlier is None and prepared.workload.mode == "real":
            _refuse_long_repeat(run.folder, state.step, prepared.experiment)
        state = earlier
    return state


def _refuse_long_repeat(folder: Path, step: int, experiment: Experiment) -> None:
    """Refuse to start a real run again, unless it has ended before its second checkpoint was due."""
    saving = experiment.scenario.checkpoint
    if saving is not None and saving.keep == 1 and step > experiment.strategy.steps.period:
        raise ScenarioError(
            f"{folder}: the old limit has cut a round short at step {step}, and checkpoint.keep: 1 has left no earlier "
            f"state; start a longer run, which can begin with this one's model: `model.weights: {folder}`"
        )


def _has_short_round(run: StoredRun, state: RunState, prepared: PreparedRun) -> bool:
    """Whether an old limit has ended a round of local steps early, and the run is to continue beyond that."""
    experiment = prepared.experiment
    if is_final_checkpoint(state, experiment, is_real=False):
        return False
    if prepared.workload.mode == "real":
        is_old_limit = state.step == run.summary["steps"] and run.summary.get("ended_by") in _LIMIT_KEYS
        return is_old_limit and cuts_round(experiment.strategy, experiment.task, experiment.world_size, state.step)
    from psgdsim.sim.recovery.resuming import has_short_round

    return has_short_round(state, experiment)


def _is_past_end(state: RunState, experiment: Experiment, *, is_real: bool) -> bool:
    """Whether a run's rules end it before the step of a checkpoint."""

    def earlier() -> Iterator[dict[str, Any]]:
        return (row for row in state.evals if row["step"] < state.step)

    schedule = experiment.task.schedule
    if state.step > schedule.last_step:
        return True
    if may_pass_target(experiment, is_real=is_real):
        return False
    return schedule.is_target_met(earlier()) or schedule.is_stalled(earlier())


def _earlier_totals(run: StoredRun, step: int) -> RunTotals:
    """Return a run's totals up to a step, which may belong to a failed extension of the run."""
    failed = backup.read_summary(run.folder / backup.FAILED_FOLDER)
    is_extension = run.summary["steps"] < step and (failed.get("wall_s") or 0.0) > (run.summary.get("wall_s") or 0.0)
    totals = RunTotals.from_summary(failed if is_extension else run.summary).up_to_step(step)
    # A simulation replays its clock from the beginning, and so finds its restarts and views again.
    return totals if run.summary["mode"] == "real" else RunTotals(totals.wall, totals.compiling)


def _index_lacking_processes(run: StoredRun, state: RunState | None) -> None:
    """Index the rows of an elastic run's workers that neither its checkpoint nor an index has."""
    from psgdsim.real.row_index import create_index

    if state is None or (run.folder / run_checkpoints.ROW_INDEX).exists() or not may_lack_processes(state.ranks):
        return
    with contextlib.suppress(PsgdsimError):  # a run that was killed early has no tables
        if "members" in run.steps:
            create_index(run.folder, lacking_processes(run.steps, state.ranks))


def _plan_resume(
    run: StoredRun, state: RunState | None, objects: UserObjects, overrides: Sequence[str], *, changed_code: bool
) -> tuple[Scenario, Scenario, RunStart]:
    """Return the stored scenario, the scenario with the new stop rules, and the starting point.

    Raises:
        ScenarioError: the run would not be the one that was saved.
    """
    original = read_identity(run.folder)
    if original is not None:
        original.require_parts()
    source = SourceWithObjects(run.folder / "scenario.yaml", _with_stored_kinds(run.folder, objects))
    before = scenario.read(source)
    now = scenario.read(source, overrides)
    for key in type(now).model_fields:
        if key not in CHANGEABLE_ON_RESUME and getattr(now, key) != getattr(before, key):
            raise ScenarioError(
                f"{key}: a resumed run keeps its settings; expected a change of "
                f"{', '.join(sorted(CHANGEABLE_ON_RESUME))} at most"
            )
    _check_same_length(run.folder, before, now)
    agreement = read_agreement(run.folder)
    effective = now if agreement is None else with_implied_sites(now)
    identity = compute_identity(now, run.summary["mode"], effective)
    warnings: list[Diagnostic] = []
    if original is None:
        warnings += with_code("changed-input", unchecked_input_warnings(run.folder, input_files(now)))
        identity = replace(identity, version=first_release(run.folder))
    else:
        _refuse_edits(run.folder, original, before)
        warnings += with_code("outdated-run", _default_warnings(original, before))
        may_differ = changed_code or state is None  # without a checkpoint, all steps have the new code
        changed = _check_changed_inputs(run.folder, original, identity, may_code_differ=may_differ)
        warnings += with_code("changed-input", changed)
        identity = _resumed_identity(original, identity)
    if agreement is not None:
        warnings += with_code("changed-input", partial_hash_warnings(agreement))
    warnings += with_code("outdated-run", _correction_warnings(run))
    text = _updated_scenario_text(run.folder, original, now)
    return before, now, RunStart(text, state, identity, warnings=tuple(warnings), agreement=agreement)


def _with_stored_kinds(folder: Path, objects: UserObjects) -> UserObjects:
    """Return the objects with the `kind` stored by the run, even if an object was renamed since."""
    stored = {key: replace(obj, kind=scenario_data(folder)[key]["kind"]) for key, obj in objects.items()}
    for key, obj in stored.items():
        if not is_object_kind(obj.kind):
            raise ScenarioError(f"{key}: a resumed run keeps its settings; expected no {key}= for {obj.kind!r}")
    return stored


def _refuse_edits(folder: Path, original: RunIdentity, stored: Scenario) -> None:
    """Refuse a `scenario.yaml` that was edited after the run began."""
    old = {**original.settings, **original.derived}
    new = non_default_settings(stored)
    if original.version != __version__ or is_as_listed(folder / "scenario.yaml"):  # a default may have changed
        new = _only_keys_of(old, stored.model_dump(mode="json"))
    for key in sorted({*old, *new} - CHANGEABLE_ON_RESUME):
        if old.get(key) != new.get(key):
            was, got = (as_yaml(settings[key]) if key in settings else "its default" for settings in (old, new))
            raise ScenarioError(f"{folder / 'scenario.yaml'}: {key}: expected {was}, as the run began; got {got}")


def _default_warnings(original: RunIdentity, stored: Scenario) -> Iterator[str]:
    """Name the sections in which a run of another version keeps a value that is no longer the default."""
    old = {**original.settings, **original.derived}
    new = non_default_settings(stored)
    keys = sorted(
        key
        for key in new.keys() - CHANGEABLE_ON_RESUME
        if key not in old or new[key] != _only_keys_of(old[key], new[key])
    )
    if keys:
        yield (
            f"{format_list(keys)}: the run continues with the values in its scenario.yaml; since psgdsim "
            f"{original.version}, that file or a default has changed"
        )


def _only_keys_of(template: Any, data: Any) -> Any:
    """Return plain data without the keys that a template lacks, at any depth."""
    if isinstance(template, dict) and isinstance(data, dict):
        return {key: _only_keys_of(template[key], value) for key, value in data.items() if key in template}
    if isinstance(template, list) and isinstance(data, list) and len(template) == len(data):
        return list(map(_only_keys_of, template, data))
    return data


def _check_changed_inputs(
    folder: Path, original: RunIdentity, now: RunIdentity, *, may_code_differ: bool
) -> Iterator[str]:
    """Refuse data that has changed, and likewise a plugin or an object, unless that may differ."""
    for name, digest in now.inputs.items():
        if not has_changed(original.inputs, name, digest):
            continue
        if not name.startswith(CODE_PREFIXES):
            how = "has changed since the run began" if Path(name).exists() else f"is not found from {Path.cwd()}"
            raise ScenarioError(f"{folder}: the input {name} {how}; a run continues only with the same data")
        if original.is_comparable(name) and not may_code_differ:
            option = cli_or_python("--changed-code", "changed_code=True")
            raise ScenarioError(
                f"{folder}: {original.describe_change(name)}, so the results would mix both versions; start a new "
                f"run, or continue anyway with {option}"
            )
        condition = "" if original.is_comparable(name) else "if it has changed, "
        yield f"{original.describe_change(name)}; {condition}the results mix both versions"


def _resumed_identity(original: RunIdentity, now: RunIdentity) -> RunIdentity:
    """Return a resumed run's identity, which equals an uninterrupted run's unless a plugin has changed."""
    fixed = {key: value for key, value in original.settings.items() if key not in CHANGEABLE_ON_RESUME}
    settings = fixed | {key: value for key, value in now.settings.items() if key in CHANGEABLE_ON_RESUME}
    inputs = dict(original.inputs)
    for name, digest in now.inputs.items():
        inputs.setdefault(name, digest)
        if has_changed(inputs, name, digest):
            inputs[name] += f"+{digest}"
    settings = dict(sorted(settings.items()))
    return replace(original, settings=settings, inputs=inputs, plugin_folders=now.plugin_folders, job=now.job)


def _correction_warnings(run: StoredRun) -> Iterator[str]:
    """Yield a warning if the run began before the last release that corrected results."""
    if is_outdated(run):
        yield (
            f"the run began with psgdsim {psgdsim_versions(run)[0]}, and results were corrected up to "
            f"{LAST_CORRECTION} (see the changelog); it continues under the corrected rules"
        )


def _check_max_time(run: StoredRun, state: RunState, resolved: Scenario) -> None:
    if resolved.max_time is None or run.summary["time_s"] is None:
        return
    time = run.summary["time_s"] if run.summary["steps"] <= state.step else 0.0
    with contextlib.suppress(PsgdsimError):  # a run that was killed early has no tables
        steps, times = step_times(run)
        time = max(time, times[steps <= state.step].max(initial=0.0))
    if time >= resolved.max_time:
        raise ScenarioError(
            f"{run.folder}: max_time counts from the start of the run: expected more than the {time:g} s that it has "
            f"had by step {state.step}; got {resolved.max_time:g} s"
        )


def _check_same_length(folder: Path, before: Scenario, now: Scenario) -> None:
    """Refuse another length if the steps so far have depended on the old one."""
    if (now.max_steps, now.epochs) == (before.max_steps, before.epochs):
        return
    if noise_depends_on_rounds(now):
        raise ScenarioError(
            f"{folder}: strategy.privacy.epsilon has set the noise for the run's length: expected the same "
            "max_steps and epochs; a run with strategy.privacy.noise can be extended"
        )
    for key in schedules_of_run_length(now):
        raise ScenarioError(
            f"{folder}: {key} has decayed over the run's length: expected the same max_steps and epochs; start a new "
            f"run, which can be extended up to {key}.total_steps if you write that"
        )


def _has_new_stop_rules(before: Scenario, now: Scenario) -> bool:
    return any(getattr(now, key) != getattr(before, key) for key in STOP_RULES)


def _updated_scenario_text(folder: Path, original: RunIdentity | None, now: Scenario) -> str:
    """Return the user's original scenario text, updated with the new stop rules."""
    file = folder / AS_WRITTEN
    new = non_default_settings(now)
    if original is None or not file.exists():
        return write({"name": now.name, **new})
    text = stored_text(file)
    changed = {key: new.get(key) for key in sorted(CHANGEABLE_ON_RESUME) if new.get(key) != original.settings.get(key)}
    removed = {key for key, value in changed.items() if value is None}  # any other null, as of a rate, is a setting
    data = {key: value for key, value in (parse(text, str(file)).data | changed).items() if key not in removed}
    return write(data) if changed else text
