"""The requests that a worker sends to the coordinator, and the views sent in reply."""

from __future__ import annotations

import zlib
from typing import Any, Final, Literal, NamedTuple

RequestKind = Literal["regroup", "commit", "watch", "watch_group"]

FAILED: Final = "failed"
COMMITTED: Final = "committed"
CHANGING: Final = "changing"
"""The answers to `commit`: the step must be repeated, counts, or counts and is followed by a new view."""

_TAG_NBYTES: Final = 32


class View(NamedTuple):
    """The workers that train together; all members get the same view.

    Attributes:
        number: counts the views of a run from 1; 0 in a run whose members never change.
        members: the workers' ranks, ascending.
        step: the step after which the view begins.
        copies: `(donor, receiver)` for each member that lacks the state of that step.
    """

    number: int
    members: tuple[int, ...]
    step: int = 0
    copies: tuple[tuple[int, int], ...] = ()

    @classmethod
    def of(cls, plain: Any) -> View:
        """Return the view that was sent or recorded as plain data."""
        if isinstance(plain, cls):
            return plain
        number, members, step, copies = plain
        return cls(number, tuple(members), step, tuple((donor, receiver) for donor, receiver in copies))


class MembershipRequest(NamedTuple):
    """A worker's request to the coordinator.

    Attributes:
        kind: `regroup` leaves the current view, and is answered with the next `View`, or None if the run is over.
            `commit` votes for a step, and is answered with `FAILED`, `COMMITTED` or `CHANGING`. `watch` is answered
            with None once the view is revoked, and `watch_group` once the worker must leave or has left the view.
        view: the number of the worker's view.
        step: the step to commit, or the last step whose state the worker has.
        wasted: the time spent on a step that must be repeated [s], or None.
        lost: the peers that the worker cannot reach; the driver fills this in.
    """

    kind: RequestKind
    view: int
    step: int = 0
    wasted: float | None = None
    lost: tuple[int, ...] = ()

    @property
    def is_watch(self) -> bool:
        """Whether the request runs beside the program, and so does not count as the rank's waiting time."""
        return self.kind in ("watch", "watch_group")


def tag_with_view(view: int, tag: str, spare: int = 0) -> str:
    """Return a tag that no message of another view has, with room for `spare` more bytes.

    Example:
        >>> tag_with_view(3, "gradient 7")
        'gradient 7.3'
    """
    full = f"{tag}.{view}"
    return full if len(full.encode()) + spare <= _TAG_NBYTES else f"{zlib.crc32(tag.encode()):08x}.{view}"


def is_from_older_view(view: int, tag: str) -> bool:
    """Return whether a result of `tag_with_view` belongs to a view before this one."""
    return int(tag.rpartition(".")[2]) < view
