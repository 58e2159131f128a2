"""Small simulated training runs without a run folder, used by the strategy checks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from psgdsim.base.lazy import jax, np
from psgdsim.core.trace import Outcome
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim.run import run_sim
from psgdsim.sim.simulation import Simulation

APART: Final[dict[str, Any]] = {
    "model": {"kind": "quadratic", "dim": 4, "noise": 50.0},
    "batch_size": 1,
    "optimizer": {
        "kind": "sgd",
        "learning_rate": 0.1,
        "schedule": {"kind": "step_decay", "every_steps": 1, "factor": 1e-12},
    },
}
"""Scenario keys with which noise separates the ranks in the first step; later steps only mix the models."""


def run_scenario(scenario: Mapping[str, Any] | Experiment) -> Outcome:
    """Run a scenario, or an experiment built from one.

    Raises:
        PsgdsimError: the run fails.
    """
    outcome = run_sim(scenario if isinstance(scenario, Experiment) else build(from_dict(scenario)))
    if outcome.error is not None:
        raise outcome.error
    return outcome


def run_ranks(scenario: Mapping[str, Any]) -> tuple[np.ndarray, Outcome]:
    """Run a scenario; return each rank's final parameters, `(rank, parameter)`, and the outcome.

    Raises:
        PsgdsimError: the run fails.
    """
    simulation = Simulation(build(from_dict(scenario)))
    outcome = simulation.run()
    if outcome.error is not None:
        raise outcome.error
    return np.stack([vector_of(node.models[0]) for node in simulation.nodes]), outcome


def vector_of(values: Any) -> np.ndarray:
    """Flatten values of an exact simulation, such as a rank's parameters, into one vector."""
    return np.concatenate([np.ravel(leaf.numbers) for leaf in jax.tree.leaves(values)])
