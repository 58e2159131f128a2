"""The end of a step on a counting rank: progress, evaluations, the decision to continue, and the run's checkpoint."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Protocol

from psgdsim.base.types import Params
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
        self._needs_replicas = run.has_values and run.experiment.task.measures.needs_replicas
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
        """Ask the barrier whether to continue; submit the node's models if the evaluation needs all replicas."""
        run = self._run
        if not (self._needs_replicas and run.experiment.strategy.is_lock_step):
            return await run.barrier.decide(node)
        is_evaluation = run.barrier.is_evaluation(node.now, node.step)
        if is_evaluation:
            run.evaluations.add_replicas(node.step, self._worker_models(node))
        continues = await run.barrier.decide(node)
        if not (continues or is_evaluation):  # the last step is always evaluated
            run.evaluations.add_replicas(node.step, self._worker_models(node))
        return continues

    # --- evaluations ------------------------------------------------------------------------------------------

    def evaluate(self, step: int, time: float) -> TargetScore:
        """Evaluate the first counting rank's models; return `Schedule.score` if the score may end the run."""
        run = self._run
        if not run.has_values:
            return None if self._verdict is None else self._verdict(step, time)
        num_awaited = self._collect_replicas(step, time) if self._needs_replicas else 0
        absent = [rank for rank in range(len(run.experiment.task.dataset.sites)) if not run.nodes[rank].is_up]
        return run.evaluations.add(time, step, run.members.leader.models, num_awaited, absent)

    def end_in_pause(self) -> None:
        """Evaluate the last step of an elastic run that ends while its members wait."""
        run = self._run
        members = [run.nodes[rank] for rank in sorted(run.members.workers)]
        last = max([*members, *run.nodes], key=lambda node: node.step if node.models else 0)
        for node in members:
            node.models = node.models or last.models  # a new member has a copy of the state, but has ended no step
        if run.has_values and last.models:
            replicas = {node.rank: node.models for node in members if self._needs_replicas}
            run.evaluations.evaluate_final(run.env.now, last.step, run.members.leader.models, replicas)

    def _collect_replicas(self, step: int, time: float) -> int:
        """Give an evaluation the workers' models; return how many workers the evaluation must wait for instead."""
        run = self._run
        strategy = run.experiment.strategy
        if run.experiment.is_personal:
            personal = run.experiment.personal_models(run.members.leader.models, run.personal.committed)
            run.evaluations.add_replicas(step, personal)
            return 0
        if not strategy.is_lock_step:
            # The workers have no common step, so each counts with its latest models.
            latest: dict[int, Sequence[Params]] = {}
            for node in run.nodes:
                latest |= self._worker_models(node)
            run.evaluations.add_replicas(step, latest)
            return 0
        if run.barrier.awaits_evaluation(time, step):  # all workers submit their models before the barrier
            return 0
        return sum(run.nodes[rank].is_up for rank in run.members.workers)

    def _worker_models(self, node: RankProcess) -> dict[int, Sequence[Params]]:
        """Return a node's latest models by rank; nothing unless it is a worker that is up."""
        is_worker = node.rank < node.world_size
        if not (is_worker and node.is_up and node.models):
            return {}
        return {node.rank: node.models}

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
