"""Links reserved by analytic collectives, whose timing is only valid while no other traffic uses the links."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol


class LinkHolder(Protocol):
    """A collective that holds links."""

    def is_over_by(self, time: float) -> bool:
        """Return whether the collective's last message is known to arrive by `time` [s]."""

    def fall_back(self) -> None:
        """Release the links, and continue with individually simulated messages."""


class LinkClaims:
    """Each link's holder and number of messages, including messages whose latency has not yet passed.

    `on_change` is called with a link just before its bandwidth or latency changes.
    """

    def __init__(self, num_links: int) -> None:
        self.on_change: Callable[[int], None] = lambda _link: None
        self._holders: dict[int, LinkHolder] = {}
        self._num_messages = [0] * num_links

    def claim(self, claimant: LinkHolder, links: Sequence[int], enters: float) -> bool:
        """Reserve links from the time `enters` on [s]; return False if other traffic uses the links."""
        if self._evict_holders(links, enters) or any(map(self._num_messages.__getitem__, links)):
            return False
        self._holders.update(dict.fromkeys(links, claimant))
        return True

    def release(self, claimant: LinkHolder, links: Sequence[int]) -> None:
        """Release the links that no later collective has claimed."""
        for link in links:
            if self._holders.get(link) is claimant:
                del self._holders[link]

    def add_message(self, links: Sequence[int], enters: float) -> None:
        """Count a message that enters links at the time `enters` [s], and evict conflicting collectives."""
        if self._holders:
            self._evict_holders(links, enters)
        for link in links:
            self._num_messages[link] += 1

    def remove_message(self, links: Sequence[int]) -> None:
        """Forget a message that has arrived or was cancelled."""
        for link in links:
            self._num_messages[link] -= 1

    def _evict_holders(self, links: Sequence[int], enters: float) -> bool:
        """Make collectives that hold any of `links` after `enters` [s] fall back; return whether any did."""
        if self._holders.keys().isdisjoint(links):
            return False
        holders = dict.fromkeys(self._holders[link] for link in links if link in self._holders)
        conflicting = [holder for holder in holders if not holder.is_over_by(enters)]
        for holder in conflicting:
            holder.fall_back()
        return bool(conflicting)
