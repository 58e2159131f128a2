"""Followers whose values do not depend on time: they make each step together, when the first timed node ends it."""

from __future__ import annotations

from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.paired.free import Free
from psgdsim.sim.paired.pairs import Pairs, TimedNode
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.strategies.base import Program


class LockStep(Pairs):
    """A coupling whose followers exchange their own messages, instantly."""

    async def run(self, program: Program, node: SimNode, first_step: int) -> None:  # noqa: ARG002 - no restarts
        """Run a rank's program with both models."""
        if not self.free:  # all at once, because a timed node may end its first step before the others start
            self.free = [Free(self, each, self.services.resuming.start(each)) for each in self.services.nodes]
            for follower in self.free:
                follower.start(self._follow(follower), is_program=True)
        await program(TimedNode(self, node, self.free[node.rank]), self.services.experiment.clock_task)

    async def _follow(self, follower: Free) -> None:
        experiment = self.services.experiment
        await wait(self.next_step)
        await experiment.strategy.program(follower.rank, experiment.world_size)(follower, experiment.task)

    def advance(self) -> None:
        """Make one step on all followers."""
        begin = self.next_step
        self.next_step = self.env.event()
        begin.succeed()
        self.settle()

    def finish(self) -> None:
        """End the followers, which wait for a further step."""
        for follower in self.free:
            follower.stop()
