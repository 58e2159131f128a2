"""`timed_as`: each rank runs its program twice, with the large model for the clock and the small one for the values.

The leader runs the large model without values, on the simulated machines and links. Its times and bytes are therefore
those of a run of the model `sized`. The follower trains the small model in zero time, and catches up whenever a leader
ends a step and needs the loss and the models. `replayed` gives it the leader's order of events; `in_step` is for
strategies whose values do not depend on that order, and lets the two models differ in their buckets and fragments.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from psgdsim.sim.ranks.timed.in_step import InStep
from psgdsim.sim.ranks.timed.pairs import Pairs
from psgdsim.sim.ranks.timed.replayed import Replayed

if TYPE_CHECKING:
    from psgdsim.sim.simulation import Simulation


def pairs_for(simulation: Simulation) -> Pairs:
    """Return the coupling of the two models that suits a simulation's strategy and faults."""
    strategy, faults = simulation.experiment.strategy, simulation.experiment.faults
    has_losses = (
        strategy.recovery.survives_loss or strategy.recovery.awaits_lost or any(f.may_lose_ranks for f in faults)
    )
    needs_order = strategy.steps.depends_on_time or has_losses or not strategy.is_lock_step
    return Replayed(simulation) if needs_order else InStep(simulation)
