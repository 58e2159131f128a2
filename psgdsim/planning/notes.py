"""The notes below a plan's answer: warnings, and the methods that are missing."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from statistics import fmean
from typing import Final

from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.units import time_text
from psgdsim.planning.answer import Plan
from psgdsim.planning.candidates import PlanVariants
from psgdsim.planning.large_models import MAX_PERIOD, MIN_ROUNDS
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.search import MethodSearch
from psgdsim.planning.trials import Trial, TrialRunner
from psgdsim.runs.results.remarks import read_remarks
from psgdsim.runs.sweeps.outdated import outdated_runs, reuse_warning
from psgdsim.scenario import Scenario

STORIES_WARNING: Final = (
    "warning: the synthetic stories are much easier than real text, and hide what compression costs; set data.path"
)
UNSTEADY_WARNING: Final = (
    "warning: times per step and break-evens include the faults and changes that each run has met; "
    "a longer run meets others"
)


def scenario_method_notes(plan: Plan, search: MethodSearch, variant: MethodVariant) -> Iterator[str]:
    """Yield how the scenario as written compares with the winner, unless the scenario uses the baseline method."""
    ranking = search.ranking(plan.own)
    if variant in search.variants[1:] and ranking and (arm := search.tuning.scenario_arm(variant)) != ranking[0]:
        ratio = MethodSearch.score(search, arm, plan.own) / max(
            MethodSearch.score(search, ranking[0], plan.own), 1e-300
        )
        result = f"needs {ratio:.3g} times the winner's {plan.objective}" if ratio < math.inf else "misses the target"
        exchange = search.trials.exchange(variant, plan.own)
        if exchange.setting:
            result = f"(but with {exchange.name}) {result}"
        if plan.is_timed:
            result += " in a short run"
        yield f"the scenario as written {result}{plan.axis.at([plan.own])}"


def winner_warnings(plan: Plan, search: MethodSearch) -> Iterator[str]:
    """Yield the reasons why the winners may not be the best."""
    trials = search.trials
    winners = [Trial(arm, index) for index in search.indices for arm in search.ranking(index)[:1]]
    summaries = {trial.place: run.summary for trial in winners if (run := trials[trial].run)}
    if unused := {index: line for index in summaries for line in read_remarks(summaries[index], "late-events")}:
        yield next(iter(unused.values())).prefixed(f"warning about the winner{plan.axis.at(unused)}: ")
    insensitive = [variant for variant in search.variants if _ignores_rate(trials, variant)]
    if insensitive:
        names = ", ".join(dict.fromkeys(variant.method for variant in insensitive))
        yield Diagnostic(
            "untuned-setting",
            f"warning: optimizer.learning_rate has no effect on {names}, so its step size is not tuned; "
            "step with task.apply, or read task.optimizer.learning_rate",
        )
    for arm in dict.fromkeys(
        trial.arm
        for trial in winners
        if trial.arm.variant not in insensitive and not search.band(trial.arm, trial.place)
    ):
        rates = [trial.arm.rate for trial in trials.progress if trial.arm.variant == arm.variant]
        if len(set(rates)) > 1 and arm.rate in (min(rates), max(rates)):
            yield Diagnostic(
                "untuned-setting",
                f"warning: the learning rate {arm.rate:g} is at the edge of those that {arm.variant.name} has tried",
            )
    runs = [
        (trial.place, seed.run) for trial in winners for seed in search.seed_results(trial.arm, trial.place) if seed.run
    ]
    if early := dict.fromkeys(index for index, run in runs if len({*run.evals["step"].tolist()} - {0}) < 2):
        yield Diagnostic(
            "suspect-target",
            f"warning: the winner{plan.axis.at(early)} arrives at the first evaluation; set a harder target",
        )
    if winners and all(len(search.seed_results(trial.arm, trial.place)) == 1 for trial in winners):
        yield "with one seed, the order may be chance"


def _ignores_rate(trials: TrialRunner, variant: MethodVariant) -> bool:
    """Return whether a variant's trials that differ only in the learning rate have all had the same losses."""
    curves: dict[Trial, list[dict[int, float]]] = {}
    for trial, progress in trials.progress.items():
        if trial.arm.variant == variant and progress.run is not None:
            evals = progress.run.evals
            curve = dict(zip(evals["step"].tolist(), evals["train_loss"].tolist(), strict=True))
            curves.setdefault(trial._replace(arm=trial.arm._replace(rate=0.0)), []).append(curve)
    period = trials.period(variant)  # the shared model stays as it is until the first round ends
    are_equal = [
        first[step] == other[step]
        for first, *others in curves.values()
        for other in others
        for step in first.keys() & other.keys()
        if step >= period
    ]
    return bool(are_equal) and all(are_equal)


def realism_warnings(plan: Plan, base: Scenario, steps: int, wider: Mapping[str, str]) -> Iterator[str]:
    """Yield the ways in which a scenario of this length may differ from the real training run."""
    if base.data.kind == "text" and base.data.parameters["path"] is None:
        yield STORIES_WARNING
    if not plan.is_timed:
        return
    schedule = base.optimizer.parameters.get("schedule")
    if not (schedule and schedule.parameters.get("warmup_steps")):
        yield "warning: large runs warm up and decay their learning rate; set optimizer.schedule to cosine, for example"
    baseline = plan.points[plan.own].get(plan.baseline)
    if baseline and fmean(baseline.steps) < steps / 2:
        when = f"after {fmean(baseline.steps):.0f} of {steps} steps"
        yield f"warning: {plan.baseline} arrives {when}, and early steps say little about a large run"
    if base.faults or base.changes:
        yield UNSTEADY_WARNING
    if wider:
        yield Diagnostic(
            "plan-detail",
            f"bands include a second small model with {', '.join(map('='.join, wider.items()))}, and one seed",
        )


def missing_bands(plan: Plan, search: MethodSearch) -> Iterator[str]:
    """Yield the reasons why potential winners for a large model are judged by short runs."""
    if not plan.is_timed:
        return
    if not all(plan.baseline in points for points in plan.points if points):
        yield f"warning: bands and break-evens need {plan.baseline} to reach the target; raise max_steps"
    if search.was_cut_short:
        yield "warning: the budget may have left contenders without long runs; short ones are too harsh on long periods"
    too_long = [variant for variant in search.variants if search.trials.period(variant) > MAX_PERIOD]
    reasons = dict.fromkeys(too_long, f"{MIN_ROUNDS} rounds of over {MAX_PERIOD} steps would take too long")
    names = group_pairs((why, variant.name) for variant, why in (reasons | search.without_band).items())
    yield from (f"warning: no band, because {why}: {'; '.join(group)}" for why, group in names.items())


def omission_notes(plan: Plan, search: MethodSearch, candidates: PlanVariants) -> Iterator[str]:
    """Yield the methods that have no time, and the reasons."""
    arrived = {method for points in plan.points for method in points}
    ended = dict.fromkeys(method for points in plan.missed for method in points)
    ahead = {trial.arm.variant.method: search.trials[trial].steps for trial in search.unfinished_leads()}
    ahead = {method: steps for method, steps in ahead.items() if search.was_cut_short or method not in arrived}
    if slow := [method for method in ended if method not in arrived and method not in ahead]:
        when = " by the time of the winner" if arrived else ""
        yield Diagnostic("plan-detail", f"not at the target{when}: {', '.join(slow)}")
    if ahead:
        why = "by the budget" if search.was_cut_short else "for improving too slowly"
        names = ", ".join(f"{method} after {steps:,} steps" for method, steps in ahead.items())
        yield f"stopped {why}, though still ahead of the winner: {names}"
    reasons = {trial.arm.variant.method: why for trial, why in reversed(search.trials.errors.items())}
    reasons |= {variant.method: why for variant, why in search.left_out.items()} | candidates.left_out
    methods: dict[str, list[str]] = {}
    for method, why in reasons.items():
        if method not in arrived and method not in ended:
            methods.setdefault(why, []).append(method)
    yield from (f"left out: {', '.join(names)}: {why}" for why, names in methods.items())
    yield from _failure_notes(plan, search, {*arrived, *ended})


def _failure_notes(plan: Plan, search: MethodSearch, methods: set[str]) -> Iterator[str]:
    """Yield a note per axis value at which all runs of one of `methods` failed, with the first error."""
    for index in search.indices:
        errors = {trial.arm.variant.method: why for trial, why in search.trials.errors.items() if trial.place == index}
        if failed := [method for method in errors if method in methods - {*plan.methods(index)}]:
            yield f"failed{plan.axis.at([index])}: {', '.join(failed)}: {errors[failed[0]]}"


def effort_notes(search: MethodSearch, seconds: float) -> Iterator[str]:
    """Yield the plan's number of runs and duration, and warnings about outdated runs and the budget."""
    folders = search.trials.runs.folders
    if old := outdated_runs(folders.values()):
        yield Diagnostic("plan-answer", reuse_warning(old))
    effort = f"effort: {len(folders)} runs in {time_text(seconds)}"
    advice = "the budget cut the search short: repeat the command with a larger one to continue it"
    yield Diagnostic("plan-answer", f"{effort}; {advice}") if search.was_cut_short else effort
