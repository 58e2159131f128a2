"""The end of a step on a counting rank: progress, evaluations, the decision to continue, and the run's checkpoint."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Protocol

from psgdsim.base.errors import Interrupted
from psgdsim.base.types import Params
from psgdsim.core.stop_rules import TargetScore
from psgdsim.core.trace import ProgressCallback, RunJournal
from psgdsim.sim.node.live_results import SimLiveResults
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.rank import BaseSimNode
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.restarts import RestartManager
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.values import processes
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.last_loss import last_loss

ScoreCallback = Callable[[int, float], TargetScore]
"""`(step, time)` -> `Schedule.score`; takes the place of each evaluation in a run without values."""


class _StepEndContext(SimContext, Protocol):
    resuming: ResumeManager
    restarts: RestartManager
    evaluations: SimEvaluations

    @property
    def distinct_nodes(self) -> Sequence[BaseSimNode]: ...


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
        is_untraced = run.experiment.trace == "off"
        self._live_results = SimLiveResults(
            run.nodes, run.resuming.archive, run.evaluations, self._progress_state, is_untraced=is_untraced
        )

    async def end(self, node: BaseSimNode) -> bool:
        """Return whether a node continues after ending a step."""
        run = self._run
        if run.failure.error is not None:
            # The run is over, and a program that never waits would not notice.
            await wait(run.env.event())
        run.members.end_step(node)
        if node is run.members.reporter:
            self._report_progress(node)
            run.personal.end_step(run.nodes)
            run.resuming.archive.collect(run.distinct_nodes, self._num_final_rows)
        continues = await self._should_continue(node)
        if node is run.members.leader:
            run.resuming.end_step(node.step, run.distinct_nodes, run.evaluations.ready_rows, is_end=not continues)
        if not continues:
            run.members.dismiss_waiting()
            if node is run.members.leading_server:
                run.cluster.link_stats.end_training(run.env.now)
        return continues

    def _num_final_rows(self, node: BaseSimNode) -> int:
        """Return how many of the rows in a node's log can no longer change."""
        run = self._run
        num = run.restarts.num_final_rows(node)
        if run.experiment.large is not None:  # the small model adds its values only when a counting rank ends a step
            last_two = run.members.leader.log.rows[-2:]
            replayed_until = last_two[0]["time"] if len(last_two) == 2 else 0.0
            num = min(num, bisect_left(node.log.rows, replayed_until, key=itemgetter("time")))
        return num

    async def _should_continue(self, node: BaseSimNode) -> bool:
        """Ask the barrier whether to continue; submit the node's models if the evaluation needs all replicas."""
        run = self._run
        if not (self._needs_replicas and run.experiment.strategy.is_lock_step):
            return await run.barrier.decide(node)
        is_evaluation = run.barrier.is_evaluation(node.earliest, node.step)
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
        return run.evaluations.add(time, step, run.members.leader.models, num_awaited)

    def _collect_replicas(self, step: int, time: float) -> int:
        """Give an evaluation the workers' models; return how many workers the evaluation must wait for instead."""
        run = self._run
        strategy = run.experiment.strategy
        if strategy.models.is_personal:
            personal = run.experiment.personal_models(run.members.leader.models, run.personal.committed)
            run.evaluations.add_replicas(step, personal)
            return 0
        if not strategy.is_lock_step:
            # The workers have no common step, so each counts with its latest models.
            latest: dict[int, Sequence[Params]] = {}
            for node in run.distinct_nodes:
                latest |= self._worker_models(node)
            run.evaluations.add_replicas(step, latest)
            return 0
        if run.barrier.awaits_evaluation(time, step):  # all workers submit their models before the barrier
            return 0
        return sum(run.nodes[rank].is_up for rank in run.members.workers)

    def _worker_models(self, node: BaseSimNode) -> dict[int, Sequence[Params]]:
        """Return the latest models of a node's workers, by rank."""
        is_worker = node.ranks[0] < node.world_size
        if not (is_worker and node.is_up and node.models):
            return {}
        return dict(zip(node.ranks, node.models_of_each(), strict=True))

    # --- progress ---------------------------------------------------------------------------------------------

    def _report_progress(self, node: BaseSimNode) -> None:
        run = self._run
        if processes.is_distributed() and (signum := processes.end_step(node.step, run.failure.signum)):
            run.failure.error = Interrupted(signum)
        if self._progress is not None:
            # A server has no loss of its own.
            worker = node if run.members.is_elastic else run.nodes[0]
            last_step = run.experiment.task.schedule.last_step
            self._progress(node.first_time, node.step, last_step, last_loss(worker.log), self._sent_nbytes())
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self._live_results)

    def _progress_state(self) -> dict[str, Any]:
        first = self._run.members.leader
        return {"steps": first.step, "time_s": first.first_time, "bytes": {"total": self._sent_nbytes()}}

    def _sent_nbytes(self) -> int:
        """Return the total that all ranks have sent so far [byte]."""
        total = 0
        for node in self._run.distinct_nodes:
            nbytes: Any = node.log.sent_nbytes  # vectorized workers have an array once their counts differ
            total += nbytes * len(node.ranks) if isinstance(nbytes, int) else int(nbytes.sum())
        return total
