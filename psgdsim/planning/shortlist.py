"""The default methods of a plan whose scenario has no sweep, before inheriting the scenario's keys."""

from __future__ import annotations

from typing import Final

from psgdsim.scenario import Scenario
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.catalogue.entry import IDENTITY, Keys, PlanCandidate, PlanContext
from psgdsim.strategies.catalogue.methods import METHODS

SIGNED_RATE: Final = 0.003
"""DeMo's first learning rate, unless the scenario's optimizer is one like Adam."""

ONE_STEP_BASELINE: Final = PlanCandidate("one-step local SGD", {"kind": "local_sgd", "period": 1})
"""The baseline for a model whose own training code rules out all-reduce."""


def shortlist_entries(base: Scenario) -> list[PlanCandidate]:
    """Return the shortlist for a scenario; the first candidate is the baseline."""
    context = PlanContext(base.world_size, base.strategy.parameters, _sign_optimizer(base), base.timed_as is not None)
    has_clients = is_federated(base)
    candidates: list[PlanCandidate] = []
    for method in METHODS:
        if method.plan and method.plan.is_federated == has_clients:
            plain = PlanCandidate(method.plan.name or method.title, method.strategy, method.codec or IDENTITY)
            candidates += method.plan.variants(plain, context)
    if base.timed_as is not None and base.timed_as.dtype != "float32":  # a cast would save nothing
        return [candidate for candidate in candidates if candidate.codec["kind"] != "cast"]
    return candidates


def is_federated(base: Scenario) -> bool:
    """Whether a scenario's workers are clients that train on local data, which rules out the other methods."""
    strategy: Strategy = base.strategy.build()
    return strategy.steps.has_epochs


def _sign_optimizer(base: Scenario) -> Keys:
    """Return the optimizer for steps by signs: plain SGD at a learning rate that suits Adam; it keeps the schedule."""
    built = base.optimizer.build()
    optimizer = {"kind": "sgd", "learning_rate": SIGNED_RATE}
    if built.is_like_adam:
        optimizer |= {"learning_rate": built.learning_rate, "groups": base.optimizer.document()["groups"]}
    return optimizer
