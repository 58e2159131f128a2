"""Before a run, reject a scenario that certainly does not fit into this machine's memory."""

from __future__ import annotations

from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.system.limits import machine_memory
from psgdsim.scenario.schema import Scenario

FLOAT32_NBYTES: Final = 4


def least_memory(scenario: Scenario) -> float:
    """Return a lower bound on the size of a run's arrays [byte], without loading the data."""
    if not scenario.model.build().has_values:
        return 0.0
    return (_num_models(scenario) + 1) * FLOAT32_NBYTES * float(scenario.model.build().least_values)


def _num_models(scenario: Scenario) -> int:
    is_alone = scenario.strategy.build().is_replicated or scenario.real.processes == "manual"
    return 1 if is_alone else scenario.world_size


def check_memory(scenario: Scenario, nbytes: float | None = None) -> None:
    """Reject a scenario whose model and one gradient do not fit into memory.

    Args:
        scenario: the scenario to check.
        nbytes: the size of the model's parameters; None to use a lower bound that needs no data.

    Raises:
        ScenarioError: the run needs more memory than this machine has.
    """
    if nbytes is None:
        nbytes = FLOAT32_NBYTES * scenario.model.build().least_values
    num = _num_models(scenario)
    available = machine_memory()
    if (num + 1) * nbytes > available:
        copies = "" if num == 1 else f"{num} models of "
        raise ScenarioError(
            f"scenario {scenario.name!r}: model {scenario.model.kind!r} does not fit into this machine's memory of "
            f"{available / 1e9:.3g} GB: {copies}{nbytes / 1e9:.3g} GB, and a gradient of that size"
        )
