"""The values of a run in lock step, which follow a clock step by step.

In lock step, no time changes a value. So the clock decides only which steps are evaluated and which one is the last.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import Interrupted
from psgdsim.base.io.row_file import Row
from psgdsim.base.lazy import jax
from psgdsim.base.types import Params
from psgdsim.core.stop_rules import TargetScore
from psgdsim.core.trace import Outcome, RunJournal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.node.lock_step import LockStepChannel
from psgdsim.sim.node.outcome import replica_drift
from psgdsim.sim.ranks.coroutines import CoroutineRunner, SimJob, wait
from psgdsim.sim.ranks.deferred_checks import DeferredChecks
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.values import to_numpy
from psgdsim.sim.values.devices import DeviceMesh
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.handles import DigestCache, unwrap
from psgdsim.sim.values.row_programs import smallest_chunk
from psgdsim.sim.values.rows import detach_row, mean_of_rows, select_row
from psgdsim.sim.values.tape.choice import create_tape
from psgdsim.sim.values.tape.recording import RecordedCell
from psgdsim.sim.values.vectorized import VectorizedBackend
from psgdsim.sim.vectorized.nodes import ValueNode, VectorizedNode, VectorizedServerNode


class VectorizedTraining:
    """The programs with values, and the run's evaluations and checkpoints.

    Attributes:
        env: schedules the programs; its time stays 0.
        pushes: the messages to the server.
        replies: the messages from the server.
        next_step: fires when the programs may begin another step.
        is_advancing: whether the programs are within a step.
        nodes: the node of the workers, and that of the server if there is one.
        tape: computes the values of a small model.
    """

    has_values = True

    def __init__(self, experiment: Experiment, journal: RunJournal | None) -> None:
        self.experiment = experiment
        self.env = VirtualClock()
        self.pushes = LockStepChannel(self.env)
        self.replies = LockStepChannel(self.env)
        self.next_step = self.env.event()
        self.jobs: dict[SimJob, None] = {}
        self._kept_models: dict[int, Sequence[Params]] = {}
        self.is_advancing = False
        self.late_checks = DeferredChecks()
        self.tape = create_tape(experiment, is_vectorized=True)
        self._backend = VectorizedBackend(experiment.world_size, smallest_chunk(experiment.task), self.tape)
        self._records: dict[int, list[Row]] | None = None  # by step and node
        self.resuming = ResumeManager(experiment, self._backend, journal)
        self.evaluations = SimEvaluations(experiment, journal, self.resuming.saved_evals)
        self.evaluations.evaluate_initial()
        self._workers = VectorizedNode(self)
        self.nodes: list[ValueNode] = [self._workers]
        self.nodes += [VectorizedServerNode(self, rank, rank) for rank in self._workers.servers]
        self._programs = [
            CoroutineRunner(self.env, self._run_program(node), lambda ended: self.fail(ended.error))
            for node in self.nodes
        ]

    async def _run_program(self, node: ValueNode) -> None:
        await wait(self.next_step)
        await self.experiment.strategy.program(node.log.rank, node.world_size)(node, self.experiment.task)

    def fail(self, error: BaseException | None) -> None:
        """Leave a program's error to the event-driven engine, which names the rank and the time."""
        if error is not None:
            raise EngineNotApplicable("a program has failed") from error

    def advance(self, step: int) -> None:
        """Run the programs through the step that the clock's first rank has ended."""
        self.is_advancing = True
        for node in self.nodes:
            node.recorded = {}
        self.next_step.succeed()
        self.next_step = self.env.event()
        self.env.run_until_idle()
        if any(node.step != step for node in self.nodes):
            raise EngineNotApplicable(f"the programs do not end step {step} together")
        if self._records is not None:
            self._records[step] = [node.recorded for node in self.nodes]
        self.is_advancing = False

    def keep_models(self) -> None:
        """Keep the workers' models of the current step, whose evaluation awaits slower ranks of the clock."""
        self._kept_models[self._workers.step] = self._workers.models

    def evaluate(self, step: int, time: float) -> TargetScore:
        """Evaluate the result of a step; return `Schedule.score` if the score may end the run."""
        stacked = self._kept_models.pop(step, self._workers.models)
        ranks = range(self._workers.world_size if self.experiment.task.measures.needs_replicas else 0)
        replicas = {rank: _select_models(stacked, rank) for rank in ranks}
        models = _select_models(stacked, 0)
        if step > self.resuming.saved_evals[0]:  # a deferred evaluation must not keep all workers' models alive
            models = jax.tree.map(detach_row, models)
        scored = stacked if self.experiment.task.measures.scores_mean else ()
        return self.evaluations.add(time, step, models, replicas, stacked=scored)

    def _models(self, rank: int) -> Any:
        node = self._workers if rank < self._workers.world_size else self.nodes[-1]
        return _select_models(node.models, rank)

    def finish(self, error: BaseException | None, clock_outcome: Callable[[], Outcome]) -> Outcome:
        """End the programs, and return the clock's outcome with their values; `error` is that of the clock."""
        for program in self._programs:
            program.cancel()
        for job in list(self.jobs):
            job.cancel()
        if not isinstance(error, Interrupted):
            self.resuming.check_caught_up()
        if self.resuming.has_caught_up:
            self.late_checks.finish()
            self._backend.compute_scalars()
        outcome = clock_outcome()  # its rows read the scalars
        self._add_values(outcome)
        return outcome

    def _add_values(self, outcome: Outcome) -> None:
        """Add the models, evaluations and counts of the stopped programs to the clock's outcome."""
        ways = {path for path in fast_paths.FAST_PATHS if path.name in outcome.ways} - {fast_paths.NO_VALUES}
        outcome.ways = fast_paths.ordered_names(
            ways | {fast_paths.VECTORIZED, *([fast_paths.TAPE] if self.tape else [])}
        )
        outcome.devices = DeviceMesh(self._workers.world_size).names
        outcome.evals = self.evaluations.rows()
        if not self.resuming.has_caught_up:
            return
        num_replaced = np.broadcast_to(self._workers.log.num_replaced, self._workers.world_size).tolist()
        num_replaced += [server.log.num_replaced for server in self.nodes[1:]]
        for report in outcome.reports:
            report.num_replaced = num_replaced[report.rank]
        self.add_models(outcome)

    def add_models(self, outcome: Outcome) -> None:
        """Fill in the final models, their digests and their drift."""
        task = self.experiment.task
        models = {report.rank: self._models(report.rank) for report in outcome.reports}
        digests = DigestCache()
        for report in outcome.reports:
            report.digest = digests.digest(models[report.rank])
        if task.measures.scores_mean:
            outcome.models = [mean_of_rows(task.model, stacked).params for stacked in self._workers.models]
        else:
            outcome.models = to_numpy(unwrap(models[0]))
        outcome.drift = replica_drift(self.experiment, outcome.reports, models)

    def keep_rows(self) -> None:
        """Keep all rows and their tensors in memory, for `recorded_cells`."""
        self.resuming.archive.file = None
        self._records = {}

    def recorded_cells(self, outcome: Outcome) -> Iterator[RecordedCell]:
        """Yield the cells of the outcome's rows that have come from tensors."""
        assert self._records is not None
        for report in outcome.reports:
            index = 0 if report.rank < self._workers.world_size else -1
            for row in report.rows:
                for name, value in self._records[row["step"]][index].items():
                    yield row, name, select_row(value, report.rank)


def _select_models(stacked: Sequence[Params], rank: int) -> Any:
    return jax.tree.map(lambda leaf: select_row(leaf, rank), list(stacked))
