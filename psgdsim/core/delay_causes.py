"""What delays messages, on a simulation's timeline and in explanations."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from psgdsim.base.errors import plural

if TYPE_CHECKING:
    from psgdsim.base.arrays.spans import Floats

FREEZE: Final = "freeze"
SLOWDOWN: Final = "slowdown"
RANDOM_DELAYS: Final = "jitter or loss"


class DelayCauses(NamedTuple):
    """The disturbances that messages have met; `str` gives their common name.

    Example:
        >>> print(DelayCauses(frozen_ranks=[3], slow_links=["a.up", "b.up"]))
        freeze of rank 3, slowdown of links a.up and b.up
    """

    frozen_ranks: Sequence[int] = ()
    has_partition: bool = False
    down_links: Sequence[str] = ()
    slow_links: Sequence[str] = ()
    has_background: bool = False
    has_random_delays: bool = False

    def __str__(self) -> str:
        names = [
            _name_with_owner(FREEZE, "rank", self.frozen_ranks),
            "network partition" if self.has_partition else "",
            _name_with_owner("outage", "link", self.down_links),
            _name_with_owner(SLOWDOWN, "link", self.slow_links),
            f"{SLOWDOWN} by background traffic" if self.has_background else "",
            RANDOM_DELAYS if self.has_random_delays else "",
        ]
        return ", ".join(filter(None, names))


class CollectiveDelay(NamedTuple):
    """The time that disturbances have added to a collective; each part has all groups' starts and ends [s]."""

    causes: str = ""
    parts: Sequence[tuple[Floats, Floats]] = ()


def delay_name(tag: str, causes: str) -> str:
    """Return the name of the `delay` event of a message or a collective."""
    return f"{tag}: {causes}"


def split_delay_name(name: str) -> tuple[str, str]:
    """Return the tag and the causes in a `delay_name`."""
    tag, _, causes = name.rpartition(": ")
    return tag, causes


def _name_with_owner(cause: str, noun: str, owners: Sequence[object]) -> str:
    if len(owners) > 2:
        return f"{cause} of several {noun}s"
    return f"{cause} of {plural(noun, len(owners))} {' and '.join(map(str, owners))}" if owners else ""
