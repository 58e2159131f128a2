"""Compare runs: a row for each setting, the best first."""

from __future__ import annotations

import itertools
import math
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.file_list import suppress_unless_damaged
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.base.output.wording import cli_or_python, setting_advice
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.data.hold_out import GROUPS_GUESS
from psgdsim.report.compare import groups
from psgdsim.report.compare.budgets import ComparisonBudget, check_budget, parse_budget, score_within, spent_until
from psgdsim.report.compare.plans import PLAN_ORDER_NOTE
from psgdsim.report.compare.privacy import has_different_budgets, spent_epsilon
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY, GroupRanking, Measure, split_groups, varying_keys
from psgdsim.report.compare.resolution import has_range, is_unresolved, other_end, resolution_warnings
from psgdsim.report.compare.speedup import baseline_warnings, baselines_by_mode, runs_in_mode, speedup_measure
from psgdsim.report.compare.statistics import MEASURES, Interval, cost_to_target, mean_interval, summary_number
from psgdsim.report.compare.step_sizes import StepSizes
from psgdsim.report.compare.steps import (
    STEP_MEASURES,
    STEP_TIME,
    UTILISATION,
    is_untrained,
    short_round_notes,
    step_notes,
)
from psgdsim.report.large_models import metrics_owner, model_warnings
from psgdsim.report.metrics import (
    LOSSES,
    METRICS,
    added_metrics,
    best_value,
    check_target,
    first_metric,
    is_evaluated,
    metric_label,
    metric_value,
    recorded_metrics,
    require_metric,
    scenario_target,
    untraced_notes,
)
from psgdsim.report.personal import default_metric, personal_warnings
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.frames import data_frame
from psgdsim.runs.results.progress import is_calibrated, is_emulated, num_models
from psgdsim.runs.results.remarks import read_remarks
from psgdsim.runs.sweeps.table import added_baselines
from psgdsim.scenario.sweep import is_label
from psgdsim.scenario.yaml.scalars import parse_scalar

if TYPE_CHECKING:
    import pandas as pd

CLOSEST: Final = "closest value"
"""The measure for the best value that the metric of a target had during a run."""

OTHER_END: Final = "other end of range"
"""Where evaluations do not resolve the measure that ranks: the earliest time, or the score after the budget."""

TIME_TO: Final = "time to "
SENT_TO: Final = "MB to "
STEPS_TO: Final = "steps to "
TARGET_PREFIXES: Final = (TIME_TO, SENT_TO, STEPS_TO)
"""The keys of the measures that count up to a target begin with these prefixes."""

FAULT_MEASURES: Final = {"efficiency": "efficiency", "lost steps": "lost_steps"}
"""The summary key of each measure for runs that are elastic or may restart."""

MODELS: Final = "models"
ALL_MODELS_SPEEDUP: Final = "speed-up of all models"
"""The measures of runs that train several models at once; `speed-up` and `rows/s` are per model."""

PRINTED_NAMES: Final = {"rows/s": "samples/s", "rows/s ±": "samples/s ±", "chance": "p-value"}

COLUMN_SUFFIXES: Final = ("", " ±", " runs")
"""The suffixes of a measure's column names in a data frame."""


CompareOptions = tuple[float | None, str | None, str | None, str | None]


class Row(NamedTuple):
    """The results of one setting.

    Args:
        settings: the settings that distinguish this row.
        num: the number of runs, one per seed.
        measures: name -> mean and margin. A measure's `num` is smaller if some runs lack the value, such as the time to
            an accuracy that is never reached.
        chance: the p-value of the difference from the best row, in the measure that orders the rows; NaN if
            undefined. Runs are paired by seed if both rows have the same seeds.
    """

    settings: Mapping[str, str]
    num: int
    measures: Mapping[str, Interval]
    chance: float


@dataclass(frozen=True, repr=False)
class RankedTable:
    """The ranked rows of a comparison. Users get the subclass `Comparison`, which documents the attributes."""

    rows: tuple[Row, ...]
    by: str
    remarks: tuple[str, ...] = ()
    unfinished: tuple[int, ...] = ()
    within: tuple[str, ...] = ()
    behind: tuple[bool, ...] = ()
    metric: str | None = None
    metrics_of: str = ""
    unresolved: tuple[bool, ...] = ()
    sources: tuple[groups.Folder, ...] = field(default=(), compare=False)
    options: CompareOptions = field(default=(None, None, None, None), compare=False)
    scenarios: tuple[str, ...] = field(default=(), compare=False)
    tuned: tuple[str, ...] = field(default=(), compare=False)
    untuned: tuple[bool, ...] = ()
    untimed: tuple[bool, ...] = ()
    at: str = ""
    budget: ComparisonBudget | None = field(default=None, compare=False)

    def __fspath__(self) -> str:
        if len(self.sources) != 1:
            raise PsgdsimError(f"expected one folder; got a comparison of {len(self.sources)}")
        return os.fspath(self.sources[0])

    def notes(self) -> list[str]:
        """Return the `remarks`, formatted for printing."""
        return [remark.prefixed("note: ") for remark in with_code("unfair-comparison", self.remarks)]

    @property
    def parts(self) -> list[list[int]]:
        """The indices of the rows of each ranking: one list per value of `within`."""
        values = [[row.settings.get(key) for key in self.within] for row in self.rows]
        return [list(part) for _, part in itertools.groupby(range(len(values)), key=values.__getitem__)]

    def is_ranked(self, row: int) -> bool:
        """Whether the place of a row says anything; for the first of a ranking, whether that is the winner."""
        part = next(part for part in self.parts if row in part)
        rivals = part if row == part[0] else [row]
        return not any(flags[i] for flags in (self.unresolved, self.untuned, self.untimed) if flags for i in rivals)

    def to_pandas(self) -> pd.DataFrame:
        """Return the rows as a data frame: the settings, then each measure's mean, margin and number of runs.

        `rows/s` and `chance` are repeated under their printed names, `samples/s` and `p-value`. If some rows
        are not ranked, the column `ranked` is false for them.
        """
        frame = data_frame(self.records())
        return frame.assign(**{new: frame[old] for old, new in PRINTED_NAMES.items() if old in frame})

    def records(self, chance: str = "chance") -> list[dict[str, object]]:
        """Return the rows of `to_pandas` as dicts, with the p-value under the key `chance`."""
        records: list[dict[str, object]] = []
        has_unranked = any((*self.unresolved, *self.untuned, *self.untimed))
        for i, row in enumerate(self.rows):
            ranked = {"ranked": self.is_ranked(i)} if has_unranked else {}
            measures = {
                name + end: x
                for name, stats in row.measures.items()
                for end, x in zip(COLUMN_SUFFIXES, stats, strict=True)
            }
            settings = {key: value if is_label(key) else parse_scalar(value) for key, value in row.settings.items()}
            records.append({**settings, "runs": row.num, **measures, chance: row.chance, **ranked})
        return records


def compare(
    *folders: groups.Source,
    target: float | None = None,
    best_of: str | None = None,
    target_loss: float | None = None,
    metric: str | None = None,
    by: str | None = None,
    at: str | None = None,
) -> RankedTable:
    """Rank runs and sweeps; runs that differ only in their seed are one row.

    Args:
        folders: runs, sweeps and plans, as results, as folders, or as lists of either. A run beside a sweep joins the
            named setting that it fits, or else appears under its scenario's `name`.
        target: rank by the time to this test accuracy; by default, by the time to the target at which all runs stop,
            or else by the last test accuracy or test loss within `max_time`. Personal models use the mean score over
            clients instead. Runs that train nothing are ranked by the time of a steady step.
        best_of: a key such as `optimizer.learning_rate`; each setting is shown only with its best value of this key.
            Separate several keys with commas, also in `by`.
        target_loss: rank by the time to this test loss; without test samples, to this training loss.
        metric: a column of `evals.csv` or `steps.csv` to use instead of the test accuracy. A column of `steps.csv` is
            averaged over ranks and steps, and smaller values rank first.
        by: a key such as `topology.bandwidth`; the settings are ranked separately for each value of this key.
        at: a time or a size, such as `1 s` or `10 MB`; rank each run by its last model within that time, or before all
            ranks have sent that much.

    Raises:
        PsgdsimError: a folder has no run that completed, no run differs in `best_of` or `by`, or a target or budget
            does not fit.

    Example:
        >>> import psgdsim
        >>> rows = psgdsim.compare("runs/codecs-sweep", target=0.9).rows  # doctest: +SKIP
    """
    sources = groups.source_folders(folders)
    table = compare_runs(groups.read_runs(sources).log_provenance(), target, best_of, target_loss, metric, by, at)
    if target_loss is not None:
        target, metric = target_loss, table.metric
    return replace(table, sources=tuple(sources), options=(target, metric, best_of, by))


def resolve_options(sources: Sequence[groups.Source], options: CompareOptions) -> CompareOptions:
    """Return the options; if none is set and the only source is a comparison, that comparison's options."""
    if len(sources) == 1 and isinstance(sources[0], RankedTable) and all(option is None for option in options):
        return sources[0].options
    return options


def inherited_budget(sources: Sequence[groups.Source]) -> ComparisonBudget | None:
    """Return the budget of `at`, if the only source is a comparison."""
    return sources[0].budget if len(sources) == 1 and isinstance(sources[0], RankedTable) else None


def compare_runs(
    reading: groups.LoadedRuns,
    target: float | None = None,
    best_of: str | None = None,
    target_loss: float | None = None,
    metric: str | None = None,
    by: str | None = None,
    at: str | None = None,
) -> RankedTable:
    """Compare runs that have been read, as `compare` does."""
    if at is not None:
        if target is not None or target_loss is not None:
            raise PsgdsimError("expected a target, which ranks by time, or at, which ranks by score; got both")
        reading = reading._replace(budget=parse_budget(at))
    runs, plan = reading.runs, reading.plan
    by = by or (plan.varied_key if plan else None)
    if target_loss is None:
        metric, target = default_target(reading, metric, target)
    tuned, within = parse_grouping_keys(runs, best_of, by)
    ranking, measures, name = _build_ranking(reading, target, target_loss, metric)
    measures |= _scaling_measures(runs)
    if any(has_range(ranking, group) for group in ranking.ranked):
        measures[OTHER_END] = partial(other_end, ranking)
    step_sizes = StepSizes(ranking, tuned)
    parts = list(split_groups(ranking.best_of(tuned), within).values())
    answered = plan if plan and (metric, target, by or "") == (plan.metric, plan.target, plan.over) else None
    is_by_bands = answered is not None and any(run.result.summary.get("timed_as") for run in runs)
    if answered and is_by_bands:
        parts = [sorted(part, key=lambda group: answered.run_position(group.runs[0].folder)) for part in parts]
    pairs = [(group, part[0]) for part in parts for group in part]
    chosen = [group for group, best in pairs if tuned or group is best]
    edges = [line for key in tuned or {LEARNING_RATE_KEY} - {*within} for line in ranking.edge_warnings(chosen, key)]
    behind = list(itertools.starmap(ranking.is_behind, pairs))
    if answered:  # the plan ran poor candidates with a single seed
        behind = [group is not best and group.runs[0].folder.name not in answered.best for group, best in pairs]
    return RankedTable(
        tuple(_build_row(group, measures, ranking.p_value(group, best)) for group, best in pairs),
        name,
        (
            *reading.warnings,
            *with_code("comparison-method", [PLAN_ORDER_NOTE] if is_by_bands else []),
            *with_code("unfair-comparison", _comparison_warnings(runs, ranking)),
            *with_code("untuned-setting", edges),
            *with_code("untuned-setting", step_sizes.warnings(parts)),
            *with_code("rare-evaluations", resolution_warnings(ranking, pairs)),
            *with_code("comparison-method", _epsilon_warnings(parts)),
            *with_code("diverged", _late_divergences(ranking, [group for group, _ in pairs])),
        ),
        tuple(ranking.num_unfinished(group) for group, _ in pairs),
        within,
        tuple(behind),
        ranking.metric,
        metrics_owner(run.result.summary for run in runs),
        tuple(is_unresolved(ranking, group, best) for group, best in pairs),
        scenarios=tuple(str(group.runs[0].summary["scenario"]) for group, _ in pairs),
        tuned=tuned,
        untuned=tuple(itertools.starmap(step_sizes.is_untuned, pairs)),
        untimed=tuple(ranking.is_untimed(group) for group, _ in pairs),
        at=_budget_text(ranking),
        budget=reading.budget,
    )


def default_target(
    reading: groups.LoadedRuns, metric: str | None, target: float | None
) -> tuple[str | None, float | None]:
    """Return the metric and the target; by default those at which the runs stop, whose final scores are alike."""
    if target is not None or reading.budget is not None:
        return metric, target
    plan = reading.plan
    stop = (plan.metric, plan.target) if plan else scenario_target(run.result for run in reading.runs)
    return stop if stop is not None and metric in (None, stop[0]) else (metric, None)


def _budget_text(ranking: GroupRanking) -> str:
    """Return the budget at which runs are ranked; empty if there is none."""
    budgets = {ranking.budget(run.result) for run in ranking.reading.runs} - {None}
    return "max_time" if len(budgets) > 1 else str(next(iter(budgets), ""))


def _epsilon_warnings(parts: Sequence[Sequence[groups.SeedGroup]]) -> Iterator[str]:
    if any(has_different_budgets(spent_epsilon(group.runs[0]) for group in part) for part in parts):
        plot = cli_or_python("`psgdsim plot --x epsilon`", 'plot(x="epsilon")')
        yield f"the settings spend different epsilons, so the first need not be the best; see {plot}"


def _late_divergences(ranking: GroupRanking, shown: Sequence[groups.SeedGroup]) -> Iterator[str]:
    """Yield a warning for each setting whose time to the target hides a later divergence."""
    if ranking.target is None:
        return
    for group in shown:
        reached = [run for run in group.runs if math.isfinite(ranking.seconds(run))]
        if any(read_remarks(run.summary, "diverged") for run in reached):
            yield f"{group.name}: a run reached the target, but then diverged"


def _scaling_measures(runs: Sequence[groups.LabelledRun]) -> dict[str, Measure]:
    """Return the number of models if a run has several, and the speed-ups if the runs have a baseline."""
    has_models = any(num_models(run.result) > 1 for run in runs)
    measures: dict[str, Measure] = {MODELS: num_models} if has_models else {}
    if len({run.result.summary[groups.WORLD_SIZE] for run in runs}) > 1 or added_baselines(run.result for run in runs):
        with suppress_unless_damaged():
            units = baselines_by_mode(runs)
            measures["speed-up"] = speedup_measure(units)
            if has_models:
                measures[ALL_MODELS_SPEEDUP] = speedup_measure(units, all_models=True)
    return measures


def parse_grouping_keys(
    runs: Sequence[groups.LabelledRun], best_of: str | None, by: str | None
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the keys of `best_of` and `by`; raise `PsgdsimError` if the keys overlap or do not fit the runs."""
    tuned, within = varying_keys(runs, "best_of", best_of), varying_keys(runs, "by", by)
    if both := {*tuned} & {*within}:
        raise PsgdsimError(f"by: expected other keys than those of best_of; got {both.pop()!r} for both")
    return tuned, within


def _comparison_warnings(runs: Sequence[groups.LabelledRun], ranking: GroupRanking) -> Iterator[str]:
    states = {run.result.summary.get("model_state") for run in runs} - {None}
    if "recomputed" in states and len(states) > 1:
        yield "some runs are evaluated with running means, which lag, and some not: give all models one `state`"
    if ranking.metric is not None and any(num_models(run.result) > 1 for run in runs):
        yield Diagnostic(
            "comparison-method",
            "a run with several models has their mean metrics over seeds, and the throughput of one",
        )
    real = [run.result for run in runs_in_mode(runs, "real")]
    if runs_in_mode(runs, "sim") and not all(is_emulated(result) or is_calibrated(result) for result in real):
        yield (
            "the real runs have the speed of their machines, not the scenario's topology and compute; "
            f"{setting_advice('real.emulate', 'user')} gives them those"
        )
    if len({run.result.summary[groups.WORLD_SIZE] for run in runs}) > 1:
        yield from with_code("no-baseline", baseline_warnings(runs))
    if ranking.metric is None and all(is_untrained(run.result) for run in runs):
        yield from with_code("comparison-method", step_notes([run.result for run in runs]))
    elif ranking.target is None:
        yield from with_code("comparison-method", short_round_notes(run.result for run in runs))
    else:
        yield from with_code("comparison-method", untraced_notes(run.result for run in runs))
    yield from with_code("personal-models", personal_warnings([run.result for run in runs], ranking.metric))
    yield from model_warnings(run.result.summary for run in runs)
    if len({_holds_out_groups(run.result) for run in runs}) > 1:
        yield "some runs are tested on new groups, and others on new rows of known groups: give all one data.hold_out"


def _holds_out_groups(result: StoredRun) -> bool:
    return any(guess.endswith(GROUPS_GUESS) for guess in result.summary.get("data", {}).get("guesses", ()))


def _build_ranking(
    reading: groups.LoadedRuns, target: float | None, loss: float | None, metric: str | None
) -> tuple[GroupRanking, dict[str, Measure], str]:
    """Return the ranking, the measures to show, and the name of the ranking measure."""
    check_target(target, metric)
    check_target(loss, "test_loss")
    if target is not None and loss is not None:
        raise PsgdsimError("expected a target accuracy or a target loss; got both")
    if metric is not None and loss is not None:
        raise PsgdsimError("expected a metric or a target loss; got both: give the metric's value as the target")
    results = [run.result for run in reading.runs]
    measures = _available_measures(results, metric)
    if loss is not None:
        target, name = loss, f"loss {loss:g}"
        metric = default_metric(results, first_metric(results, LOSSES) or "test_loss")
    elif target is not None:
        metric = metric or default_metric(results, "test_accuracy")
        name = f"{target:g}" if metric == "test_accuracy" else f"{metric} {target:g}"
    elif metric is None and (usual := first_metric(results, ("test_accuracy", "test_loss"))) is not None:
        metric = default_metric(results, usual)
    if reading.budget is not None and target is None:
        check_budget(results, reading.budget)
        if metric is None or (metric in recorded_metrics(results) and not is_evaluated(results, metric)):
            raise PsgdsimError(f"at: expected runs with a score in evals.csv; got {metric or 'runs without one'}")
    if metric is None:
        ranking = GroupRanking(reading, None)
        return ranking, measures | {ranking.fallback_measure: ranking.measure}, ranking.fallback_measure
    require_metric(results, metric, cli_or_python("compare --target-loss", "target_loss="))
    by_bytes = target is not None and reading.plan is not None and reading.plan.objective == "bytes"
    ranking = GroupRanking(reading, metric, target, by_bytes)
    if target is None:
        by = metric_label(metric) if is_evaluated(results, metric) else f"mean {metric}"
        return ranking, measures | _measures_within_budget(ranking, measures) | {by: ranking.measure}, by
    time, sent = f"{TIME_TO}{name} [s]", SENT_TO + name
    to_target = {time: ranking.seconds, sent: ranking.sent, STEPS_TO + name: cost_to_target(target, "step", metric)}
    return ranking, {**to_target, **measures, CLOSEST: partial(best_value, metric=metric)}, sent if by_bytes else time


def _measures_within_budget(ranking: GroupRanking, measures: Mapping[str, Measure]) -> dict[str, Measure]:
    """Return the scores and costs of the model that ranks each run, in place of those of the final model."""
    results, metric = [run.result for run in ranking.reading.runs], str(ranking.metric)
    if not any(map(ranking.budget, results)):
        return {}

    def step(run: StoredRun) -> float:
        budget = ranking.budget(run)
        return float(run.summary["steps"]) if budget is None else score_within(run, metric, budget).step

    columns = {metric_label(name): name for name in (*METRICS, *added_metrics(results))}
    scores = {label: partial(ranking.last_value, metric=name) for label, name in columns.items() if label in measures}
    costs = {"time [s]": spent_until(step, metric, "time"), "sent [MB]": spent_until(step, metric, "bytes")}
    return {**scores, **costs, "steps": step}


def _available_measures(results: Sequence[StoredRun], metric: str | None) -> dict[str, Measure]:
    """Return the measures that the runs have, independent of the ranking."""
    added = [name for name in added_metrics(results) if name == metric or not name.endswith(STATISTIC_SUFFIXES)]
    measures = MEASURES | {name: partial(metric_value, metric=name) for name in added}
    has_no_test_set = first_metric(results, ("test_loss", "train_loss")) == "train_loss"
    if has_no_test_set or any("script" in result.summary for result in results):
        measures[metric_label("train_loss")] = partial(metric_value, metric="train_loss")
    if all(map(is_untrained, results)):
        measures |= {name: STEP_MEASURES[name] for name in (STEP_TIME, UTILISATION)}
    for name, key in FAULT_MEASURES.items():
        if any(key in result.summary for result in results):
            measures[name] = partial(summary_number, key=key)
    return measures


def _build_row(group: groups.SeedGroup, measures: Mapping[str, Measure], chance: float) -> Row:
    intervals = {name: mean_interval(list(map(measure, group.runs))) for name, measure in measures.items()}
    return Row(group.settings, len(group.runs), intervals, chance)
