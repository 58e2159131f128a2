"""Refuse the keys of a strategy that cannot act, given its other keys."""

from __future__ import annotations

from collections.abc import Mapping

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, parameters_model
from psgdsim.scenario.yaml.writer import as_yaml


def changed_keys(spec: PartSpec) -> list[str]:
    """Return the parameters of a part that differ from their defaults."""
    fields = parameters_model(spec.part).model_fields
    return [name for name, value in spec.parameters.items() if name in fields and value != fields[name].default]


def idle_strategy_keys(scenario: Scenario) -> list[str]:
    """Return the strategy's parameters that are set, but cannot act."""
    reasons = scenario.strategy.build().needs.idle_keys
    return [name for name in changed_keys(scenario.strategy) if name in reasons]


def check_strategy_keys(scenario: Scenario, reasons: Mapping[str, str] | None = None) -> None:
    """Raise `ScenarioError` if one of some idle parameters is set; by default, of those that the strategy declares."""
    strategy = scenario.strategy
    reasons = strategy.build().needs.idle_keys if reasons is None else reasons
    for name in changed_keys(strategy):
        if name in reasons:
            value = as_yaml(strategy.document()[name])
            raise ScenarioError(f"strategy.{name} has no effect {reasons[name]}; got {value}; remove it")
