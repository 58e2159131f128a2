"""A plugin with which rank 1 drops its connection to rank 2 after step 3, while both still reach everyone else."""

from __future__ import annotations

import os

from psgdsim.real.worker.node import RealNode

_checkpoint = RealNode.checkpoint


async def _checkpoint_and_drop(node, step, *arguments):
    goes_on = await _checkpoint(node, step, *arguments)
    if step == 3:
        node._mesh.drop(2, "dropped by the test")
    return goes_on


if os.environ.get("PSGDSIM_RANK") == "1":
    RealNode.checkpoint = _checkpoint_and_drop
