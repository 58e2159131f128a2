"""Send buffers: a send returns when the socket accepts the message, before the message arrives."""

from __future__ import annotations

import simpy

from psgdsim.sim.network.network import MessageDelivery


class SendBuffers:
    """A rank's send buffers, one per peer; each buffer holds one message of up to `nbytes`."""

    def __init__(self, nbytes: float) -> None:
        self._nbytes = nbytes
        self._arrivals: dict[int, simpy.Event] = {}

    def pending_arrival(self, dst: int) -> simpy.Event | None:
        """Return the arrival that the next message to a peer must wait for, if any."""
        arrival = self._arrivals.get(dst)
        is_lost = isinstance(arrival, MessageDelivery) and arrival.is_cancelled  # with a former process of this rank
        return None if arrival is None or arrival.processed or is_lost else arrival

    def try_buffer(self, dst: int, nbytes: int, arrival: simpy.Event) -> bool:
        """Buffer a message until `arrival` if there is room, and return whether there was room."""
        has_room = nbytes <= self._nbytes and self.pending_arrival(dst) is None
        if has_room:
            self._arrivals[dst] = arrival
        return has_room
