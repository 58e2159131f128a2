"""The end of a step on a counting rank: progress, evaluations, the decision to continue, and the run's checkpoint."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter
from typing import Any, Protocol

from psgdsim.base.types import Params
from psgdsim.core.metrics.mean_model import Replicas
from psgdsim.core.stop_rules import TargetScore
from psgdsim.core.trace import ProgressCallback, RankLog, RunJournal
from psgdsim.sim.node.live_results import SimLiveResults
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.restarts import RestartManager
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.last_loss import last_loss

ScoreCallback = Callable[[int, float], TargetScore]
"""`(step, time)` -> `Schedule.score`; takes the place of each evaluation in a run without values."""


class _StepEndContext(SimContext, Protocol):
    resuming: ResumeManager
    restarts: RestartManager
    evaluations: SimEvaluations


class StepEndHandler:
    """The handler of `Node.checkpoint` calls; `Simulation` documents the arguments."""

    def __init__(
        self,
        run: _StepEndContext,
        progress: ProgressCallback | None,
        journal: RunJournal | None,
        verdict: ScoreCallback | None,
    ) -> None:
        self._run = run
        self._progress = progress
        self._journal = journal
        self._verdict = verdict
        self._measures = run.experiment.task.measures
        self._submitted: dict[int, dict[int, Sequence[Params]]] = {}  # by step and rank, until the evaluation
        self._final_replicas: Replicas = {}
        self._live_results = SimLiveResults(self._logs, run.resuming.archive, run.evaluations, self._progress_state)

    async def end(self, node: RankProcess) -> bool:
        """Return whether a node continues after ending a step."""
        run = self._run
        if run.failure.error is not None:
            # The run is over, and a program that never waits would not notice.
            await wait(run.env.event())
        run.members.end_step(node)
        if node is run.members.reporter:
            self._report_progress(node)
            run.personal.end_step(run.nodes)
            run.resuming.archive.collect(self._logs(), self._num_final_rows)
        continues = await self._should_continue(node)
        if node is run.members.leader:
            run.resuming.end_step(node.step, run.evaluations.ready_rows, is_end=not continues)
        if not continues:
            run.members.dismiss_waiting()
            if node is run.members.leading_server:
                run.cluster.link_stats.end_training(run.env.now)
        return continues

    def _logs(self) -> list[RankLog]:
        return [node.log for node in self._run.nodes]

    def _num_final_rows(self, log: RankLog) -> int:
        """Return how many of the rows in a log can no longer change."""
        run = self._run
        num = run.restarts.num_final_rows(log)
        if run.experiment.large is not None:  # the small model adds its values only when a counting rank ends a step
            last_two = run.members.leader.log.rows[-2:]
            replayed_until = last_two[0]["time"] if len(last_two) == 2 else 0.0
            num = min(num, bisect_left(log.rows, replayed_until, key=itemgetter("time")))
        return num

    async def _should_continue(self, node: RankProcess) -> bool:
        """Ask the barrier whether to continue; keep the node's models if slower workers delay the evaluation."""
        run = self._run
        awaits_workers = run.has_values and self._measures.scores_mean and run.experiment.strategy.is_lock_step
        if awaits_workers and run.barrier.is_evaluation(node.now, node.step):
            self._submitted.setdefault(node.step, {}).update(_latest_models([node]))
        return await run.barrier.decide(node)

    # --- evaluations ------------------------------------------------------------------------------------------

    def evaluate(self, step: int, time: float) -> TargetScore:
        """Evaluate the result of a step; return `Schedule.score` if the score may end the run."""
        run = self._run
        if not run.has_values:
            return None if self._verdict is None else self._verdict(step, time)
        replicas = self._take_replicas(step)
        absent = [rank for rank in range(len(run.experiment.task.dataset.sites)) if not run.nodes[rank].is_up]
        score = run.evaluations.add(time, step, run.members.leader.models, replicas, absent)
        if run.experiment.task.schedule.is_reached(score):
            self.end_with(replicas)  # asynchronous workers still finish their steps, which must not count
        return score

    def end_in_pause(self) -> None:
        """Evaluate the last step of an elastic run that ends while its members wait."""
        run = self._run
        members = [run.nodes[rank] for rank in sorted(run.members.workers)]
        last = max([*members, *run.nodes], key=lambda node: node.step if node.models else 0)
        for node in members:
            node.models = node.models or last.models  # a new member has a copy of the state, but has ended no step
        if run.has_values and last.models:
            replicas = {node.rank: node.models for node in members if self._measures.reads_workers}
            self.end_with(replicas)
            run.evaluations.evaluate_final(run.env.now, last.step, run.members.leader.models, replicas)

    def end_with(self, replicas: Replicas) -> None:
        """Name the workers' models whose mean is the run's result, instead of their latest models."""
        self._final_replicas = replicas

    def final_replicas(self) -> Replicas:
        """Return the workers' models whose mean is the run's result."""
        return self._final_replicas or self._member_models()

    def _take_replicas(self, step: int) -> Replicas:
        """Return the workers' models for the evaluation of a step, if it needs them."""
        run = self._run
        if not self._measures.reads_workers:
            return {}
        if run.experiment.is_personal:
            return run.experiment.personal_models(run.members.leader.models, run.personal.committed)
        # Asynchronous workers have no common step, and the last step is known only when it ends.
        return self._submitted.pop(step, None) or self._member_models()

    def _member_models(self) -> Replicas:
        return _latest_models(self._run.nodes[rank] for rank in self._run.members.workers)

    def rewind(self) -> None:
        """Forget the models that await an evaluation, because the run goes back to a checkpoint."""
        self._submitted, self._final_replicas = {}, {}

    # --- progress ---------------------------------------------------------------------------------------------

    def _report_progress(self, node: RankProcess) -> None:
        run = self._run
        run.failure.share_signal(node.step)
        if self._progress is not None:
            # A server has no loss of its own.
            worker = node if run.members.is_elastic else run.nodes[0]
            last_step = run.experiment.task.schedule.last_step
            self._progress(node.now, node.step, last_step, last_loss(worker.log.rows), self._sent_nbytes())
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self._live_results)

    def _progress_state(self) -> dict[str, Any]:
        first = self._run.members.leader
        return {"steps": first.step, "time_s": first.now, "bytes": {"total": self._sent_nbytes()}}

    def _sent_nbytes(self) -> int:
        """Return the total that all ranks have sent so far [byte]."""
        return sum(node.log.sent_nbytes for node in self._run.nodes)


def _latest_models(nodes: Iterable[RankProcess]) -> dict[int, Sequence[Params]]:
    """Return the models of the workers among `nodes` that are up and have ended a step, by rank."""
    return {
        node.rank: list(node.models) for node in nodes if node.rank < node.world_size and node.is_up and node.models
    }
