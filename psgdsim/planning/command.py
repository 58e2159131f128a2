"""Make a plan: settle the target, run the search, and write the answer."""

from __future__ import annotations

import functools
import math
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from decimal import ROUND_CEILING, ROUND_FLOOR, Context
from pathlib import Path
from typing import Any, Final

from psgdsim import scenario
from psgdsim.base import units
from psgdsim.base.errors import PsgdsimError, ScenarioError, nearest
from psgdsim.base.io.csv_files import table_text
from psgdsim.base.log import logger, messages_to
from psgdsim.core.metrics.base import GOALS, Criterion, metrics
from psgdsim.models.base import Model
from psgdsim.planning import text
from psgdsim.planning.answer import Plan, points_of
from psgdsim.planning.axis import Axis, read_axis
from psgdsim.planning.methods import SHORTLIST, Variant, merged, of_sweep
from psgdsim.planning.search import Objective, Search
from psgdsim.planning.trials import Arm, Trial, Trials
from psgdsim.report.compare.plans import ANSWER, is_plan
from psgdsim.report.compare.ranking import RATE
from psgdsim.report.units import time_text
from psgdsim.runs.results import write_text
from psgdsim.runs.sweeps.executors import fitting, use_executor
from psgdsim.runs.sweeps.outdated import outdated_runs, reuse_warning
from psgdsim.runs.sweeps.plan import Source, as_assignments
from psgdsim.runs.sweeps.run import session
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import build
from psgdsim.scenario.objects import Data, WithObjects, given_objects
from psgdsim.scenario.privacy import ends_at_epsilon
from psgdsim.scenario.schema import PLANNED, STOP_RULES
from psgdsim.scenario.sweep import as_yaml, read_assignments
from psgdsim.scenario.yaml.reader import parse
from psgdsim.scenario.yaml.writer import write

NUM_EVALUATIONS: Final = 50
EVALUATED_ROWS: Final = 1000
"""The number of evaluations in the scenario's steps, and their samples, unless the scenario sets `evaluate`."""

SEARCH_SHARE: Final = 0.7
"""After this share of the budget, no new candidate or seed is begun."""


def plan(
    source: Source,
    over: Mapping[str, str | Sequence[Any]] | None = None,
    *,
    model: Model | None = None,
    data: Data | None = None,
    target_loss: float | None = None,
    target: float | None = None,
    metric: str | None = None,
    minimise: Objective = "time",
    budget: str | float | None = None,
    seeds: int = 3,
    overrides: Sequence[str] = (),
    out: str | os.PathLike[str] | None = None,
    jobs: int | None = None,
    executor: str = "local",
    recompute_old: bool = False,
    announce: Callable[[str], None] | None = None,
) -> Plan:
    """Find the method that reaches a target first, in simulation, for each value of a setting.

    It tunes a shortlist of methods, or the scenario's own `sweep`. All runs are kept in one sweep's folder, so the same
    call continues an interrupted plan.

    Args:
        source: a scenario, as in `sweep`. No run is longer than its `max_steps` or `epochs`.
        over: one key with its values or a range, such as `{"topology.bandwidth": "10 Mbit/s..10 Gbit/s"}`.
        model: as in `sweep`.
        data: likewise.
        target_loss: the test loss to reach.
        target: the value of `metric` to reach. Without a target here or in the scenario, it is what all-reduce reaches
            with the scenario's learning rate, and runs may be twice as long.
        metric: a column of `evals.csv`, or a registered metric; by default the test accuracy with `target`, and
            otherwise the test loss.
        minimise: `time`, or `bytes` sent.
        budget: the approximate limit on the plan's own wall-clock time, such as `"10 min"`, or in seconds.
        seeds: the number of seeds that confirm the finalists.
        overrides: changes to the scenario, as in `run`.
        out: the folder; by default `runs/NAME-plan`.
        jobs: as in `sweep`.
        executor: likewise.
        recompute_old: likewise.
        announce: called with a line for each stage of the search.

    Raises:
        PsgdsimError: an argument or the scenario is not valid, or all-reduce cannot run it.

    Example:
        >>> import psgdsim
        >>> found = psgdsim.plan("ring_8nodes", {"topology.bandwidth": "1 Mbit/s..1 Gbit/s"})  # doctest: +SKIP
        >>> print(found)  # doctest: +SKIP
    """
    started, limit, axis = time.monotonic(), _seconds(budget), _axis(over or {})
    _check(target_loss, target, metric, minimise, seeds)
    source = WithObjects(source, given_objects(model, data))
    base = scenario.read(source, overrides)
    if target_loss is not None:
        metric, target = "test_loss", target_loss
    metric, target = _target_of(base, metric, target)
    notes = list(source.notes)
    common, criterion, steps = _common(source, base, read_assignments(overrides), metric, notes)
    variants = _shortlist(base) if base.sweep is None else of_sweep(base.sweep, axis.key)
    _check_axis(source, merged(common, variants[0].setting), axis)
    folder = Path("runs") / f"{base.name}-plan" if out is None else Path(out)
    with (
        messages_to(announce),
        use_executor(executor) as place,
        session(
            folder, "sim", fitting(place, source.objects, "sim", jobs), jobs, is_quiet=True, recompute_old=recompute_old
        ) as run,
    ):
        if not is_plan(folder):
            write_text(folder / ANSWER, "the plan has not ended; repeat its command to continue it\n")
        trials = Trials(source, common, axis, folder, run)
        search = Search(trials, criterion, steps, minimise, lambda: time.monotonic() - started > SEARCH_SHARE * limit)
        target = _explore(search, variants, target, seeds, notes)
        points = tuple(points_of(search))
    found = Plan(folder, _in_words(base, criterion, target), minimise, axis, points, variants[0].method)
    notes += _omissions(search, found)
    if old := outdated_runs(trials.folders):
        notes.append(reuse_warning(old))
    notes.append(f"effort: {trials.num_runs} runs in {time_text(time.monotonic() - started)}")
    if search.was_late:
        notes[-1] += "; the budget cut the search short: repeat the command to continue it"
    found = replace(found, notes=tuple(notes), samples=trials.samples)
    _write(found, source, base)
    return found


def _shortlist(base: Scenario) -> list[Variant]:
    """Return the built-in variants, without float16 for a large model that has 16 bits already."""
    has_16_bits = base.timed_as is not None and base.timed_as.dtype != "float32"
    return [each for each in SHORTLIST if not (has_16_bits and each.method == "float16")]


def _explore(search: Search, variants: Sequence[Variant], target: float | None, seeds: int, notes: list[str]) -> float:
    """Run all stages of a search, and return its target; the first variant is the baseline."""
    trials, criterion, baseline = search.trials, search.criterion, variants[0]
    search.admit([baseline])
    middle = len(search.indices) // 2
    plain = Trial(Arm(baseline, search.scenario(baseline, middle).optimizer.build().learning_rate), middle)
    if target is None:
        logger.info("running all-reduce, for a target")
        trials.advance({plain: search.horizon}, criterion, is_final=True)
        target = _reached(trials, plain, criterion)
        notes.append(f"the target is what all-reduce reaches in {search.horizon} steps at the scenario's learning rate")
        search.horizon *= 2
    trials.aim(as_yaml({"metric": criterion.metric, "value": target}), search.horizon)
    search.tune([baseline], search.horizon // 4)
    best = search.best(baseline, middle)
    first_steps = (search.horizon // 2 if best is None else trials[search.trial(best, middle)].steps) // 2
    search.tune(search.admit(each for each in variants if each != baseline and not each.is_reserve), first_steps)
    search.widen(variants, first_steps)
    search.look_again()
    search.confirm(baseline, seeds)
    if not any(progress.run for progress in trials.progress.values()):
        raise PsgdsimError(f"every run failed: {next(iter(trials.errors.values()))}")
    return target


def _reached(trials: Trials, trial: Trial, criterion: Criterion) -> float:
    """Return a trial's best value, rounded to three digits that it has reached."""
    merit = trials[trial].merit
    if not math.isfinite(merit):
        why = trials.errors.get(trial, f"it has no finite {criterion.metric}")
        raise PsgdsimError(f"expected a target, because all-reduce reaches none: {why}")
    is_max = criterion.goal == "max"
    return float(Context(3, ROUND_FLOOR if is_max else ROUND_CEILING).create_decimal(merit if is_max else -merit))


# --- the arguments --------------------------------------------------------------------------------------------


def _seconds(budget: str | float | None) -> float:
    try:
        seconds = math.inf if budget is None else units.TIME.parse(budget) if isinstance(budget, str) else budget
    except ValueError as error:
        raise ScenarioError(f"budget: {error}") from None
    if not seconds > 0:
        raise ScenarioError(f"budget: expected a positive time, such as 10min; got {budget}")
    return seconds


def _axis(over: Mapping[str, str | Sequence[Any]]) -> Axis:
    if len(over) > 1:
        raise ScenarioError(f"over: expected one key; got {', '.join(over)}")
    for key, values in over.items():
        if key == RATE or key.partition(".")[0] in PLANNED:
            raise ScenarioError(f"over: expected a key that the plan does not choose, such as world_size; got {key}")
        return read_axis(key, values)
    return Axis()


def _check_axis(source: Source, baseline: Mapping[str, str], axis: Axis) -> None:
    """Raise `ScenarioError` unless the baseline is a valid scenario at each value of the axis."""
    try:
        for index in range(len(axis.values)):
            scenario.read(source, as_assignments(merged(baseline, axis.setting(index))))
    except ScenarioError as error:
        why = str(error).partition("\n")[0]
        raise ScenarioError(why.replace(f"--set {axis.key}", f"over {axis.key}") if axis.key else why) from None


def _check(target_loss: float | None, target: float | None, metric: str | None, minimise: str, seeds: int) -> None:
    if target_loss is not None and (target is not None or metric is not None):
        raise ScenarioError("expected either a target loss, or a target with its metric; got both")
    if not math.isfinite(value := target_loss or target or 0):
        raise ScenarioError(f"target: expected a finite number; got {value}")
    if target is not None and metric is None and not 0 < target <= 1:
        raise ScenarioError(f"target: expected a test accuracy above 0 and up to 1, or a metric; got {target:g}")
    if minimise not in ("time", "bytes"):
        raise ScenarioError(f"minimise: expected time or bytes; got {minimise!r}")
    if seeds < 1:
        raise ScenarioError(f"seeds: expected at least 1; got {seeds}")


def _target_of(base: Scenario, metric: str | None, target: float | None) -> tuple[str | None, float | None]:
    """Return the metric and the value that the arguments say, or else the scenario."""
    if target is not None:
        return metric or "test_accuracy", target
    if base.target is not None and not ends_at_epsilon(base) and metric in (None, base.target.metric):
        return base.target.metric, base.target.value
    if base.target_accuracy is not None and metric in (None, "test_accuracy"):
        return "test_accuracy", base.target_accuracy
    return metric, None


def _common(
    source: Source, base: Scenario, given: dict[str, str], metric: str | None, notes: list[str]
) -> tuple[dict[str, str], Criterion, int]:
    """Return the changes to the scenario that all runs have, the criterion, and the scenario's number of steps."""
    if not base.model.build().has_values:
        raise ScenarioError(
            f"model: expected one that learns, with timed_as for the large one; got {base.model.kind!r}"
        )
    early_stops = sorted(STOP_RULES - {"epochs", "max_steps"})
    common = merged(given, dict.fromkeys(("sweep", *early_stops, "checkpoint"), "null"))
    if base.max_time is not None:
        notes.append("max_time is ignored: a run ends at the target or after its steps")
    if base.target is not None and base.target.patience is not None:
        notes.append("target.patience is ignored: a run ends at the target or after its steps")
    listed = base.model_dump(mode="json")["evaluate"]["metrics"]
    if metric and metric in metrics and metric not in [each.kind for each in base.evaluate.metrics]:
        common["evaluate.metrics"] = as_yaml([*listed, metric])
    if not (base.max_steps or base.epochs):
        raise ScenarioError("max_steps: expected the most steps that a method may take, or epochs; got neither")
    task = build(scenario.read(source, as_assignments(common)), is_timed=False).task
    goals, steps = {**GOALS, **task.measures.goals}, int(task.schedule.last_step)
    metric = metric or ("test_loss" if len(task.dataset.test_inputs) else "train_loss")
    if metric not in goals:
        raise ScenarioError(
            f"metric: unknown metric {metric!r}; {nearest(metric, [*goals, *(m.name for m in metrics)])}"
        )
    every = task.schedule.evaluate_every
    if every is None or base.evaluate.every == type(base.evaluate)().every:
        every = math.ceil(steps / NUM_EVALUATIONS)
        common["evaluate.max_rows"] = str(rows := base.evaluate.max_rows or EVALUATED_ROWS)
        interval = f"{every} steps" if every > 1 else "step"
        notes.append(f"evaluated every {interval} on up to {rows:,} samples; evaluate.every changes that")
    common |= {"evaluate.every": f"{every} steps", "epochs": "null", "max_steps": str(steps)}
    return common, Criterion(metric, goals[metric]), steps


# --- the answer -----------------------------------------------------------------------------------------------


def _in_words(base: Scenario, criterion: Criterion, target: float) -> str:
    words = f"{criterion.metric} {'≥' if criterion.goal == 'max' else '≤'} {target:g}"
    timed_as = base.timed_as
    return words if timed_as is None else f"{words} of the small model, timed as {timed_as.parameters:,} parameters"


def _omissions(search: Search, found: Plan) -> Iterator[str]:
    tried = dict.fromkeys(variant.method for variant in search.variants)
    missed = [method for method in tried if not any(method in points for points in found.points)]
    failed = {}
    for method in missed:
        own = [trial for trial in search.trials.progress if trial.arm.variant.method == method]
        if all(trial in search.trials.errors for trial in own):
            failed[method] = search.trials.errors[own[0]]
    if slow := [method for method in missed if method not in failed]:
        yield f"not at the target within {search.horizon} steps: {', '.join(slow)}"
    unfit = {variant.method: why for variant, why in search.left_out.items() if variant.method not in tried}
    yield from (f"left out: {method}: {why}" for method, why in (unfit | failed).items())


def _write(found: Plan, source: Source, base: Scenario) -> None:
    """Write the table, the plot, the text, and the winner at the value that is closest to the scenario's own."""
    from psgdsim.planning.figure import save

    for name in ("winner.yaml", *text.PLOTS):
        (found.folder / name).unlink(missing_ok=True)
    write_text(found.folder / "plan.csv", table_text([], list(text.rows(found))))
    own = functools.reduce(_inside, found.axis.key.split("."), base.model_dump(mode="json"))
    if winner := next(iter(found.points[found.axis.nearest(own)].values()), None):
        _, written = scenario.read_as_written(source, as_assignments(winner.setting))
        keys = {key: value for key, value in parse(written, "").data.items() if value is not None}
        write_text(found.folder / "winner.yaml", f"# {winner.name}: the winner for {found.target}\n{write(keys)}")
    if any(found.points):
        save(found, [found.folder / name for name in text.PLOTS])
    write_text(found.folder / ANSWER, "\n".join(text.all_lines(found)) + "\n")


def _inside(data: Any, key: str) -> Any:
    return data.get(key) if isinstance(data, dict) else None
