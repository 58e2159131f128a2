"""Evaluations on data that stays at its sites: one rank sends its models, and each site answers with sums."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Mapping, Sequence
from concurrent.futures import Executor
from typing import Final

import msgspec

from psgdsim.base.errors import PeerLost, SiteError
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.core.evaluation import replicas_of_model
from psgdsim.core.site_evaluation import SiteEvaluator, SiteScores
from psgdsim.real.net.tasks import gather
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.site import WorkerSite
from psgdsim.real.worker.snapshots import EvalRows

_REQUEST_TAG: Final = "scores?"
_REPLY_TAG: Final = "scores"
_RETRY_SECONDS: Final = 0.05

_Answer = list[SiteScores] | str
"""A site's scores of each model, or the public message of its error."""


class SiteScoring:
    """One rank's part in the evaluations on data at sites.

    Args:
        evaluator: the task's evaluator.
        node: a node of this rank whose messages are neither counted nor traced as the program's.
        executor: the thread that computes.
        site: the site of this process.
    """

    def __init__(self, evaluator: SiteEvaluator, node: RealNode, executor: Executor, site: WorkerSite) -> None:
        self._evaluator, self._node, self._executor, self._site = evaluator, node, executor, site
        self._serials = itertools.count()

    async def evaluate(
        self, models: Sequence[Params], replicas: Mapping[int, Sequence[Params]], ranks: Sequence[int]
    ) -> EvalRows:
        """Return a row for each model, from the sites at `ranks` that are not lost; see `Evaluator.evaluate_all`.

        Raises:
            SiteError: a site has failed to score its samples.
        """
        serial = next(self._serials)
        answers = await gather([self._ask(rank, serial, list(models), list(replicas.get(rank, ()))) for rank in ranks])
        for failure in (answer for answer in answers if isinstance(answer, str)):
            raise SiteError(failure)

        def merge() -> EvalRows:
            by_rank = {rank: own for rank, own in zip(ranks, answers, strict=True) if own}
            by_model = ({rank: own[i] for rank, own in by_rank.items()} for i in range(len(models)))
            parts = enumerate(zip(models, by_model, strict=True))
            return [
                self._evaluator.merge(model, scores, replicas_of_model(replicas, i)) for i, (model, scores) in parts
            ]

        return await asyncio.get_running_loop().run_in_executor(self._executor, merge)

    async def _ask(self, rank: int, serial: int, models: list[Params], own: list[Params]) -> _Answer:
        """Return a site's answer; no scores if the site is lost."""
        if rank == self._node.rank:
            return await self.score(models, own)
        with contextlib.suppress(PeerLost):
            await self._node.send(rank, (serial, models, own), tag=_REQUEST_TAG)
            answered = -1
            while answered != serial:  # an evaluation that was cancelled has left its answer
                answered, data = (await self._node.recv(rank, tag=_REPLY_TAG)).payload
            answer: _Answer = msgspec.msgpack.decode(np.asarray(data).tobytes(), type=_Answer)
            return answer
        return []

    async def score(self, models: Sequence[Params], own: Sequence[Params]) -> _Answer:
        """Return this site's scores of the models, and of its own versions of them, if any."""
        return await asyncio.get_running_loop().run_in_executor(self._executor, self._score_here, models, own)

    def _score_here(self, models: Sequence[Params], own: Sequence[Params]) -> _Answer:
        pairs = itertools.zip_longest(models, own)
        try:
            scores = [self._evaluator.score_site(self._node.rank, model, replica) for model, replica in pairs]
        except Exception as error:  # the user's code may raise anything
            return self._site.public_message(error)
        for failed in (each for each in scores if each.problem is not None):
            failed.problem = self._site.withhold(str(failed.problem), f"site {self._site.name}: a metric has failed")
        return scores

    async def serve(self) -> None:
        """Answer the requests of whichever rank evaluates, until cancelled."""
        while True:
            try:
                request = await self._node.recv(tag=_REQUEST_TAG)
                serial, models, own = request.payload
                data = msgspec.msgpack.encode(await self.score(models, own))
                await self._node.send(request.src, (serial, np.frombuffer(data, np.uint8)), tag=_REPLY_TAG)
            except PeerLost:
                await asyncio.sleep(_RETRY_SECONDS)  # while all others are lost, a receive fails at once
