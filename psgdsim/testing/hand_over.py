"""Resume simulations as real runs are resumed: only from the state that programs pass to `Node.checkpoint`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, cast

from psgdsim.base.arrays import trees
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import jax
from psgdsim.base.state.copies import map_leaves, match_array_types
from psgdsim.core import run_checkpoints
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import unwrap, wrap


def find_resume_problem(experiment: Experiment, steps: Sequence[int]) -> str | None:
    """Describe the first failure when a run with `execution: exact` is resumed after each of `steps`.

    Return None if nothing fails or the programs save no state.
    """
    try:
        reference = _simulate_from(experiment, 1, {}, steps)
    except PsgdsimError as error:
        return str(error)
    if not any(node.states for node in reference.values()):
        return None
    problems = ((step, _problem_after_step(step, experiment, reference)) for step in steps)
    return next((f"resumed after step {step}, {problem}" for step, problem in problems if problem is not None), None)


def _problem_after_step(step: int, experiment: Experiment, reference: dict[int, _StateSavingNode]) -> str | None:
    for rank, node in reference.items():
        if step not in node.states:
            return f"rank {rank} has passed no state to node.checkpoint"
    try:
        resumed = _simulate_from(
            experiment, step + 1, {rank: node.states[step] for rank, node in reference.items()}, ()
        )
    except PsgdsimError as error:
        return str(error)
    for rank, node in resumed.items():
        if not node.has_restored:
            return f"rank {rank} does not ask for its state with node.restore"
        if (first := min(node.digests, default=None)) != step + 1:
            return f"rank {rank} begins with step {first}; expected {step + 1}, as task.steps() does"
        mismatches = [later for later, digest in node.digests.items() if digest != reference[rank].digests.get(later)]
        if mismatches and experiment.strategy.is_lock_step:
            return f"rank {rank} has other parameters after step {mismatches[0]}: its state lacks something"
    return None


def _simulate_from(
    experiment: Experiment, first_step: int, saved: dict[int, bytes], steps: Sequence[int]
) -> dict[int, _StateSavingNode]:
    """Simulate from `first_step`; return the nodes of the counting ranks."""
    strategy, nodes = experiment.strategy, {}

    async def program(node: Node, task: Task) -> None:
        nodes[node.rank] = _StateSavingNode(node, saved.get(node.rank), steps)
        await strategy.program(node.rank, node.world_size)(cast("Node", nodes[node.rank]), task)

    task = experiment.task.derived(first_step=first_step)
    wrapped = replace(strategy, worker=program, server=program if strategy.num_servers else None)
    outcome = Simulation(replace(experiment, task=task, strategy=wrapped)).run()
    if outcome.error is not None:
        raise outcome.error
    return {rank: nodes[rank] for rank in experiment.counting_ranks}


class _StateSavingNode:
    """A node wrapper that saves the state at chosen steps, and restores a state from another run."""

    def __init__(self, node: Node, saved: bytes | None, steps: Sequence[int]) -> None:
        self._node, self._saved, self._steps = node, saved, steps
        self.states: dict[int, bytes] = {}
        self.digests: dict[int, str] = {}
        self.has_restored = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    async def restore(self, state: Any) -> Any:
        self.has_restored = True
        if self._saved is None:
            return state
        saved = match_array_types(
            run_checkpoints.to_program_state(run_checkpoints.loads("the state", self._saved), state), state
        )
        return map_leaves(lambda leaf: wrap(leaf) if isinstance(leaf, jax.Array) else leaf, saved)

    async def checkpoint(self, step: int, models: Sequence[Any], state: Any = None) -> bool:
        self.digests[step] = trees.digest(unwrap(list(models)))
        if state is not None and step in self._steps:
            self.states[step] = run_checkpoints.dumps(map_leaves(unwrap, state))
        return await self._node.checkpoint(step, models, state)
