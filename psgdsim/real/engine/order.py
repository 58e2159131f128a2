"""One order for the collectives of all process groups, which NCCL needs where groups overlap.

Once all members of a collective are ready, each proposes a ticket later than any seen so far. The latest
proposal becomes the collective's ticket. A rank runs a collective when it has no earlier ticket or proposal. So any two
ranks run their common collectives in the same order, one at a time, and groups without a common rank stay independent.

Source: Skeen's algorithm for atomic multicast. For the need, see "Safe concurrent usage" at PyTorch's `new_group`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

Ticket = tuple[int, int]
"""A sequence number and the proposing rank."""


class CollectiveOrder:
    """The queued and running collectives of one rank."""

    def __init__(self, rank: int) -> None:
        self._rank = rank
        self._latest_number = 0
        self._tickets: dict[asyncio.Event, Ticket] = {}

    @asynccontextmanager
    async def turn(self, agree: Callable[[Ticket], Awaitable[Ticket]]) -> AsyncIterator[None]:
        """Run a block in a collective's turn; `agree` takes this rank's proposal, and returns the members' latest."""
        is_first = asyncio.Event()
        self._latest_number += 1
        proposal = self._latest_number, self._rank
        self._tickets[is_first] = proposal
        try:
            ticket = await agree(proposal)
            self._latest_number = max(self._latest_number, ticket[0])
            self._tickets[is_first] = ticket
            is_first.clear()  # its proposal may have been the first
            self._wake_first()
            await is_first.wait()
            yield
        finally:
            del self._tickets[is_first]
            self._wake_first()

    def _wake_first(self) -> None:
        if self._tickets:
            min(self._tickets, key=self._tickets.__getitem__).set()
