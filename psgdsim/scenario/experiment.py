"""From a scenario to the objects that a driver runs."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from psgdsim.codecs.shapes import check_functions
from psgdsim.compute_times import ComputeTime
from psgdsim.data.base import Dataset
from psgdsim.errors import CodecError, ScenarioError
from psgdsim.models.base import Model
from psgdsim.models.plain import plain
from psgdsim.run_states import RunState
from psgdsim.scenario.calibration import Clock, resolve_compute
from psgdsim.scenario.changes import Change
from psgdsim.scenario.faults import Fault, with_byzantine_workers
from psgdsim.scenario.memory import check_memory
from psgdsim.scenario.misfits import fitting_state
from psgdsim.scenario.schema import Interval, Scenario
from psgdsim.schedule import Schedule
from psgdsim.strategies.base import Strategy
from psgdsim.task import Task
from psgdsim.topologies.base import TopologyPart
from psgdsim.trace import MAX_EVENTS, Level, RankLog

MAX_FULL: Final = 64
"""Up to so many ranks, events are kept unless the scenario says otherwise."""


@dataclass(frozen=True)
class Experiment:
    """Everything a driver needs, the same on every rank and in both modes.

    Args:
        scenario: where it comes from.
        world_size: the number of workers.
        task: what is trained.
        strategy: how.
        topology: the network.
        compute: how long a rank computes in simulation.
        changes: what changes about the network over time; their files have been read.
        faults: what goes wrong.
        resumed: where the run goes on from; None if it begins anew.
    """

    scenario: Scenario
    world_size: int
    task: Task
    strategy: Strategy
    topology: TopologyPart
    compute: ComputeTime
    changes: tuple[Change, ...] = ()
    faults: tuple[Fault, ...] = ()
    resumed: RunState | None = None

    @property
    def compute_rows(self) -> float:
        """The rows that `compute` says the time of: those of a worker in a step, unless it names others."""
        return self.compute.rows or self.task.global_rows / self.world_size

    @property
    def num_ranks(self) -> int:
        """The number of workers and servers."""
        return self.world_size + self.strategy.num_servers

    @property
    def trace(self) -> Level:
        """How much is kept of what happens (see `trace.Level`)."""
        return self.scenario.trace or ("full" if self.num_ranks <= MAX_FULL else "steps")

    @property
    def max_events(self) -> int:
        """How many events are kept of each rank, and of the network."""
        return MAX_EVENTS // self.num_ranks if self.trace == "full" else 0

    def start_log(self, rank: int, clock: Callable[[], float]) -> RankLog:
        """Return the log of a rank, still empty.

        Args:
            rank: whose.
            clock: returns the time [s].
        """
        return RankLog(rank, clock, self.max_events, self.trace != "off" or rank == self.leaders[0])

    @property
    def leaders(self) -> range:
        """The ranks that lead the run (see `Strategy`)."""
        return self.strategy.leaders(self.world_size)

    def num_steps(self, rows: Iterable[Mapping[str, Any]]) -> int:
        """Return how many steps a run has made: those of the rank that leads it and has made the most.

        Args:
            rows: the step rows of all ranks.
        """
        return max((row["step"] for row in rows if row["rank"] in self.leaders), default=0)

    @property
    def is_led_by_servers(self) -> bool:
        """Whether servers alone decide when the run ends."""
        return self.strategy.num_servers > 0 and not self.strategy.is_lock_step


def build(scenario: Scenario, clock: Clock | None = None, *, is_timed: bool = True) -> Experiment:
    """Build the parts that a scenario names and load its data.

    Args:
        scenario: the scenario.
        clock: returns the time [s], for a compute model that is measured on this machine.
        is_timed: whether the compute model is needed. If not, nothing is computed here, and no accelerator is started.

    Returns:
        The experiment; in its scenario a compute model that depends on the machine is replaced by the constant found.

    Raises:
        DatasetError: the data is missing or damaged.
        ScenarioError: the data is too small for the scenario, a file of a change is not valid, or a measurement needs
            a clock.
    """
    dataset = scenario.data.build().load(scenario.seed)
    rows = len(dataset.train_inputs)
    strategy: Strategy = scenario.strategy.build()
    if scenario.global_rows > rows and not strategy.has_epochs:
        raise ScenarioError(
            f"scenario {scenario.name!r}: one step takes {scenario.global_rows} rows, but data {scenario.data.kind!r} "
            f"has {rows} to train on; lower batch_size or world_size"
        )
    if scenario.target_accuracy is not None and not (len(dataset.test_inputs) and scenario.model.build().is_correct):
        raise ScenarioError(
            f"scenario {scenario.name!r}: target_accuracy needs test rows and a model that classifies; got data "
            f"{scenario.data.kind!r} and model {scenario.model.kind!r}"
        )
    task = Task(
        model=_model(scenario, dataset),
        dataset=dataset,
        partition=scenario.data.partition.build(),
        optimizer=scenario.optimizer.build(),
        codec=scenario.codec.build(),
        seed=scenario.seed,
        global_rows=scenario.global_rows,
        schedule=_schedule(scenario, rows),
        on_nonfinite=scenario.on_nonfinite,
        evaluated_rows=scenario.evaluate.max_rows,
    )
    _check_shapes(scenario, task)
    try:
        task.blocks(strategy.num_blocks(scenario.world_size))
    except ValueError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: {error}") from None
    scenario = resolve_compute(scenario, task, clock) if is_timed else scenario
    compute = scenario.compute.build()
    if is_timed:
        compute.load()
    return Experiment(
        scenario=scenario,
        world_size=scenario.world_size,
        task=task,
        strategy=with_byzantine_workers(strategy, (spec.build() for spec in scenario.faults)),
        topology=network(scenario),
        compute=compute,
        changes=_changes(scenario),
        faults=tuple(spec.build() for spec in scenario.faults),
    )


def read_files(scenario: Scenario) -> None:
    """Read the files that a scenario names, as `build` does, but load no data.

    Raises:
        ScenarioError: one is missing or not valid.
    """
    try:
        _changes(scenario)
        scenario.compute.build().load()
        if scenario.sweep is not None:
            _ = scenario.sweep.num_settings
    except ScenarioError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: {error}") from None


def _model(scenario: Scenario, dataset: Dataset) -> Model:
    """Return the model, with parameters that any message can carry."""
    model: Model = scenario.model.build()
    if model.stateful_apply is not None and model.state == "auto":
        model = replace(model, state=fitting_state(scenario))
    try:
        return plain(model, dataset.input_shape, dataset.num_outputs)
    except ValueError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: model {scenario.model.kind!r}: {error}") from None


def _changes(scenario: Scenario) -> tuple[Change, ...]:
    changes: tuple[Change, ...] = tuple(spec.build() for spec in scenario.changes)
    topology = network(scenario).build(scenario.num_ranks) if changes else None
    for i, change in enumerate(changes):
        try:
            if topology is not None:
                change.load(topology)
        except ValueError as error:
            raise ScenarioError(f"changes.{i}.{error}") from None
    return changes


def network(scenario: Scenario) -> TopologyPart:
    """Return the network with the ranks on its hosts; its `build` takes the number of ranks.

    Raises:
        ScenarioError: a file that says what the network is like is not what it was when the scenario was read.
    """
    try:
        return scenario.hosts.place(scenario.topology.build(), scenario.num_servers)
    except ValueError as error:
        raise ScenarioError(f"topology.{error}") from None


def _check_shapes(scenario: Scenario, task: Task) -> None:
    """Raise `ScenarioError` if the model is too large, or the codec cannot code what it has; nothing is computed."""
    import jax

    params = jax.eval_shape(lambda: task.init.function(0, None).params)
    if task.model.has_values:
        check_memory(scenario, sum(math.prod(leaf.shape) * leaf.dtype.itemsize for leaf in jax.tree.leaves(params)))
    try:
        check_functions(task.codec, params)
    except CodecError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: codec {scenario.codec.kind!r}: {error}") from None


def _schedule(scenario: Scenario, rows: int) -> Schedule:
    steps_per_epoch = max(1, rows // scenario.global_rows)
    stops = [
        math.inf if scenario.epochs is None else scenario.epochs * steps_per_epoch,
        math.inf if scenario.max_steps is None else scenario.max_steps,
    ]
    every = scenario.evaluate.every
    saved = None if scenario.checkpoint is None else scenario.checkpoint.every
    return Schedule(
        steps_per_epoch=steps_per_epoch,
        last_step=min(stops),
        evaluate_every=None if every is None else _in_steps(every, steps_per_epoch),
        target_accuracy=scenario.target_accuracy,
        max_time=scenario.max_time,
        checkpoint_every=_in_steps(saved, steps_per_epoch) if isinstance(saved, Interval) else None,
        checkpoint_seconds=saved if isinstance(saved, float) else None,
    )


def _in_steps(every: Interval, steps_per_epoch: int) -> int:
    return every.count * (steps_per_epoch if every.unit == "epoch" else 1)
