"""The key `on_peer_loss` of strategies."""

from __future__ import annotations

from typing import Literal

from psgdsim.base.errors import PeerLost

OnPeerLoss = Literal["fail", "drop", "wait"]

FailOrDrop = Literal["fail", "drop"]
"""The choices of a strategy that cannot wait for a lost worker."""

ToleratedErrors = tuple[type[PeerLost], ...]
"""The errors that do not end a run."""


def tolerated_errors(on_peer_loss: OnPeerLoss) -> ToleratedErrors:
    """Return the errors that do not end a run with this setting."""
    return () if on_peer_loss == "fail" else (PeerLost,)
