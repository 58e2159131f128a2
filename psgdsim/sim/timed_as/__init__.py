"""`timed_as`: each rank's program runs twice, with the large model for the clock and the small model for the values.

The timed node runs the large model without values, on the simulated machines and links. Times and bytes are the same as
in a run of the model `sized`. The follower trains the small model in zero time, and catches up whenever a timed node
ends a step and needs the loss and the models. `replay` gives the follower the timed node's order of events. `lock_step`
is for strategies whose values do not depend on that order, and lets the two models differ in buckets and fragments.
Read `coupling` first.
"""

from __future__ import annotations

from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.timed_as.coupling import ModelCoupling
from psgdsim.sim.timed_as.lock_step import LockStepCoupling
from psgdsim.sim.timed_as.replay import ReplayCoupling


def create_coupling(run: NodeContext) -> ModelCoupling:
    """Return the coupling of the two models that suits a simulation's strategy and faults."""
    return ReplayCoupling(run) if run.experiment.needs_order else LockStepCoupling(run)
