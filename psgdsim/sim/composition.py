"""The vectorized engine: the values of `VectorizedTraining`, at the times of a run without values."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import ProgramError
from psgdsim.base.io.row_file import Row
from psgdsim.base.output.log import logger
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.core.columns import recorded_columns
from psgdsim.core.node import Node
from psgdsim.core.trace import Outcome, ProgressCallback, RunJournal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.forecast import slow_run_notice
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.unsupported import check_sim_support
from psgdsim.sim.values import Value, ValueBackend
from psgdsim.sim.values.rows import select_row
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.sim.vectorized.training import VectorizedTraining


def run_vectorized(
    experiment: Experiment,
    progress: ProgressCallback | None = None,
    journal: RunJournal | None = None,
    on_start: Callable[[VectorizedTraining], None] = lambda _: None,
) -> Outcome:
    """Run an experiment on the group clock if possible, and otherwise with the events of every rank.

    `on_start` gets the training of each attempt.

    Raises:
        EngineNotApplicable: the workers do not all do the same, or the clock needs their values.
    """
    check_sim_support(experiment)
    obstacle = fast_paths.GROUP_CLOCK.blocking_key(experiment, ignoring=fast_paths.KNOWN_SYMMETRY)
    if obstacle == fast_paths.NEEDS_ESTIMATE and experiment.world_size <= fast_paths.FEW_WORKERS:
        obstacle = "faults"  # so few workers get no estimates
    if not obstacle:
        training = VectorizedTraining(experiment, journal)
        on_start(training)
        try:
            return _checked(GroupClockRun(experiment, progress, journal, training=training).run())
        except EngineNotApplicable as declined:
            if training.is_advancing:  # the values have declined, not the clock
                raise
            obstacle = str(declined)
        if journal is not None:
            journal.discard_results()
    if experiment.strategy.recovery.elasticity is not None:  # any member may lead, but the training follows rank 0
        raise EngineNotApplicable(obstacle)
    if journal is not None and (line := slow_run_notice(experiment, obstacle, is_clock=True)):
        logger.info(line)
    training = VectorizedTraining(experiment, journal)
    on_start(training)
    return _checked(_EventClock(training, progress, journal).run())


def _checked(outcome: Outcome) -> Outcome:
    if isinstance(outcome.error, ProgramError):  # `ShapeBackend` raises that where values are needed
        raise EngineNotApplicable("the clock needs values")
    return outcome


class _EventClock(Simulation):
    """The programs of all ranks without values; the training follows rank 0."""

    def __init__(
        self, training: VectorizedTraining, progress: ProgressCallback | None, journal: RunJournal | None
    ) -> None:
        self._training = training
        make_node = partial(_TimingNode, training, _StepRecords())
        super().__init__(
            training.experiment,
            progress,
            journal,
            values=ShapeBackend(),
            verdict=training.evaluate,
            may_skip=False,
            make_node=make_node,
        )
        self._host = training.experiment.task.model.host

    def _wire_results(self) -> None:
        self.resuming = self._training.resuming
        self.evaluations = self._training.evaluations

    def values_of(self, _node: RankProcess, /) -> ValueBackend:
        return self.values

    def _build_outcome(self, *, keeps_series: bool) -> Outcome:
        return self._training.finish(self.failure.error, partial(super()._build_outcome, keeps_series=keeps_series))


@dataclass
class _StepRecords:
    """The tensors that each node of the training has recorded in a step, and the records of the next step."""

    by_node: Sequence[Row] = ()

    @cached_property
    def following(self) -> _StepRecords:
        return _StepRecords()


class _RecordedValue(Value):
    """A tensor in the row of a rank, which may end the step before the training does."""

    def __init__(self, records: _StepRecords, name: str, node: Node) -> None:
        self._records = records
        self._name = name
        self._node = node

    @property
    def _value(self) -> Any:
        recorded = self._records.by_node[0 if self._node.role == "worker" else -1]
        return select_row(recorded[self._name], self._node.rank)

    @property
    def is_ready(self) -> bool:
        return bool(self._records.by_node and self._value.is_ready)

    @property
    def numbers(self) -> Array:
        return self._value.numbers


class _TimingNode(SimNode):
    """A rank without values, whose rows refer to the tensors of the training."""

    def __init__(self, training: VectorizedTraining, records: _StepRecords, run: NodeContext, rank: int) -> None:
        super().__init__(run, rank)
        self._training = training
        self._records = records

    def record(self, **values: Any) -> None:
        columns = recorded_columns(self.rank, values)
        tensors = {
            name: _RecordedValue(self._records, name, self) for name in columns if isinstance(columns[name], Value)
        }
        self.log.record_columns(columns | tensors)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        if self.rank == 0:
            if self._run.barrier.completion.is_open(step - 1):
                self._training.keep_models()
            self._training.advance(step)
            self._records.by_node = [node.recorded for node in self._training.nodes]
        self._records = self._records.following
        return await super().checkpoint(step, models, state)
