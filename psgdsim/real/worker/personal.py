"""A server's copies of its clients' local parameters, for evaluations, checkpoints and the run folder."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import Any

from psgdsim.base.types import Params, PersonalParams
from psgdsim.real.net.tasks import gather


class PersonalCopies:
    """A server's copies of its clients' local parameters, which `collect` brings up to date.

    The server asks only the clients that have sent a message since the last `collect`. Other clients have not trained,
    or may hang.

    Args:
        ask: `(rank) -> [local parameters]`, or `[]` if the rank has none; the messages do not count as program traffic.
        lost: returns the lost ranks, whose copies are dropped.
        own: returns the server's own entry, by rank; empty if it has none.
        known: the copies in the checkpoint that the run resumes from.

    Attributes:
        recent_senders: the senders of the program's messages since the last `collect`.
    """

    def __init__(
        self,
        ask: Callable[[int], Coroutine[Any, Any, Sequence[Params]]],
        lost: Callable[[], Collection[int]],
        own: Callable[[], PersonalParams],
        known: PersonalParams,
    ) -> None:
        self._lost = lost
        self._request = ask
        self._own = own
        self._by_rank = known
        self.recent_senders: set[int] = set()

    async def collect(self) -> PersonalParams:
        """Return the latest local parameters of all clients that have any."""
        ranks = sorted(self.recent_senders)
        self.recent_senders = set()
        replies = await gather([self._request(rank) for rank in ranks])
        answers = dict(zip(ranks, replies, strict=True))
        outdated = {*answers, *self._lost()}
        unchanged = {rank: local for rank, local in self._by_rank.items() if rank not in outdated}
        self._by_rank = unchanged | {rank: answer[0] for rank, answer in answers.items() if answer} | self._own()
        return self._by_rank
