"""Refuse a new run whose scenario names an experiment that would not take place.

These checks need the built model. Stored runs are exempt, so that they can be exported and resumed.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from psgdsim.base.errors import ScenarioError, format_count, join_with_and
from psgdsim.base.user_code.content_hash import factory_digest
from psgdsim.base.user_code.functions import code_names
from psgdsim.scenario.building.custom_training import unused_optimizer_keys
from psgdsim.scenario.building.start_checks import check_weights_and_state
from psgdsim.scenario.building.training_checks import check_training
from psgdsim.scenario.disturbances.fault_kinds import ByzantineFault
from psgdsim.scenario.experiment import Experiment, scheduled_parts
from psgdsim.scenario.fitting.idle_keys import changed_keys, check_strategy_keys
from psgdsim.scenario.fitting.parts import check_fit
from psgdsim.scenario.schema import Scenario

_OPTIMIZER_CALLS: Final = frozenset({"apply", "apply_sum", "OwnRounds", "factor", "transform"})
"""The names through which a user's strategy reaches more of the optimizer than its learning rate."""

MIN_CLOCK_TIME: Final = 1e8
"""A trace that begins later, after more than three years, has the times of a clock [s]."""


def check_new_scenario(scenario: Scenario) -> None:
    """Raise `ScenarioError` for what the scenario alone shows, before any data is read."""
    with _naming(scenario):
        check_fit(scenario)


def check_new_experiment(experiment: Experiment) -> None:
    """Raise `ScenarioError` if parts do not fit together, or a key that changes learning cannot act."""
    check_new_scenario(experiment.scenario)
    with _naming(experiment.scenario):
        _check_keys_of_mean(experiment)
        _check_optimizer_keys(experiment)
        _check_bypassed_optimizer(experiment)
        _check_islands(experiment)
        _check_period(experiment)
        _check_lv08(experiment)
        _check_trace_times(experiment)
        check_training(experiment.scenario, experiment.strategy, experiment.task)
        check_weights_and_state(experiment.scenario, experiment.strategy, experiment.task)


@contextmanager
def _naming(scenario: Scenario) -> Iterator[None]:
    try:
        yield
    except ScenarioError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: {error}") from None


def _check_keys_of_mean(experiment: Experiment) -> None:
    if experiment.task.model.server_rule is not None:
        reasons = dict.fromkeys(experiment.strategy.updates.keys_of_mean, "with aggregate=, which replaces the mean")
        check_strategy_keys(experiment.scenario, reasons)


def _check_optimizer_keys(experiment: Experiment) -> None:
    for problem in unused_optimizer_keys(experiment.scenario, experiment.task.model):
        raise ScenarioError(problem)


def _check_bypassed_optimizer(experiment: Experiment) -> None:
    """Refuse the optimizer's kind or other keys if a user's strategy reads only the learning rate."""
    scenario = experiment.scenario
    keys = changed_keys(scenario.optimizer) if scenario.optimizer.build().is_plain_sgd else ["kind"]
    keys = [f"optimizer.{key}" for key in keys if key != "learning_rate"]
    if scenario.strategy.part.is_built_in or not keys or not experiment.task.model.facts.has_values:
        return
    _, functions = factory_digest((experiment.strategy.worker, experiment.strategy.server))
    names = {name for function in functions for name in code_names(function.__code__)}
    if "learning_rate" in names and not names & _OPTIMIZER_CALLS:
        rate = scenario.optimizer.build().learning_rate
        raise ScenarioError(
            f"{join_with_and(keys)} {'has' if len(keys) == 1 else 'have'} no effect: strategy "
            f"{scenario.strategy.kind!r} never calls task.apply; "
            f"write `optimizer: {{kind: sgd, learning_rate: {rate:g}}}`"
        )


def _check_islands(experiment: Experiment) -> None:
    """Refuse byzantine workers that are only a part of an island, whose models would then differ."""
    for i, fault in enumerate(experiment.faults):
        if isinstance(fault, ByzantineFault) and (problem := fault.divided_island(experiment.scenario)):
            raise ScenarioError(f"faults.{i}.{problem}")


def _check_period(experiment: Experiment) -> None:
    """Refuse a period that cannot run: `decoupled_diloco` waits a whole number of steps between two fragments."""
    strategy = experiment.scenario.strategy
    if strategy.kind != "decoupled_diloco":
        return
    period = strategy.parameters["period"]
    num = min(experiment.strategy.updates.fragments, len(experiment.task.backward.leaf_nbytes))
    if period % num:
        raise ScenarioError(
            f"strategy.period: expected a multiple of the {format_count(num, 'fragment')}; got {period}; write "
            f"`strategy.period: {max(num, period - period % num)}`"
        )


def _check_lv08(experiment: Experiment) -> None:
    """Refuse SimGrid's `lv08` for collectives, whose connections stay open."""
    scenario = experiment.scenario
    if scenario.network.tcp != "lv08" or "algorithm" not in scenario.strategy.parameters or scenario.world_size < 2:
        return
    if any(link.latency for link in experiment.topology.build(experiment.num_ranks).links):
        raise ScenarioError(
            f"network.tcp: expected another preset with strategy {scenario.strategy.kind!r}; got lv08, which charges "
            "13 latencies to start a connection for every message of a collective; write `network.tcp: auto`"
        )


def _check_trace_times(experiment: Experiment) -> None:
    """Refuse a trace with the times of a clock, whose first row no run would reach."""
    for place, spec, begin in scheduled_parts(experiment):
        if spec.parameters.get("from_first_row") is False and MIN_CLOCK_TIME < begin < math.inf:
            raise ScenarioError(
                f"{place}: expected a trace whose times count from the start of the run; its first row is at "
                f"{begin:.12g} s; for the times of a clock, write `from_first_row: true`"
            )
