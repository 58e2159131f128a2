"""Real ranks that die: a plugin with which the lost rank of `node_laws` kills its own process."""

from __future__ import annotations

import os

from ground_truth import node_laws

from psgdsim.base.system import signals

_wait = node_laws.wait_to_be_lost


async def _wait_and_die(node):
    node.spawn(_wait(node))
    for _ in range(node.world_size - 1):  # what a rank has not read when it is told of a loss is lost, too
        await node.recv(tag="heard")
    signals.exit_by_signal(signals.KILL)


if "PSGDSIM_RANK" in os.environ:  # the coordinator imports plugins too, and is the process of later tests
    node_laws.wait_to_be_lost = _wait_and_die
