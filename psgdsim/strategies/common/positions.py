"""A server's record of where each worker is in its data; workers that no checkpoint has continue from there."""

from __future__ import annotations

from typing import Any


class DataPositions:
    """The number of batches, or rounds, that each worker has used.

    Attributes:
        counts: the numbers, by rank.

    Example:
        >>> positions, resumed = DataPositions(2), DataPositions(2)
        >>> positions.counts[1] += 3
        >>> resumed.take_from(positions.beside("a state")), resumed.counts
        ('a state', [0, 3])
    """

    def __init__(self, world_size: int) -> None:
        self.counts = [0] * world_size

    def beside(self, state: Any) -> dict[str, Any]:
        """Return a server's state for `Node.checkpoint`, with the positions."""
        return {"server": state, "positions": list(self.counts)}

    def take_from(self, saved: dict[str, Any]) -> Any:
        """Adopt the positions in a result of `beside`, and return the server's state."""
        self.counts = list(saved["positions"])
        return saved["server"]

    def for_welcome(self, worker: int) -> tuple[int, ...]:
        """Return the last entries of the message that starts a worker: its position, or none at the beginning."""
        return (self.counts[worker],) if self.counts[worker] else ()
