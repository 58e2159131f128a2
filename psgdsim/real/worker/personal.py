"""A server's copies of its clients' local parameters, for evaluations, checkpoints and the run folder."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import Any

from psgdsim.base.types import Personal
from psgdsim.real.net.tasks import gather


class PersonalCopies:
    """Asks only the clients that the server has heard from since: others have not trained, or may hang.

    Args:
        ask: `(rank) -> [local parameters]`, or nothing if it has none; the messages are not the program's.
        lost: returns the ranks that are gone, and their parameters with them.
        known: the copies in the checkpoint that the run resumes from.

    Attributes:
        heard: the senders of the program's messages since the last `collect`.
    """

    def __init__(
        self,
        ask: Callable[[int], Coroutine[Any, Any, Sequence[Any]]],
        lost: Callable[[], Collection[int]],
        known: Personal,
    ) -> None:
        self._lost, self._ask, self._known = lost, ask, known
        self.heard: set[int] = set()

    async def collect(self) -> Personal:
        """Return the latest local parameters of all clients that have any."""
        ranks, self.heard = sorted(self.heard), set()
        answers = dict(zip(ranks, await gather(list(map(self._ask, ranks))), strict=True))
        outdated = {*answers, *self._lost()}
        kept = {rank: local for rank, local in self._known.items() if rank not in outdated}
        self._known = kept | {rank: answer[0] for rank, answer in answers.items() if answer}
        return self._known
