"""Followers with time-independent values, which run a step together when the first timed node ends it."""

from __future__ import annotations

from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.timed_as.coupling import ModelCoupling, TimedNode
from psgdsim.sim.timed_as.free_running import FreeRunningFollower
from psgdsim.strategies.base import Program


class LockStepCoupling(ModelCoupling):
    """A coupling whose followers exchange messages directly and instantly."""

    async def run(self, program: Program, node: SimNode, first_step: int) -> None:  # noqa: ARG002 - no restarts
        """Run a rank's program with both models."""
        if not self.free_followers:  # all at once, because a timed node may end its first step before the others start
            self.free_followers = [
                FreeRunningFollower(self, peer, self.services.resuming.backend_for(peer.log))
                for peer in self.services.nodes
            ]
            for follower in self.free_followers:
                follower.start(self._run_follower(follower), is_program=True)
        await program(TimedNode(self, node, self.free_followers[node.rank]), self.services.experiment.clock_task)

    async def _run_follower(self, follower: FreeRunningFollower) -> None:
        experiment = self.services.experiment
        await wait(self.next_step)
        await experiment.strategy.program(follower.rank, experiment.world_size)(follower, experiment.task)

    def advance(self) -> None:
        """Make one step on all followers."""
        begin = self.next_step
        self.next_step = self.env.event()
        begin.succeed()
        self.env.run_until_idle()

    def finish(self) -> None:
        """End the followers, which wait for a further step."""
        for follower in self.free_followers:
            follower.stop()
