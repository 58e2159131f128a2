"""The steps of the fitting, in their order."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.fitting.feedback import with_one_feedback
from psgdsim.scenario.fitting.idle_keys import check_strategy_keys
from psgdsim.scenario.fitting.lossy_gossip import check_gossip_codec
from psgdsim.scenario.fitting.momentum import with_one_momentum
from psgdsim.scenario.fitting.seeds import with_run_seed
from psgdsim.scenario.fitting.wrappers import check_wrappers
from psgdsim.scenario.schema import Scenario

_STEPS: Final = (with_run_seed, with_one_feedback, with_one_momentum)


def fitted(scenario: Scenario) -> Scenario:
    """Return a scenario with the strategy, the codec and the optimizer that run.

    Parts that `check_fit` refuses stay as they are, because a stored run must open whatever it has combined.
    """
    for step in _STEPS:
        with suppress(ScenarioError):
            scenario = step(scenario)
    return scenario


def check_fit(scenario: Scenario) -> None:
    """Raise `ScenarioError` if the parts of a new run cannot be fitted together, or a strategy's key cannot act."""
    check_gossip_codec(scenario)
    check_strategy_keys(scenario)
    check_wrappers(scenario)
    for step in _STEPS:
        scenario = step(scenario)
