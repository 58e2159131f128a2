"""A rank's side of evaluation: the first counting rank evaluates, and may request the workers' models."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Final, NamedTuple

from psgdsim.base.errors import PeerLost, SiteError
from psgdsim.base.types import Params, PersonalParams
from psgdsim.core.evaluation_log import evaluate_step
from psgdsim.core.metrics.base import BestEvaluation
from psgdsim.core.metrics.mean_model import Replicas, mean_models
from psgdsim.core.site_evaluation import SiteEvaluator
from psgdsim.real.control.parcels import ParcelSender
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.real.net.mesh import PeerMesh
from psgdsim.real.net.tasks import gather
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.personal import PersonalCopies
from psgdsim.real.worker.site import WorkerSite
from psgdsim.real.worker.site_scores import SiteScoring
from psgdsim.real.worker.snapshots import EvalRows, ModelSnapshot, may_evaluate_while_training
from psgdsim.scenario.experiment import Experiment

_REQUEST_TAG: Final = "models?"
_REPLY_TAG: Final = "models"
_RETRY_SECONDS: Final = 0.05


class _Observation(NamedTuple):
    """The models to evaluate, the workers' models if a metric needs them, and the spread around mean models."""

    models: Sequence[Params]
    replicas: Replicas
    distances: Sequence[float] = ()


class RankEvaluations:
    """The evaluations of one rank.

    Args:
        node: the program's node.
        side_node: another node of this rank, whose messages are neither counted nor traced as the program's.
        parcels: sends the best model to the coordinator.
        executor: the thread that computes the program's kernels.
        site: the site of this process, in a run whose data has sites.
    """

    def __init__(
        self,
        experiment: Experiment,
        node: RealNode,
        side_node: RealNode,
        parcels: ParcelSender,
        executor: Executor,
        site: WorkerSite,
    ) -> None:
        self._experiment = experiment
        self._task = experiment.task
        self._node = node
        self._side_node = side_node
        self._parcels = parcels
        keeps_snapshots = node.role == "server" or not experiment.strategy.is_lock_step
        self._own_thread = ThreadPoolExecutor(1, "evaluation")  # it starts only when it is used
        has_own_thread = keeps_snapshots and may_evaluate_while_training(experiment, node.rank)
        self._executor = self._own_thread if has_own_thread else executor
        self._measures = self._task.measures
        self._observations: dict[int, asyncio.Task[_Observation]] = {}  # by step
        self._latest_mean: asyncio.Task[_Observation] | None = None
        self._serving_tasks: list[asyncio.Task[None]] = []
        if self._measures.reads_workers or experiment.keeps_local:
            self._serving_tasks.append(asyncio.create_task(self._serve_model_requests()))
        self._best: BestEvaluation | None = None
        self._site_scoring: SiteScoring | None = None
        if isinstance(self._task.evaluator, SiteEvaluator):
            self._site_scoring = SiteScoring(self._task.evaluator, side_node, executor, site)
            self._serving_tasks.append(asyncio.create_task(self._site_scoring.serve()))

    def copy_personal(self, mesh: PeerMesh, saved: PersonalParams) -> None:
        """Let a server keep copies of the personal models, starting from the copies in a checkpoint."""
        if self._experiment.keeps_local and self._node.role == "server":
            known = self._task.model.setup.personal | saved
            self._node.personal_copies = PersonalCopies(self._request_models, lambda: mesh.lost, self._own_entry, known)

    def _own_entry(self) -> PersonalParams:
        return {self._node.rank: dict(self._node.local)} if self._node.local else {}

    async def warm_up(self) -> None:
        """Compile the evaluation, and discard the result."""
        loop = asyncio.get_running_loop()
        models = await loop.run_in_executor(self._executor, self._experiment.initial_models)
        if self._site_scoring is None:
            await loop.run_in_executor(self._executor, self._task.evaluator.evaluate_all, models, {})
        elif self._node.role == "worker" and isinstance(failure := await self._site_scoring.score(models, ()), str):
            raise SiteError(failure)

    async def evaluate_start(self) -> EvalRows:
        """Evaluate the initial models."""
        models = await asyncio.get_running_loop().run_in_executor(self._executor, self._experiment.initial_models)
        return await self._evaluate(
            ModelSnapshot(0, 0.0, models), _Observation(models, self._experiment.initial_replicas(models))
        )

    async def begin_observation(self, step: int, models: Sequence[Params]) -> None:
        """Collect the workers' latest models if an evaluation needs them; for their mean, in the background."""
        if self._measures.scores_mean:
            if self._latest_mean is not None:  # or requests would pile up behind slow links
                await self._latest_mean
            self._latest_mean = self._observations[step] = asyncio.create_task(self._observe_mean())
        elif self._measures.needs_replicas:
            self._observations[step] = asyncio.create_task(self._observe_replicas(models))
            await self._observations[step]

    async def evaluate(self, step: int, models: Sequence[Params]) -> EvalRows:
        """Evaluate the step that has just ended: this rank's models, or the mean of the workers' models."""
        await self.begin_observation(step, models)
        return await self.evaluate_snapshot(ModelSnapshot(step, self._node.step_time, models))

    async def evaluate_snapshot(self, snapshot: ModelSnapshot) -> EvalRows:
        """Evaluate a step for which `begin_observation` has been called."""
        observing = self._observations.pop(snapshot.step, None)
        observation = _Observation(snapshot.models, {}) if observing is None else await observing
        return await self._evaluate(snapshot, observation)

    async def final_models(self) -> Sequence[Params]:
        """Return the result of a run that has completed, if this rank has evaluated it."""
        if self._latest_mean is None:
            return self._node.models
        return (await self._latest_mean).models

    async def _observe_replicas(self, models: Sequence[Params]) -> _Observation:
        copies = self._node.personal_copies
        if copies is None:
            return _Observation(models, await self._collect_replicas())
        return _Observation(models, self._experiment.personal_models(models, await copies.collect()))

    async def _observe_mean(self) -> _Observation:
        replicas = await self._collect_replicas()
        means = await asyncio.to_thread(mean_models, self._task.model, replicas)
        needed = replicas if self._measures.needs_replicas else {}
        return _Observation([mean.params for mean in means], needed, [mean.distance for mean in means])

    async def _collect_replicas(self) -> Replicas:
        """Return the latest models of the workers that have any."""
        own = {self._node.rank: list(self._node.models)}
        others = [rank for rank in self._node.view.members if rank != self._node.rank]
        answers = await gather([self._request_models(rank) for rank in others])
        return {rank: models for rank, models in (own | dict(zip(others, answers, strict=True))).items() if models}

    def _score(self, snapshot: ModelSnapshot, models: Sequence[Params], replicas: Replicas) -> EvalRows:
        if snapshot.is_last:
            return self._task.evaluator.evaluate_all(models, replicas)
        return evaluate_step(self._task, snapshot.step, snapshot.time, models, replicas)

    async def _evaluate(self, snapshot: ModelSnapshot, observation: _Observation) -> EvalRows:
        step = snapshot.step
        models, replicas, distances = observation
        loop = asyncio.get_running_loop()
        criterion = self._task.schedule.keep_best
        if self._site_scoring is None:
            rows = await loop.run_in_executor(self._executor, self._score, snapshot, models, replicas)
        else:  # a site that is returning listens only once it is a member
            rows = await self._site_scoring.evaluate(models, replicas, self._node.view.members)
        rows = self._task.measures.after(step, rows, distances)
        if criterion is None:
            return rows
        best = BestEvaluation.from_rows(criterion, step, rows)
        if best is not None and best.beats(self._best):
            self._best = best
            await self._parcels.offer("best", (best, models[best.model]))
        return rows

    async def _request_models(self, rank: int) -> Sequence[Params]:
        """Return a worker's models or local parameters; empty if the worker is lost or has finished no step."""
        try:
            await self._side_node.send(rank, None, tag=_REQUEST_TAG)
            answer = await self._side_node.recv(rank, tag=_REPLY_TAG)
            return list(answer.payload)
        except PeerLost:
            return []

    async def _serve_model_requests(self) -> None:
        while True:
            try:
                question = await self._side_node.recv(tag=_REQUEST_TAG)
                node = self._node
                answer = [node.local] if node.local else list(node.models)
                if node.is_between_views:  # its group is broken, and its models are those of an earlier step
                    answer = []
                await self._side_node.send(question.src, answer, tag=_REPLY_TAG)
            except PeerLost:
                await asyncio.sleep(_RETRY_SECONDS)  # while all others are lost, a receive fails at once

    async def close(self) -> None:
        """Stop answering requests for models, and stop evaluating."""
        await cancel_tasks(*self._serving_tasks, *self._observations.values())
        self._own_thread.shutdown(wait=False, cancel_futures=True)
