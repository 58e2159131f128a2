"""Deadlock detection: every process is alive and waiting, and no message is in flight."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from psgdsim.base.errors import Deadlock
from psgdsim.real.control.messages import Heartbeat

STALL_SECONDS: Final = 2.0
"""How long all ranks must wait without change to count as a deadlock; this spans several heartbeats [s]."""


class StallDetector:
    """Watch the heartbeats of all ranks.

    A run is deadlocked if every rank is waiting for a message, is at a step barrier or has ended; at least one is
    waiting for a message; the sent and received counts match; and the heartbeats repeat this for a while. Messages to
    or from a lost rank unbalance the counts, so no deadlock is detected after such a loss.
    """

    def __init__(self) -> None:
        self._previous_beats: Mapping[str, Heartbeat] = {}
        self._unchanged_since = 0.0
        self._arrivals: dict[str, tuple[Heartbeat, float]] = {}  # each rank's last heartbeat and when it was first seen

    def find_deadlock(self, beats: Mapping[str, Heartbeat], now: float) -> Deadlock | None:
        """Check the latest heartbeat of every rank.

        Args:
            beats: the heartbeats by rank name, in rank order.
            now: a monotonic time [s].

        Returns:
            The error, once the run is known to be stuck.
        """
        self._arrivals = {name: self._with_arrival_time(name, beat, now) for name, beat in beats.items()}
        states = {beat.state for beat in beats.values()}
        in_flight = sum(beat.messages_sent - beat.messages_received for beat in beats.values())
        if "busy" in states or "waiting" not in states or in_flight or beats != self._previous_beats:
            self._previous_beats, self._unchanged_since = dict(beats), now
            return None
        # A silent rank may be about to do anything, or be lost soon. Its last heartbeat is stale, even if it said
        # "ended": the rank may have frozen right after the warm-up.
        is_silent = any(now - heard > STALL_SECONDS / 2 for _, heard in self._arrivals.values())
        return _deadlock_error(beats) if now - self._unchanged_since >= STALL_SECONDS and not is_silent else None

    def _with_arrival_time(self, name: str, beat: Heartbeat, now: float) -> tuple[Heartbeat, float]:
        known = self._arrivals.get(name)
        return known if known is not None and known[0] is beat else (beat, now)


def _deadlock_error(beats: Mapping[str, Heartbeat]) -> Deadlock:
    lines = ["deadlock: nothing is in flight, and"]
    for name, beat in beats.items():
        if beat.state == "waiting":
            lines.append(f"  {name} (step {beat.step + 1}) waits for {' and '.join(beat.waits)}")
        elif beat.state == "meeting":
            lines.append(f"  {name} waits for checkpoint(step={beat.step})")
    return Deadlock("\n".join([*lines[:21], *(["  ..."] if len(lines) > 21 else [])]))
