"""Make a plan: settle the target, run the search, and write the answer."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from decimal import ROUND_CEILING, ROUND_FLOOR, Context
from functools import partial
from itertools import starmap
from pathlib import Path
from typing import Any, Final

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.csv_files import dicts_to_csv
from psgdsim.base.io.file_list import rewriting
from psgdsim.base.output.diagnostics import with_code
from psgdsim.base.output.wording import is_command_line
from psgdsim.models.base import Model
from psgdsim.planning import arguments, figure, text
from psgdsim.planning import notes as remarks
from psgdsim.planning.answer import Plan, PlanRuns, first_per_method, missed_points, reached_points
from psgdsim.planning.candidates import PlanVariants
from psgdsim.planning.long_search import LargeModelSearch
from psgdsim.planning.meter import PlanProgress
from psgdsim.planning.methods import MethodVariant, merge_settings
from psgdsim.planning.networks import network_notes
from psgdsim.planning.search import MAX_FINALISTS, MethodSearch, Objective
from psgdsim.planning.step_times import CACHE_FILE
from psgdsim.planning.trials import PlanRunStore, Trial, TrialRunner
from psgdsim.planning.widths import read_wider
from psgdsim.report.compare.plans import ANSWER_FILE, LISTING_FILE, PlanListing, is_plan
from psgdsim.runs.console import console
from psgdsim.runs.results import write_listed
from psgdsim.runs.results.outputs import refuse_input
from psgdsim.runs.sweeps.executors import choose_executor, use_executor
from psgdsim.runs.sweeps.plan import ScenarioSource, as_assignments
from psgdsim.runs.sweeps.run import sweep_session
from psgdsim.runs.sweeps.session import ReusePolicy
from psgdsim.scenario import Scenario
from psgdsim.scenario.keywords import explains_keywords
from psgdsim.scenario.load import read_with_data
from psgdsim.scenario.names import file_stem
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.reading.keys import value_at
from psgdsim.scenario.reading.objects import DataOrSamples, SourceWithObjects
from psgdsim.scenario.reading.overrides import Overrides, to_assignments
from psgdsim.scenario.reading.spelling import standard_setting
from psgdsim.scenario.sweep import read_assignments
from psgdsim.scenario.yaml.writer import write

SEARCH_SHARE: Final = 0.7
"""After this share of the budget, no new candidate or seed is begun."""

RESERVE_WORK_FACTOR: Final = 1.6
"""Variants in reserve and longer runs usually multiply the work by this factor."""

TARGET_STEP_SHARE: Final = 0.85
"""With `timed_as`, the default target is the tuned baseline's result after this share of the run."""

WINNER_FILE: Final = "winner.yaml"

_PLAN_FILES: Final = (ANSWER_FILE, LISTING_FILE, CACHE_FILE, WINNER_FILE, "plan.csv", *text.PLOT_FILES)


@explains_keywords
@pins_digests
def plan(
    source: ScenarioSource,
    over: Mapping[str, str | Sequence[Any]] | None = None,
    *,
    model: Model | None = None,
    data: DataOrSamples | None = None,
    target_loss: float | None = None,
    target: float | None = None,
    metric: str | None = None,
    minimise: Objective = "time",
    budget: str | float | None = None,
    seeds: int = 3,
    wider: Sequence[str] = (),
    overrides: Overrides = (),
    out: str | os.PathLike[str] | None = None,
    jobs: int | None = None,
    executor: str = "local",
    reuse: bool = True,
    recompute_old: bool = True,
    quiet: bool = False,
    progress: bool | None = None,
    announce: Callable[[str], None] | None = None,
) -> Plan:
    """Find the method that reaches a target first, in simulation, for each value of a setting.

    The plan tunes the scenario's method and a shortlist of other methods, or the scenario's `sweep`. All runs are kept
    in one sweep's folder, so the same call continues an interrupted plan.

    Args:
        source: a scenario, as in `sweep`. A method gets the scenario's `max_steps` or `epochs`, and more while the
            method could win.
        over: one key with its values or a range, such as `{"topology.bandwidth": "10 Mbit/s..10 Gbit/s"}`.
        model: as in `sweep`.
        data: likewise.
        target_loss: the test loss to reach.
        target: the value of `metric` to reach. Without a target here or in the scenario, the default is the value that
            the baseline, all-reduce or FedAvg, reaches in the scenario's steps.
        metric: a column of `evals.csv`, or a registered metric; by default the test accuracy with `target`, and
            otherwise the test loss.
        minimise: `time`, or `bytes` sent.
        budget: the approximate limit on the plan's own wall-clock time, such as `"10 min"`, or in seconds.
        seeds: the number of seeds that confirm the finalists.
        wider: with `timed_as`, the changes that give a second small model, such as `["model.width=128"]`, whose
            steps widen the bands.
        overrides: changes to the scenario, as in `run`.
        out: the folder; by default `runs/NAME-plan`.
        jobs: as in `sweep`.
        executor: likewise.
        reuse: likewise.
        recompute_old: likewise.
        quiet: likewise.
        progress: likewise.
        announce: as in `run`; also called with the count of runs, the time left and the stage.

    Raises:
        PsgdsimError: an argument or the scenario is not valid, or no method can run it.

    Example:
        >>> import psgdsim
        >>> found = psgdsim.plan("ring_8nodes", {"topology.bandwidth": "1 Mbit/s..1 Gbit/s"})  # doctest: +SKIP
        >>> print(found)  # doctest: +SKIP
    """
    started, limit, axis = time.monotonic(), arguments.read_budget(budget), arguments.read_over(over or {})
    arguments.check_arguments(target_loss, target, metric, minimise, seeds)
    overrides = to_assignments(overrides)
    with console(quiet=quiet, announce=announce, progress=False):  # reading may reload a plugin, and says so
        source = SourceWithObjects.of_call(source, model, data)
        base, notes = scenario.read(source, overrides), list[str](source.notes)
        source.log_interpretations()
    metric, target = (
        ("test_loss", target_loss) if target_loss is not None else arguments.resolve_target(base, metric, target)
    )
    changes = dict(starmap(standard_setting, read_assignments(overrides, override_label("").strip()).items()))
    common, criterion, experiment = arguments.common_changes(source, base, changes, metric, notes)
    candidates, steps = PlanVariants(source, common, base, experiment, axis), int(experiment.task.schedule.last_step)
    arguments.check_axis(source, merge_settings(common, candidates.variants[0].setting), axis)
    second = read_wider(source, base, common, wider)
    folder = Path("runs") / f"{file_stem(base.name)}-plan" if out is None else Path(out)
    if isinstance(source.source, str | os.PathLike):
        refuse_input(folder / WINNER_FILE, [Path(source.source)])
    meter = PlanProgress(deadline=started + limit)
    with (
        console(quiet=quiet, announce=announce, progress=progress) as output,
        use_executor(executor) as place,
        sweep_session(
            folder,
            "sim",
            choose_executor(place, source.objects, candidates.scenarios(), "sim", jobs),
            jobs,
            is_quiet=True,
            policy=ReusePolicy(reuse, recompute_old),
            on_done=meter.finish,
            own_files=_PLAN_FILES,
        ) as run,
    ):
        if not is_plan(folder):
            write_listed(folder / ANSWER_FILE, "the plan has not ended; repeat its command to continue it\n")
        _remove_listed(folder / LISTING_FILE)
        trials = TrialRunner(source, common, axis, PlanRunStore(folder, run, meter), criterion, steps)
        kind = MethodSearch if base.timed_as is None else partial(LargeModelSearch, wider=second)
        search = kind(trials, steps, minimise, lambda: time.monotonic() - started > SEARCH_SHARE * limit)
        baseline = search.admit(candidates.variants[:1])[0]
        _prepare_search(search, candidates, seeds)
        trials.set_target(_default_target(search, baseline, notes) if target is None else target)
        _run_search(search, candidates, seeds)
        result = _build_plan(search, base, folder)
        notes = [*_collect_notes(result, search, candidates, base, second), *with_code("plan-answer", notes)]
        notes += remarks.effort_notes(search, time.monotonic() - started)
        diagnostics = with_code(text.DETAIL_CODE, notes)
        result = replace(result, notes=tuple(diagnostics), samples=trials.runs.samples)
        listing = _build_listing(result, trials)
        _write_results(result, source, listing)
    for warning in (note for note in diagnostics if note.is_warning and not is_command_line()):  # it prints the plan
        output.say(warning)
    return replace(result, _runs=PlanRuns(folder, listing=listing))


def _prepare_search(search: MethodSearch, candidates: PlanVariants, seeds: int) -> None:
    """Admit the variants that are tried first, choose their algorithms, and forecast the work."""
    search.admit(variant for variant in candidates.variants[1:] if not variant.is_reserve)
    search.choose_algorithms(search.variants)
    has_reserves = any(variant.is_reserve for variant in candidates.variants)
    work = sum(map(search.expected_work, search.variants)) * (RESERVE_WORK_FACTOR if has_reserves else 1)
    search.meter.expect_work(work + _finalist_work(search, seeds))


def _finalist_work(search: MethodSearch, seeds: int) -> float:
    """Return the runs that the finalists usually need: four probes each, and further seeds at each value."""
    num_finalists = min(len(search.variants), MAX_FINALISTS + len(search.indices))
    return num_finalists * (4 + (seeds - 1) * len(search.indices))


def _run_search(search: MethodSearch, candidates: PlanVariants, seeds: int) -> None:
    """Run all stages of a search."""
    trials, (baseline, *others), horizon = search.trials, candidates.variants, search.tuning.horizon
    search.tune([baseline], horizon // 4)
    best = search.best(baseline.method, middle := len(search.indices) // 2)
    first_steps = (horizon // 2 if best is None else trials[Trial(best, middle)].steps) // 2
    search.tune(search.variants[1:], first_steps)
    if candidates.scenario_variant in search.variants:
        search.measure_trials(
            Trial(search.tuning.scenario_arm(candidates.scenario_variant), index) for index in search.indices
        )
    search.race()
    search.try_reserves(others, first_steps)
    search.meter.expect_work(_finalist_work(search, seeds))
    search.settle_finalists(baseline.method, seeds)
    if not any(progress.run for progress in trials.progress.values()):
        raise PsgdsimError(f"every run failed: {next(iter(trials.errors.values()))}")


def _default_target(search: MethodSearch, baseline: MethodVariant, notes: list[str]) -> float:
    """Return the metric value that the baseline reaches, rounded to three digits towards the easier side."""
    trials, tuning, middle = search.trials, search.tuning, len(search.indices) // 2
    search.meter.start_stage(f"running {baseline.method}, for a target")
    if trials.scenario(baseline, middle).timed_as is None:
        trial, until, how = Trial(tuning.initial_arm(baseline), middle), trials.steps, "at the scenario's learning rate"
    else:
        [trial] = tuning.best(tuning.probe_rates([(baseline, middle)], trials.steps)[0])
        until, how = math.ceil(TARGET_STEP_SHARE * trials.steps), f"of {trials.steps}, at its best learning rate"
    trials.measure({trial: trials.steps})
    merit = trials.merit(run, until) if (run := trials[trial].run) else -math.inf
    if not math.isfinite(merit):
        why = trials.errors.get(trial, f"it has no finite {trials.criterion.metric}")
        raise PsgdsimError(f"expected a target, because {baseline.method} reaches none: {why}")
    notes.append(f"the target is what {baseline.method} reaches in {until} steps {how}")
    tuning.horizon *= 1 if trials.has_decay(baseline) else 2
    is_max = trials.criterion.goal == "max"
    return float(Context(3, ROUND_FLOOR if is_max else ROUND_CEILING).create_decimal(merit if is_max else -merit))


# --- the answer -----------------------------------------------------------------------------------------------


def _build_plan(search: MethodSearch, base: Scenario, folder: Path) -> Plan:
    trials, axis = search.trials, search.trials.axis
    target = f"{trials.criterion.metric} {'≥' if trials.criterion.goal == 'max' else '≤'} {trials.target:g}"
    if base.timed_as is not None:
        target += f" of the small model, timed as {base.timed_as.parameters:,} parameters"
    reached = [list(reached_points(search, index)) for index in search.indices]
    return Plan(
        folder,
        target,
        search.objective,
        axis,
        tuple(map(first_per_method, reached)),
        search.variants[0].method,
        missed=tuple(missed_points(search, index) for index in search.indices),
        candidates=tuple({point.name: point for _, point in pairs} for pairs in reached),
        is_timed=base.timed_as is not None,
        own=axis.nearest(value_at(tuple(axis.key.split(".")), base.model_dump(mode="json"))),
    )


def _collect_notes(
    result: Plan, search: MethodSearch, candidates: PlanVariants, base: Scenario, wider: Mapping[str, str]
) -> list[str]:
    return [
        *with_code("plan-answer", remarks.scenario_method_notes(result, search, candidates.scenario_variant)),
        *with_code("plan-answer", remarks.winner_warnings(result, search)),
        *with_code("uncertain-plan", remarks.realism_warnings(result, base, search.trials.steps, wider)),
        *with_code("uncertain-plan", remarks.missing_bands(result, search)),
        *network_notes(search, result.own),
        *with_code("plan-answer", candidates.notes),
        *with_code("plan-answer", remarks.omission_notes(result, search, candidates)),
    ]


def _build_listing(result: Plan, trials: TrialRunner) -> PlanListing:
    """Return the listing from which `compare` and `report` reproduce the plan's answer."""
    runs: dict[str, dict[str, str]] = {}
    best: list[str] = []
    for index, points in enumerate(result.points):
        close = {next(iter(points), ""), *result.rivals(index), *result.undecided(index)}
        for method in result.methods(index):
            names = [folder.name for folder in result.point(method, index).folders]
            runs |= {name: {"method": method, **result.axis.setting(index)} for name in names}
            if method in close:
                best += names
    question = trials.criterion.metric, trials.target, result.axis.key
    return PlanListing(*question, text.winner_lines(result), runs, best, result.objective)


def _write_results(result: Plan, source: ScenarioSource, listing: PlanListing) -> None:
    """Write the table, the plot, the text, and the winner at the value that is closest to the scenario's own."""
    for name in (WINNER_FILE, *text.PLOT_FILES):
        _remove_listed(result.folder / name)
    write_listed(result.folder / "plan.csv", dicts_to_csv([], list(text.rows(result))))
    listing.write(result.folder)
    if winner := next(iter(result.points[result.own].values()), None):
        _, written = read_with_data(source, as_assignments(winner.setting))
        keys = {key: value for key, value in written.items() if value is not None}
        title = "the first of several that may win" if result.undecided(result.own) else "the winner"
        comment = f"# {text.long_name(winner.name)}: {title} for {result.target}"
        write_listed(result.folder / WINNER_FILE, f"{comment}\n{write(keys)}")
    if any(result.points):
        figure.save(result, [result.folder / name for name in text.PLOT_FILES])
    write_listed(result.folder / ANSWER_FILE, "\n".join(text.all_lines(result)) + "\n")


def _remove_listed(path: Path) -> None:
    with rewriting(path):
        path.unlink(missing_ok=True)
