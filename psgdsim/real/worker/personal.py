"""A server's copies of its clients' local parameters, for evaluations, checkpoints and the run folder."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import Any

from psgdsim.base.types import Params, Personal
from psgdsim.real.net.tasks import gather


class PersonalCopies:
    """A server's copies of its clients' local parameters, which `collect` brings up to date.

    It asks only the clients that have sent a message since the last time. The others have not trained, or may hang.

    Args:
        ask: `(rank) -> [local parameters]`, or `[]` if it has none; its messages are not counted as the program's.
        lost: returns the ranks that are lost; their copies are dropped.
        known: the copies in the checkpoint that the run resumes from.

    Attributes:
        heard: the senders of the program's messages since the last `collect`.
    """

    def __init__(
        self,
        ask: Callable[[int], Coroutine[Any, Any, Sequence[Params]]],
        lost: Callable[[], Collection[int]],
        known: Personal,
    ) -> None:
        self._lost = lost
        self._ask = ask
        self._known = known
        self.heard: set[int] = set()

    async def collect(self) -> Personal:
        """Return the latest local parameters of all clients that have any."""
        ranks = sorted(self.heard)
        self.heard = set()
        replies = await gather([self._ask(rank) for rank in ranks])
        answers = dict(zip(ranks, replies, strict=True))
        outdated = {*answers, *self._lost()}
        kept = {rank: local for rank, local in self._known.items() if rank not in outdated}
        self._known = kept | {rank: answer[0] for rank, answer in answers.items() if answer}
        return self._known
