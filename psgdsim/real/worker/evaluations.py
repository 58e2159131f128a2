"""A rank's part of an evaluation: the first counting rank computes it, and may ask the workers for their models."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from concurrent.futures import Executor
from typing import Final

from psgdsim.base.errors import PeerLost
from psgdsim.base.types import Params, Personal
from psgdsim.core.metrics.base import Best
from psgdsim.real.control.parcels import Sender
from psgdsim.real.net.connection import cancel
from psgdsim.real.net.mesh import Mesh
from psgdsim.real.net.tasks import gather
from psgdsim.real.worker.barriers import Rows
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.personal import PersonalCopies
from psgdsim.scenario.experiment import Experiment

_QUESTION: Final = "models?"
_ANSWER: Final = "models"
_RETRY_SECONDS: Final = 0.05


class RankEvaluations:
    """The evaluations of one rank.

    Args:
        node: the program's node.
        aside: another node of this rank, whose messages are neither counted nor traced as the program's.
        parcels: sends the best model to the coordinator.
        executor: the thread that computes the evaluations.
    """

    def __init__(
        self, experiment: Experiment, node: RealNode, aside: RealNode, parcels: Sender, executor: Executor
    ) -> None:
        self._experiment = experiment
        self._task = experiment.task
        self._node = node
        self._aside = aside
        self._parcels = parcels
        self._executor = executor
        self._needs_replicas = self._task.measures.needs_replicas
        self._answering: list[asyncio.Task[None]] = []
        if self._needs_replicas or experiment.keeps_local:
            self._answering.append(asyncio.create_task(self._answer()))
        self._best: Best | None = None

    def copy_personal(self, mesh: Mesh, saved: Personal) -> None:
        """Let the server of personal models keep copies of them, beginning with those of a checkpoint."""
        if self._experiment.keeps_local and self._node.role == "server":
            self._node.copies = PersonalCopies(self._ask, lambda: mesh.lost, saved)

    async def warm_up(self) -> None:
        """Compile the evaluation, and discard its result."""
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(
            self._executor, lambda: self._task.evaluator.evaluate_all(self._experiment.initial_models(), {})
        )

    async def evaluate_start(self) -> Rows:
        """Evaluate the initial models."""
        models = await asyncio.get_running_loop().run_in_executor(self._executor, self._experiment.initial_models)
        return await self._evaluate(0, models, {})

    async def evaluate(self, step: int, models: Sequence[Params]) -> Rows:
        """Evaluate this rank's models of a step, together with the workers' latest ones if they are needed."""
        if self._needs_replicas and self._node.copies is not None:
            personal = await self._node.copies.collect()
            return await self._evaluate(step, models, self._experiment.personal_models(models, personal))
        others = [rank for rank in self._node.view.members if rank != self._node.rank]
        if not (self._needs_replicas and others):
            return await self._evaluate(step, models, {})
        answers = await gather([self._ask(rank) for rank in others])
        by_rank = zip([self._node.rank, *others], [models, *answers], strict=True)
        replicas = {rank: each for rank, each in by_rank if each}
        return await self._evaluate(step, models, replicas)

    async def _evaluate(self, step: int, models: Sequence[Params], replicas: Mapping[int, Sequence[Params]]) -> Rows:
        loop = asyncio.get_running_loop()
        criterion = self._task.schedule.keep_best
        rows = await loop.run_in_executor(self._executor, self._task.evaluator.evaluate_all, models, replicas)
        rows = self._task.measures.after(step, rows)
        if criterion is None:
            return rows
        best = Best.of(criterion, step, rows)
        if best is not None and best.beats(self._best):
            self._best = best
            await self._parcels.offer("best", (best, models[best.model]))
        return rows

    async def _ask(self, rank: int) -> Sequence[Params]:
        """Return a worker's models, or its local parameters; none if it is lost or has not ended a step yet."""
        try:
            await self._aside.send(rank, None, tag=_QUESTION)
            answer = await self._aside.recv(rank, tag=_ANSWER)
            return list(answer.payload)
        except PeerLost:
            return []

    async def _answer(self) -> None:
        while True:
            try:
                question = await self._aside.recv(tag=_QUESTION)
                node = self._node
                answer = [node.local] if node.local else list(node.models)
                if node.is_between_views:  # its group is broken, and its models are those of an earlier step
                    answer = []
                await self._aside.send(question.src, answer, tag=_ANSWER)
            except PeerLost:
                await asyncio.sleep(_RETRY_SECONDS)  # while all others are lost, a receive fails at once

    async def close(self) -> None:
        """Stop answering requests for models."""
        await cancel(*self._answering)
