"""Checks across a scenario's fields, and for combinations of parts that would not train as described."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from pydantic import BaseModel

from psgdsim.base.errors import name_hint
from psgdsim.core.metrics.base import RESERVED_NAMES, STANDARD_GOALS, Goal, Metric
from psgdsim.core.metrics.measures import MetricSet
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.privacy import EPSILON_COLUMN
from psgdsim.models.base import Model, StateMode
from psgdsim.models.sized import transformer_shape
from psgdsim.scenario.codec_facts import declared_facts
from psgdsim.scenario.fields import ScenarioFields
from psgdsim.scenario.site_keys import site_conflicts
from psgdsim.scenario.yaml.document import KeyPath


def field_conflicts(values: Mapping[str, Any]) -> list[tuple[KeyPath, str]]:
    """Return the conflicts between a scenario's plain fields, valid or not, where absent ones count as null.

    Returns:
        The offending path and the message for each problem.
    """
    return [*_batch_conflicts(values), *_stop_conflicts(values)]


def _batch_conflicts(values: Mapping[str, Any]) -> Iterator[tuple[KeyPath, str]]:
    rows, global_rows, ranks = (values.get(key) for key in ("batch_size", "global_batch_size", "world_size"))
    if rows is not None and global_rows is not None:
        yield ("global_batch_size",), "expected either batch_size or global_batch_size; got both"
    if rows is None and global_rows is None and values.get("script") is None:
        yield (
            ("batch_size",),
            "required: samples per rank and step (or global_batch_size: samples per step over all ranks)",
        )
    if isinstance(global_rows, int) and isinstance(ranks, int) and 0 < global_rows < ranks:
        yield ("global_batch_size",), f"expected at least one sample per rank, {ranks}; got {global_rows}"


def _stop_conflicts(values: Mapping[str, Any]) -> Iterator[tuple[KeyPath, str]]:
    has_stop = any(values.get(key) is not None for key in ("epochs", "max_steps", "max_time", "script"))
    targets = [key for key in ("target_accuracy", "target") if values.get(key) is not None]
    evaluate = values.get("evaluate")
    every = evaluate.get("every", "") if isinstance(evaluate, Mapping) else getattr(evaluate, "every", "")
    if len(targets) > 1:
        yield ("target",), "expected either target or target_accuracy; got both: set one of them to null"
    target = dict(values["target"]) if isinstance(values.get("target"), Mapping | BaseModel) else None
    if target is not None and target.get("value") is None and target.get("patience") is None:
        yield ("target", "value"), "required: the value that ends the run, unless there is a patience"
    if not has_stop and not targets:
        yield ("epochs",), "required: when to stop; give epochs, max_steps or max_time"
    if not has_stop and targets:
        yield ((targets[0],), "needs a bound for a run that never gets there: epochs, max_steps or max_time")
    if targets and every is None:
        yield (("evaluate",), f"{targets[0]} needs evaluations that look for it, such as {{every: 1 epoch}}; got null")


def part_conflicts(scenario: ScenarioFields) -> Iterator[tuple[KeyPath, str]]:
    """Yield the offending path and the message for each conflict between a scenario's parts."""
    if scenario.model.build().facts.of_optimizer is None:
        yield from optimizer_conflicts(scenario, scenario.optimizer.build(), repr(scenario.optimizer.kind))
    yield from site_conflicts(scenario)
    yield from _model_conflicts(scenario)
    yield from _timed_as_conflicts(scenario)
    yield from evaluation_conflicts(scenario, scenario.model.build())


def optimizer_conflicts(scenario: ScenarioFields, optimizer: Optimizer, name: str) -> Iterator[tuple[KeyPath, str]]:
    """Yield the reasons why the scenario's strategy cannot use an optimizer."""
    strategy = scenario.strategy.build()
    if optimizer.to_average is not None and not strategy.models.evaluates_average:
        yield (
            ("optimizer",),
            f"{name} is evaluated at an average in its state: expected a strategy that reports "
            f"it, such as all_reduce, coded_shuffle or gradient_coding; got {scenario.strategy.kind!r}",
        )
    if strategy.needs.sgd and not optimizer.is_plain_sgd:
        yield (
            ("optimizer",),
            f"expected sgd with strategy {scenario.strategy.kind!r}, which keeps its moments by itself; got {name}",
        )
    if optimizer.is_structured and strategy.models.is_sharded:
        yield ("optimizer",), f"{name} needs whole arrays: expected one server; got {strategy.num_servers}"


def evaluation_conflicts(scenario: ScenarioFields, model: Model) -> Iterator[tuple[KeyPath, str]]:
    """Yield the problems of metrics and criteria; a custom loss is checked once the model is built."""
    if scenario.target_accuracy is not None and not model.has_accuracy:
        hint = "" if model.own_loss is None else "; its loss may return 'accuracy'"
        yield (
            ("target_accuracy",),
            f"needs test samples and a model that classifies; got model {scenario.model.kind!r}{hint}",
        )
    problems = list(_metric_conflicts(scenario, model))
    are_known = model.own_loss is not None or not model.facts.has_own_loss
    yield from problems if problems or not are_known else _criterion_conflicts(scenario, model)


def _model_conflicts(scenario: ScenarioFields) -> Iterator[tuple[KeyPath, str]]:
    model, strategy, kind = scenario.model.build(), scenario.strategy.build(), scenario.model.kind
    if strategy.needs.values and not model.facts.has_values:
        yield (
            ("model",),
            f"expected one with values, because strategy {scenario.strategy.kind!r} reads them; got {kind!r}",
        )
    if strategy.needs.stages and (model.noisy_apply or model.stateful_apply):
        yield (
            ("strategy",),
            "the gradient of a library's module, or of a model with state or dropout cannot be computed in stages",
        )
    if model.has_shared_state:
        for reason in _sharing_obstacles(scenario):
            yield ("model",), f"expected the state 'auto' or 'recomputed'; got 'shared', but {reason}"


def _timed_as_conflicts(scenario: ScenarioFields) -> Iterator[tuple[KeyPath, str]]:
    large = scenario.timed_as
    if large is None:
        return
    compute, codec = scenario.compute, scenario.codec.build()
    reasons = {
        f"model {scenario.model.kind!r}, which does not learn": not scenario.model.build().facts.has_values,
        f"strategy {scenario.strategy.kind!r}, whose messages depend on values": scenario.strategy.build().needs.values,
        f"codec {scenario.codec.kind!r}, whose message sizes depend on values": not codec.has_fixed_size,
        f"compute {compute.kind!r}, which times the small model; use flops or constant": compute.build().is_measured,
    }
    yield from ((("timed_as",), f"expected null with {reason}") for reason, holds in reasons.items() if holds)
    layers, width = transformer_shape(large.parameters, large.layers, large.width)
    if large.parameters < layers * width:
        yield ("timed_as", "parameters"), f"expected at least layers x width, {layers * width}; got {large.parameters}"


def _named_metrics(scenario: ScenarioFields) -> list[tuple[str, Metric]]:
    built = [(spec.kind, spec.build(scenario.seed)) for spec in scenario.evaluate.metrics]
    return [(metric.name or kind, metric) for kind, metric in built]


def build_metric_set(scenario: ScenarioFields, model: Model, *, has_test_samples: bool = True) -> MetricSet:
    """Return the measures of a scenario, without the workers' test samples; personal models are scored per worker."""
    metrics, strategy = dict(_named_metrics(scenario)), scenario.strategy.build()
    loss_goals = {} if model.own_loss is None else model.own_loss.goals
    columns = {f"{split}_{name}": goal for name, goal in loss_goals.items() for split in ("train", "test")}
    of_loss, of_workers = {name: goal for name, goal in columns.items() if name not in STANDARD_GOALS}, []
    if model.scores_clients:
        of_loss = {name: goal for name, goal in of_loss.items() if name.startswith("test_")}
    is_personal = model.scores_clients or strategy.models.is_personal
    can_score = has_test_samples and model.facts.has_values
    scores_own_models = scenario.evaluate.per_worker or (is_personal and can_score)
    if scores_own_models or (scenario.data.sites and can_score):
        of_workers = ["test_loss"] if model.own_loss is None or model.own_loss.has_loss else []
        of_workers += ["test_accuracy"] if model.has_accuracy else []
        of_workers += [name for name in of_loss if name.startswith("test_")]
        of_workers += [name for name, metric in metrics.items() if metric.score is not None]
    have_own_models = not strategy.models.is_replicated and 0 in strategy.counting_ranks(scenario.world_size)
    scores_mean = have_own_models and model.facts.has_values and not is_personal
    have_own_models |= is_personal
    is_wanted = (scores_own_models and bool(of_workers)) or any(metric.needs_replicas for metric in metrics.values())
    needs_replicas, is_private = have_own_models and is_wanted, strategy.updates.privacy is not None
    measures = MetricSet(
        metrics,
        of_workers,
        needs_replicas=needs_replicas,
        scores_mean=scores_mean,
        settings=strategy.models.settings(scenario.world_size),
        of_loss=of_loss,
        is_private=is_private,
    )
    if scenario.data.sites:
        measures = replace(measures, unmerged=_unmerged_columns(measures, model))
    return replace(
        measures, scores_own_models=scenario.evaluate.per_worker and bool(of_workers) and not model.scores_clients
    )


def _unmerged_columns(measures: MetricSet, model: Model) -> tuple[str, ...]:
    """Return the columns that sums from sites do not give; of a user's `evaluate`, only loss and accuracy are means."""
    unmerged = [name for name, metric in measures.metrics.items() if not metric.is_mergeable]
    if model.own_loss is not None and model.own_loss.is_whole and not model.scores_clients:
        unmerged += [name for name in measures.of_loss if name != "train_accuracy"]
    return tuple(unmerged)


def metric_goals(scenario: ScenarioFields, model: Model) -> dict[str, Goal]:
    """Return the goal of each metric in a scenario's evaluations."""
    return {**STANDARD_GOALS, **build_metric_set(scenario, model).goals}


def _metric_conflicts(scenario: ScenarioFields, model: Model) -> Iterator[tuple[KeyPath, str]]:
    kind, evaluate = scenario.model.kind, scenario.evaluate
    if not model.facts.has_values:
        asked: dict[KeyPath, Any] = {
            ("evaluate", key): getattr(evaluate, key) for key in ("metrics", "per_worker", "keep_best")
        }
        asked |= {("target",): scenario.target, ("max_steps",): scenario.max_steps == 0}
        yield from ((path, f"model {kind!r} has no values to evaluate") for path, value in asked.items() if value)
        return
    measures = build_metric_set(scenario, model)
    taken = {
        *RESERVED_NAMES,
        *measures.of_loss,
        *(name + suffix for name in measures.of_workers for suffix in STATISTIC_SUFFIXES),
    }
    taken |= {EPSILON_COLUMN} if measures.is_private else set()
    for i, (name, metric) in enumerate(_named_metrics(scenario)):
        path = "evaluate", "metrics", i
        if name in taken:
            yield path, f"the column {name!r} is taken; give this metric another one, such as name: {name}_2"
        taken.add(name)
        if metric.score is not None and (model.facts.has_own_loss or model.own_loss is not None):
            yield path, f"{name} needs the outputs of model {kind!r}, which only its loss sees; return it from loss="
        elif metric.needs_classes and model.is_correct is None:
            yield path, f"{name} needs a model that classifies; got model {kind!r}"
        try:
            if metric.check is not None:
                metric.check(model)
        except ValueError as error:
            yield path, f"{name} with model {kind!r}: {error}"


def _criterion_conflicts(scenario: ScenarioFields, model: Model) -> Iterator[tuple[KeyPath, str]]:
    """Yield the keys that name a metric which the evaluations do not have."""
    target = None if scenario.target is None else scenario.target.metric
    for path, name in ((("target", "metric"), target), (("evaluate", "keep_best"), scenario.evaluate.keep_best)):
        if name is not None and name not in metric_goals(scenario, model):
            hint = name_hint(name, metric_goals(scenario, model))
            yield path, f"expected a column of evals.csv, which evaluate.metrics can add; got {name!r}; {hint}"
        elif name == EPSILON_COLUMN and path[0] == "evaluate" and build_metric_set(scenario, model).is_private:
            yield path, "expected a metric of the model, such as test_loss; got epsilon, which only grows"
        elif name == "test_accuracy" and not model.has_accuracy:
            yield path, f"test_accuracy needs a model that classifies; got model {scenario.model.kind!r}"


def resolve_auto_state(scenario: ScenarioFields) -> StateMode:
    """Resolve a model's `auto` state: follow the strategy, unless another part prevents sharing."""
    is_averaged = scenario.strategy.build().models.averages_state and scenario.codec.build().is_identity
    is_honest = all(fault.build().is_honest for fault in scenario.faults)
    return "shared" if is_averaged and is_honest and not _sharing_obstacles(scenario) else "recomputed"


def _sharing_obstacles(scenario: ScenarioFields) -> list[str]:
    """Return the reasons why a model's state cannot be sent with its parameters."""
    optimizer, codec = scenario.optimizer, scenario.codec
    is_sharded = scenario.strategy.build().models.is_sharded
    reasons = {
        "servers that each have a shard cannot tell it from the parameters": is_sharded,
        f"it is not that of the average at which {optimizer.kind!r} is evaluated": optimizer.build().to_average,
        f"codec {codec.kind!r} would distort it": not declared_facts(codec).suits_state,
    }
    return [reason for reason, holds in reasons.items() if holds]
