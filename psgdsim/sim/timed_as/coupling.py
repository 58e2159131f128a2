"""The two nodes of a rank, and their synchronization at the end of a step."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, NamedTuple, NoReturn

import simpy

from psgdsim.base.errors import PeerLost, ProgramError, RankFailed
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.core.columns import recorded_columns
from psgdsim.core.node import Kernel, Node, snapshot
from psgdsim.core.wrapped_node import WrappedNode
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.node.calls import call_kernel
from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.ranks.coroutines import CoroutineRunner, wait
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.recovery.saving import TimedAsState
from psgdsim.sim.values import ValueBackend
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.strategies.base import Program


class FollowerStepResult(NamedTuple):
    """A follower's recorded tensors, models and state at the end of a step."""

    recorded: dict[str, Array]
    models: Sequence[Params]
    state: PyTree


class FollowerCollective(NamedTuple):
    """A collective of followers: the contributions so far by rank, and the event that delivers the result."""

    vectors: dict[int, Array]
    done: simpy.Event


class ModelCoupling(ABC):
    """The timed nodes and followers of a simulation.

    Attributes:
        shapes: the backend of the timed nodes' values.
        env: schedules the followers' coroutines; this clock stays at 0.
        free_followers: by rank, the followers that exchange messages directly.
        next_step: fires when the free followers may begin the next step.
        collectives: the free followers' unfinished collectives, by operation and tag.
    """

    def __init__(self, services: NodeContext) -> None:
        self.services = services
        self.shapes = ShapeBackend()
        self.env = VirtualClock()
        self.free_followers: list[Any] = []
        self.next_step = self.env.event()
        self.collectives: dict[tuple[object, str], FollowerCollective] = {}

    @abstractmethod
    def run(self, program: Program, node: SimNode, first_step: int) -> Coroutine[Any, Any, None]:
        """Run or restart a rank's program with both models."""

    @abstractmethod
    def advance(self) -> None:
        """Let the followers catch up with a timed node that ends a step."""

    @abstractmethod
    def finish(self) -> None:
        """End the followers, after the timed nodes have ended."""


class FollowerNode(Node):
    """The node of the small model.

    Attributes:
        step_results: the results of the steps that the timed node has not ended yet.
    """

    def __init__(self, pairs: ModelCoupling, node: RankProcess, values: ValueBackend) -> None:
        self.rank = node.rank
        self.world_size = node.world_size
        self.num_servers = node.num_servers
        self.fuses_steps = node.fuses_steps
        self.step_results: deque[FollowerStepResult] = deque()
        self._pairs = pairs
        self._node = node
        self._run = pairs.services
        self._values = values
        self._recorded: dict[str, Any] = {}
        self._runners: dict[CoroutineRunner, None] = {}

    def start(self, coroutine: Coroutine[Any, Any, Any], *, is_program: bool = False) -> CoroutineRunner:
        """Start a coroutine; a program's error ends the run, and a program's end cancels the spawned jobs."""

        def on_end(runner: CoroutineRunner) -> None:
            self._runners.pop(runner, None)
            if is_program:
                self.stop()
                if runner.error is not None:
                    self.fail(runner.error)

        runner = CoroutineRunner(self._pairs.env, coroutine, on_end)
        if not runner.is_done:
            self._runners[runner] = None
        return runner

    def stop(self) -> None:
        """Cancel all coroutines of the follower."""
        for runner in list(self._runners):
            runner.cancel()

    def fail(self, error: BaseException) -> None:
        """End the run because of an error of the small model's program."""
        # A follower only repeats the losses of its timed node, which has reported them, and may have restarted since.
        if not isinstance(error, PeerLost | RankFailed):
            self._run.programs.fail(self.rank, error)

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Run a kernel; an error ends the run, because the timed node cannot have the same one."""
        try:
            return call_kernel(self._run, self._values, kernel, arguments, self._node.log)
        except Exception as error:
            self.fail(error)
            raise

    async def read(self, value: Any) -> Any:
        """Return the contents of a value."""
        return self._values.read(value)

    def record(self, **values: Any) -> None:
        """Keep the tensors for the row of the current step; the timed node records the plain numbers."""
        tensors = {name: value for name, value in values.items() if hasattr(value, "dtype")}
        self._recorded |= recorded_columns(self.rank, tensors)

    def keep_local(self, local: Mapping[str, Any]) -> None:
        """Declare this worker's local parameters; the large model's local parameters are not kept."""
        self._node.keep_local(local)

    def saved_local(self) -> Mapping[str, Any]:
        """Return this worker's local parameters in the checkpoint of a restart."""
        return self._node.saved_local()

    def _take_recorded(self) -> dict[str, Any]:
        recorded = self._recorded
        self._recorded = {}
        return recorded

    def raise_divergence(self, large: str, small: str) -> NoReturn:
        """End the run, because the programs of the two models do different things."""
        error = ProgramError(
            f"timed_as: expected the same operations with both models; rank {self.rank} got to {large} with the large "
            f"one and to {small} with the small one. With fragments, each model needs at least one array per fragment; "
            "with power_sgd, each needs a matrix that is compressed"
        )
        self.fail(error)
        raise error


class TimedNode(WrappedNode):
    """The node of the large model: the simulated rank itself, but with the follower's losses and models."""

    _node: SimNode

    def __init__(self, pairs: ModelCoupling, node: SimNode, follower: FollowerNode) -> None:
        super().__init__(node)
        self._pairs = pairs
        self._follower = follower

    def record(self, **values: Any) -> None:
        """Add the plain numbers to the row of the current step; the follower records the tensors."""
        self._node.record(**{name: value for name, value in values.items() if not hasattr(value, "dtype")})

    # The local parameters of the run are those of the small model.
    keep_local = Node.keep_local
    saved_local = Node.saved_local

    async def restore(self, state: PyTree) -> Any:
        """Return the large model's state in the checkpoint of a restart, and otherwise the given one."""
        restored: TimedAsState | None = self._node.restored
        return state if restored is None else snapshot(restored.large)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:  # noqa: ARG002
        """End a step with the values of the small model."""
        run = self._pairs.services
        if not self._follower.step_results:
            self._pairs.advance()
        if run.failure.error is not None:  # the follower has failed, so this step never ends
            await wait(run.env.event())
        if not self._follower.step_results:
            self._follower.raise_divergence(f"the end of step {step}", "another place")
        small = self._follower.step_results.popleft()
        self._node.record(**small.recorded)
        both = None if state is None else TimedAsState(snapshot(state), small.state)
        return await self._node.checkpoint(step, small.models, both)
