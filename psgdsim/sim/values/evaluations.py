"""The evaluations of a simulated run, which take no virtual time and so can be deferred."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.io.row_series import chain_rows
from psgdsim.base.types import Params
from psgdsim.core.evaluation_log import EvaluationLog, evaluate_step
from psgdsim.core.metrics.base import BestEvaluation
from psgdsim.core.metrics.mean_model import Replicas, mean_models
from psgdsim.core.stop_rules import TargetScore
from psgdsim.core.trace import RunJournal
from psgdsim.sim.values import processes, to_numpy, unwrap
from psgdsim.sim.values.handles import are_ready
from psgdsim.sim.values.rows import mean_of_rows

if TYPE_CHECKING:
    from psgdsim.scenario.experiment import Experiment

MAX_DEFERRED: Final = 32
"""The maximum number of deferred evaluations; each keeps its models in memory."""


@dataclass(eq=False)
class ModelSnapshot:
    """The models at the end of a step, and the evaluation rows once computed.

    `replicas` has the workers' models if a metric needs them, and `distances` their spread around mean models. `absent`
    are the sites that are down.
    """

    time: float
    step: int
    models: Sequence[Params]
    replicas: Replicas = field(default_factory=dict)
    absent: Sequence[int] = ()
    distances: Sequence[float] = ()
    rows: list[dict[str, Any]] | None = None

    @property
    def is_ready(self) -> bool:
        """Whether the parameters have been computed."""
        return are_ready([list(self.models), *self.replicas.values()])


class _RowsByStep:
    """A reader of step-ordered rows, which may be on disk; one pass suffices unless the run rolls back."""

    def __init__(self, rows: Sequence[dict[str, Any]]) -> None:
        self._rows = rows
        self._rewind()

    def _rewind(self) -> None:
        self._step = -1
        self._unread = iter(self._rows)
        self._next = next(self._unread, None)

    def at(self, step: int) -> list[dict[str, Any]]:
        """Return the rows of a step."""
        if step <= self._step:
            self._rewind()
        self._step = step
        rows = []
        while self._next is not None and self._next["step"] <= step:
            if self._next["step"] == step:
                rows.append(self._next)
            self._next = next(self._unread, None)
        return rows


class SimEvaluations:
    """Evaluate models immediately if the result may end the run, otherwise later, when more can be batched.

    For a resumed run, `saved` holds the step of the checkpoint and the evaluation rows up to that step.

    Attributes:
        on_added: called with the arguments of each `add`.
    """

    def __init__(
        self, experiment: Experiment, journal: RunJournal | None, saved: tuple[int, Sequence[dict[str, Any]]] = (0, ())
    ) -> None:
        self._experiment = experiment
        self._task = experiment.task
        self._journal = journal
        self._last_saved_step, saved_rows = saved
        self._saved = _RowsByStep(saved_rows)
        if self._task.measures.reads_workers:  # the checkpoint lacks evaluations that were still awaiting workers
            self._last_saved_step = saved_rows[-1]["step"] if saved_rows else 0
        self.on_added: Callable[..., None] = lambda *_: None
        self._deferred: list[ModelSnapshot] = []
        self._log = EvaluationLog(self._task.schedule, None if journal is None else journal.row_file)

    def evaluate_initial(self) -> None:
        """Evaluate the initial models, if requested by the scenario."""
        self._log.add(self._saved.at(0))
        if self._task.schedule.evaluates_start and not self._log.rows:
            models = self._experiment.initial_models()
            self._deferred.append(ModelSnapshot(0.0, 0, models, self._experiment.initial_replicas(models)))

    def add(
        self,
        time: float,
        step: int,
        models: Sequence[Params],
        replicas: Replicas | None = None,
        absent: Sequence[int] = (),
        stacked: Sequence[Params] = (),
    ) -> TargetScore:
        """Evaluate the result of a step, and return `Schedule.score`.

        Args:
            time: when the step ended [s].
            step: the step.
            models: the models of the leading rank.
            replicas: the workers' models, if `MetricSet.reads_workers`.
            absent: the sites that are down.
            stacked: the models of vectorized workers, a faster way to their mean than through `replicas`.
        """
        self.on_added(time, step, models, replicas, absent, stacked)
        schedule = self._task.schedule
        if step <= self._last_saved_step:
            # A run's last step is evaluated when all ranks have ended it, and other steps when the first rank has.
            saved = [row | {"time": time} for row in self._saved.at(step)]
            self._log.add(saved)
            return schedule.score(saved, self._log.since_best)  # the checkpoint may be that of the run's last step
        self._deferred.append(self._observe(ModelSnapshot(time, step, models, replicas or {}, absent), stacked))
        if schedule.has_target or self._task.measures.reads_workers:
            settled = self._run_deferred(len(self._deferred))
            return schedule.score([row for row in settled if row["step"] == step], self._log.since_best)
        if len(self._deferred) > MAX_DEFERRED or processes.is_distributed():
            self._run_deferred(MAX_DEFERRED // 2)
        return None

    def _observe(self, snapshot: ModelSnapshot, stacked: Sequence[Params] = ()) -> ModelSnapshot:
        """Return a snapshot with the mean models, if those are the result."""
        measures = self._task.measures
        if not measures.scores_mean:
            return snapshot
        observed = [mean_of_rows(self._task.model, model) for model in stacked]
        observed = observed or mean_models(self._task.model, to_numpy(snapshot.replicas))
        return replace(
            snapshot,
            models=[mean.params for mean in observed] or snapshot.models,
            replicas=snapshot.replicas if measures.needs_replicas else {},
            distances=[mean.distance for mean in observed],
        )

    def rewind(self, step: int, *, has_caught_up: bool) -> None:
        """Drop the evaluations after a step, including a checkpoint's once the resumed run has caught up."""
        self._log.rewind(step)
        self._deferred = [snapshot for snapshot in self._deferred if snapshot.step <= step]
        if has_caught_up:
            self._last_saved_step = min(self._last_saved_step, step)

    def evaluate_final(self, time: float, step: int, models: Sequence[Params], replicas: Replicas) -> None:
        """Evaluate the models of the step at which a rolled-back run ends, unless that has been done."""
        is_evaluated = any(row["step"] == step for row in self._log.rows_until(step)[-1:])
        is_deferred = any(snapshot.step == step for snapshot in self._deferred)
        if not (is_evaluated or is_deferred):
            self._deferred.append(self._observe(ModelSnapshot(time, step, models, replicas)))

    def _run_deferred(self, num: int) -> list[dict[str, Any]]:
        """Run the `num` oldest deferred evaluations, and release their models."""
        todo, self._deferred = self._deferred[:num], self._deferred[num:]
        for snapshot in todo:
            self._log.add(self._evaluate(snapshot))
        return [row for snapshot in todo for row in snapshot.rows or ()]

    def _evaluate(self, snapshot: ModelSnapshot) -> list[dict[str, Any]]:
        if snapshot.rows is not None:
            return snapshot.rows
        models, replicas = unwrap((list(snapshot.models), snapshot.replicas))
        measured = evaluate_step(self._task, snapshot.step, snapshot.time, models, replicas, snapshot.absent)
        rows = self._task.measures.after(snapshot.step, measured, snapshot.distances)
        start = {"time": snapshot.time, "step": snapshot.step}
        snapshot.rows = [{**start, "model": i, **row} for i, row in enumerate(rows)]

        criterion = self._task.schedule.keep_best
        if criterion is not None:
            best = BestEvaluation.from_rows(criterion, snapshot.step, rows)
            if best is not None and self._journal is not None:
                self._journal.keep_best(best, models[best.model])
        return snapshot.rows

    def ready_rows(self) -> Sequence[dict[str, Any]]:
        """Return, in order, the rows of all evaluations whose models are ready, without computing other values.

        This call does not release the models early: batching, and therefore rounding, must not depend on when the call
        is made.
        """
        ready = takewhile(lambda snapshot: snapshot.is_ready, self._deferred)
        return self._log.rows.copy(row for snapshot in ready for row in self._evaluate(snapshot))

    def rows(self, *, has_failed: bool = False) -> Sequence[dict[str, Any]]:
        """Return one row per evaluation and model, in order; a failed run drops the deferred evaluations."""
        if has_failed:
            return chain_rows([self._log.rows, *(snapshot.rows or [] for snapshot in self._deferred)])
        self._run_deferred(len(self._deferred))
        return chain_rows([self._log.rows])
