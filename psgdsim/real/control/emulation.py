"""The additional messages between the ranks and the coordinator of an emulated run."""

from __future__ import annotations

import msgspec


class _BaseNotice(msgspec.Struct, tag=True, forbid_unknown_fields=True, frozen=True):
    """Base of all notices."""


class ComputeStarted(_BaseNotice, frozen=True):
    """A rank begins a gradient, or a part of one (see `Kernel`); `WorkDone` with the same number is the answer."""

    number: int
    rows: int
    share: float | None = None
    continues: bool = False


class CodingStarted(_BaseNotice, frozen=True):
    """A rank begins to encode or decode `nbytes` bytes, or a server begins to sum or apply them."""

    number: int
    nbytes: int
    is_update: bool = False


class SendStarted(_BaseNotice, frozen=True):
    """A rank begins to send a frame, to one rank or to a multicast group."""

    number: int
    dsts: tuple[int, ...]
    nbytes: int
    is_group: bool = False


class ComputeCancelled(_BaseNotice, frozen=True):
    """A rank has cancelled the current computation; a rank runs only one at a time."""


class FaultStepStarted(_BaseNotice, frozen=True):
    """A rank begins a step at which a fault is scheduled."""

    step: int


class LagWarning(_BaseNotice, frozen=True):
    """A rank finds that this machine does not keep up."""

    text: str


class WorkDone(_BaseNotice, frozen=True):
    """A rank's work has finished; `loss` gives the cause if the receiver of a frame is lost."""

    number: int
    loss: str = ""


class FrameArrived(_BaseNotice, frozen=True):
    """The next frame from a rank has arrived; multicast frames are ordered separately."""

    src: int
    is_group: bool = False


class PeerPartitioned(_BaseNotice, frozen=True):
    """The links to a rank have carried nothing for too long."""

    peer: int
    cause: str


class CrashRank(_BaseNotice, frozen=True):
    """Crash a rank. With `returns`, the rank is restarted and rejoins, at `at_step` if given."""

    cause: str
    returns: bool
    at_step: int | None = None


class FreezeRank(_BaseNotice, frozen=True):
    """A rank's process is to stop; `returns` if the freeze will end."""

    returns: bool


class ThawRank(_BaseNotice, frozen=True):
    """A frozen rank may continue."""


class RankEvicted(_BaseNotice, frozen=True):
    """The coordinator has evicted a rank that cannot reach `peer`."""

    peer: int


class RestartRank(_BaseNotice, frozen=True):
    """A rank that has crashed may begin again."""


WorkStarted = ComputeStarted | CodingStarted | SendStarted
Notice = (
    WorkStarted
    | ComputeCancelled
    | FaultStepStarted
    | LagWarning
    | WorkDone
    | FrameArrived
    | PeerPartitioned
    | CrashRank
    | FreezeRank
    | ThawRank
    | RankEvicted
    | RestartRank
)
