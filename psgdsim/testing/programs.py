"""Run programs outside a training run, to test their communication."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, NamedTuple

from psgdsim.base.lazy import jax, np
from psgdsim.core import wire
from psgdsim.core.copying_node import CopyingNode
from psgdsim.core.network_model import NetworkModel
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.core.trace import RankReport
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import Computed, Value, unwrap, wrap
from psgdsim.strategies.base import Strategy
from psgdsim.topologies.base import TopologyPart

__all__ = ["run_program", "time_program"]


Program = Callable[[Node], Coroutine[Any, Any, Any]]
"""The program that every rank runs."""


class ProgramRun(NamedTuple):
    """The result of running a program.

    Attributes:
        time: the time at which the last rank ended [s].
        results: the program's return value on each rank.
        reports: the report of each rank.
    """

    time: float
    results: list[Any]
    reports: list[RankReport]

    @property
    def sent(self) -> list[int]:
        """Bytes sent by each rank."""
        return [report.sent_nbytes for report in self.reports]


def run_program(
    program: Program, num_ranks: int, topology: TopologyPart, model: NetworkModel | None = None
) -> ProgramRun:
    """Run a program on every rank in the simulator; kernels take no time.

    Args:
        program: an `async def` that takes a node.
        num_ranks: the number of ranks.
        topology: the network; rank i runs on host i.
        model: how messages share the network; plain max-min fairness by default.

    Returns:
        The run; tensors in the results are handles that hold the array (`array`).

    Raises:
        PsgdsimError: the program fails, or waits for a message that no rank sends.
    """
    return _simulate_program(program, num_ranks, topology, model, SimNode)


def time_program(
    program: Program, num_ranks: int, topology: TopologyPart, model: NetworkModel | None = None
) -> ProgramRun:
    """Time a program on every rank using only sizes, with vectors from `sized` instead of real values.

    Kernels take no time and compute nothing. A message is as large as its vectors and has no header, so times and bytes
    exactly match formulas in the vector size.

    Args:
        program: as in `run_program`.
        num_ranks: as in `run_program`.
        topology: as in `run_program`.
        model: as in `run_program`.

    Raises:
        PsgdsimError: as in `run_program`.

    Example:
        >>> from psgdsim import collectives
        >>> from psgdsim.topologies import star
        >>> vector = sized(1000)
        >>> def program(node):
        ...     return collectives.ring_all_reduce(node, vector, tag="sum")
        >>> run = time_program(program, 4, star(bandwidth=8e6, latency=0.25))
        >>> round(run.time, 9), run.sent
        (1.5015, [1500, 1500, 1500, 1500])
    """
    return _simulate_program(program, num_ranks, topology, model, _ShapeOnlyNode)


def sized(nbytes: int) -> Value:
    """Return a placeholder vector of `nbytes` bytes that holds no data."""
    shape: Any = jax.ShapeDtypeStruct
    return Computed(shape((nbytes,), np.uint8))


def _simulate_program(
    program: Program, num_ranks: int, topology: TopologyPart, model: NetworkModel | None, node_class: type[SimNode]
) -> ProgramRun:
    results: dict[int, Any] = {}

    async def worker(node: Node, _task: Task) -> None:
        results[node.rank] = await program(CopyingNode(node))
        await node.checkpoint(1, [])

    experiment = _placeholder_experiment(num_ranks)
    scenario = experiment.scenario if model is None else experiment.scenario.model_copy(update={"network": model})
    experiment = replace(experiment, scenario=scenario, strategy=Strategy(worker), topology=topology)
    outcome = Simulation(experiment, make_node=node_class).run()
    if outcome.error is not None:
        raise outcome.error
    return ProgramRun(outcome.time, [results[rank] for rank in range(num_ranks)], outcome.reports)


class _ShapeOnlyNode(SimNode):
    """A simulated rank whose values have only shapes."""

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Return the shapes of the kernel's result."""
        leaves, structure = jax.tree.flatten(unwrap(arguments))
        shapes = ((tuple(leaf.shape), leaf.dtype) if hasattr(leaf, "dtype") else leaf for leaf in leaves)
        return wrap(_result_shapes(kernel, structure, tuple(shapes)))

    def frame_sizes(self, payload: Any) -> tuple[int, int]:
        """Return the size of the tensors, without a header."""
        return (wire.tensor_nbytes(payload),) * 2


@functools.lru_cache(4096)
def _result_shapes(kernel: Kernel, structure: Any, leaves: tuple[Any, ...]) -> Any:
    """Return the shapes of a kernel's result, for arguments whose arrays are given as `(shape, dtype)`."""
    arrays = {i: jax.ShapeDtypeStruct(*leaf) for i, leaf in enumerate(leaves) if isinstance(leaf, tuple)}  # type: ignore[no-untyped-call]

    def call(*values: Any) -> Any:
        known = dict(zip(arrays, values, strict=True))
        return kernel.function(*jax.tree.unflatten(structure, [known.get(i, leaf) for i, leaf in enumerate(leaves)]))

    return jax.eval_shape(call, *arrays.values())


def _placeholder_experiment(num_ranks: int) -> Experiment:
    """Return a placeholder experiment in which only the number of ranks matters."""
    scenario = {
        "name": "timing",
        "world_size": num_ranks,
        "model": {"kind": "quadratic", "dim": 1},
        "data": {"kind": "none"},
        "batch_size": 1,
        "optimizer": {"kind": "sgd", "learning_rate": 0.1},
        "strategy": {"kind": "all_reduce"},
        "topology": {"kind": "star", "bandwidth": None, "latency": "0 s"},
        "network": {"tcp": "none"},
        "compute": {"kind": "constant", "time": "0 s"},
        "max_steps": 1,
        "execution": "exact",
        "evaluate": {"every": None},
    }
    return build(from_dict(scenario))
