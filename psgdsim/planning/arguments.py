"""Check the arguments of a plan, and find the scenario overrides that all runs share."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, SupportsFloat

from psgdsim import scenario
from psgdsim.base import units
from psgdsim.base.errors import ScenarioError, first_line, name_hint, value_errors_as
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.metrics.base import STANDARD_GOALS, MetricCriterion, metrics
from psgdsim.planning.axis import PlanAxis, read_axis
from psgdsim.planning.large_models import check_trainable
from psgdsim.planning.methods import merge_settings
from psgdsim.planning.trials import needless_keys
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY
from psgdsim.report.personal import CLIENT_MEAN_COLUMNS
from psgdsim.runs.sweeps.plan import ScenarioSource, as_assignments, check_seeds
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import ends_at_epsilon
from psgdsim.scenario.building.schedule_lengths import TOTAL_STEPS, schedules_of_run_length
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.reading.spelling import standard_key
from psgdsim.scenario.schema import PLANNED_KEYS, STOP_RULES
from psgdsim.scenario.yaml.writer import as_yaml

NUM_EVALUATIONS: Final = 50
EVALUATED_ROWS: Final = 1000
"""The number of evaluations in the scenario's steps, and the samples of each, unless the scenario sets `evaluate`."""


def read_budget(budget: str | float | None) -> float:
    """Return the limit on the wall-clock time [s]."""
    if budget is None:
        return math.inf
    with value_errors_as(ScenarioError, "budget: "):
        seconds = units.TIME.parse(budget) if isinstance(budget, str) else budget
    if not seconds > 0:
        raise ScenarioError(f"budget: expected a positive time, such as 10min; got {budget}")
    return seconds


def read_over(over: Mapping[str, str | Sequence[Any]]) -> PlanAxis:
    """Return the axis of `over`."""
    if not isinstance(over, Mapping):
        example = {"topology.bandwidth": "1 Mbit/s..1 Gbit/s"}
        raise ScenarioError(f"over: expected a key with its values, such as {example}; got {over!r}")
    if len(over) > 1:
        raise ScenarioError(f"over: expected one key; got {', '.join(over)}")
    for name, values in over.items():
        key = standard_key(name)
        if key == LEARNING_RATE_KEY or key.partition(".")[0] in PLANNED_KEYS:
            raise ScenarioError(f"over: expected a key that the plan does not choose, such as world_size; got {key}")
        return read_axis(key, values)
    return PlanAxis()


def check_axis(source: ScenarioSource, baseline: Mapping[str, str], axis: PlanAxis) -> None:
    """Raise `ScenarioError` unless the baseline is a valid scenario at each value of the axis."""
    try:
        for index in range(len(axis.values)):
            scenario.read(source, as_assignments(merge_settings(baseline, axis.setting(index))))
    except ScenarioError as error:
        why = first_line(error)
        raise ScenarioError(why.replace(override_label(axis.key), f"over {axis.key}") if axis.key else why) from None


def check_arguments(
    target_loss: float | None, target: float | None, metric: str | None, minimise: str, seeds: int
) -> None:
    """Raise `ScenarioError` unless the arguments of `plan` fit together."""
    if target_loss is not None and (target is not None or metric is not None):
        raise ScenarioError("expected either a target loss, or a target with its metric; got both")
    value = target_loss or target or 0
    if not (isinstance(value, SupportsFloat) and math.isfinite(value)):
        raise ScenarioError(f"target: expected a finite number; got {value}")
    if target is not None and metric is None and not 0 < target <= 1:
        raise ScenarioError(f"target: expected a test accuracy above 0 and up to 1, or a metric; got {target:g}")
    if minimise not in ("time", "bytes"):
        raise ScenarioError(f"minimise: expected time or bytes; got {minimise!r}")
    check_seeds(seeds)
    if seeds < 1:
        raise ScenarioError(f"seeds: expected at least 1; got {seeds}")


def resolve_target(base: Scenario, metric: str | None, target: float | None) -> tuple[str | None, float | None]:
    """Return the target's metric and value, from the arguments or else from the scenario."""
    if target is not None:
        return metric or "test_accuracy", target
    if base.target is not None and not ends_at_epsilon(base) and metric in (None, base.target.metric):
        return base.target.metric, base.target.value
    if base.target_accuracy is not None and metric in (None, "test_accuracy"):
        return "test_accuracy", base.target_accuracy
    return metric, None


def common_changes(
    source: ScenarioSource, base: Scenario, changes: dict[str, str], metric: str | None, notes: list[str]
) -> tuple[dict[str, str], MetricCriterion, Experiment]:
    """Return the changes to the scenario that all runs have, the criterion, and the scenario's experiment."""
    check_trainable(base)
    early_stops = sorted(STOP_RULES - {"epochs", "max_steps"})
    common = merge_settings(changes, dict.fromkeys(("sweep", *early_stops, *needless_keys(base)), "null"))
    if base.max_time is not None:
        notes.append("max_time is ignored: a run ends at the target or after its steps")
    if base.target is not None and base.target.patience is not None:
        notes.append("target.patience is ignored: a run ends at the target or after its steps")
    listed = base.model_dump(mode="json")["evaluate"]["metrics"]
    if metric and metric in metrics and metric not in [spec.kind for spec in base.evaluate.metrics]:
        common["evaluate.metrics"] = as_yaml([*listed, metric])
    if not (base.max_steps or base.epochs):
        raise ScenarioError("max_steps: expected the most steps that a method may take, or epochs; got neither")
    experiment = build(scenario.read(source, as_assignments(common)), is_timed=False)
    task = experiment.task
    goals, steps = {**STANDARD_GOALS, **task.measures.goals}, int(task.schedule.last_step)
    metric = metric or ("test_loss" if len(task.dataset.test_inputs) else "train_loss")
    if metric not in goals:
        raise ScenarioError(
            f"metric: unknown metric {metric!r}; {name_hint(metric, [*goals, *(m.name for m in metrics)])}"
        )
    if experiment.strategy.models.is_personal and CLIENT_MEAN_COLUMNS.get(metric) in goals:
        metric = CLIENT_MEAN_COLUMNS[metric]
        notes.append(f"personal models are judged by {metric}, the mean of the clients' scores")
    if task.model.server_rule is not None:
        notes.append("each method has the model's aggregate= in place of its mean, so FedAvg stands for your rule")
    every = task.schedule.evaluate_every
    is_by_time = base.evaluate.seconds is not None
    if is_by_time:  # no one interval suits both the fastest and the slowest of the methods and networks
        notes.append("evaluate.every is ignored, because it is a time: a plan needs steps or epochs")
    if every is None or is_by_time or base.evaluate.every == "auto":
        every = math.ceil(steps / NUM_EVALUATIONS)
        common["evaluate.max_rows"] = str(rows := base.evaluate.max_rows or EVALUATED_ROWS)
        interval = f"{every} steps" if every > 1 else "step"
        evaluations = f"evaluated every {interval} on up to {rows:,} samples; evaluate.every changes that"
        notes.append(Diagnostic("plan-detail", evaluations))
    common |= {f"{key}.{TOTAL_STEPS}": str(steps) for key in schedules_of_run_length(base)}  # probes are shorter
    common |= {"evaluate.every": f"{every} steps", "epochs": "null", "max_steps": str(steps)}
    return common, MetricCriterion(metric, goals[metric]), experiment
