"""A declarative description of the asynchronous parameter server, for use by the simulator."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from psgdsim.base.types import Params, Payload
from psgdsim.strategies.delay_compensation import DelayCompensation


@dataclass(frozen=True)
class AsyncUpdates:
    """Describes `parameter_server` with sync `async` and uncompressed replies.

    The server applies each gradient on arrival and replies only to its sender. Timing depends on neither the values nor
    any other program logic, so a simulation can first compute all arrival times and then compute the gradients in that
    order.
    """

    compensation: DelayCompensation | None = None

    @staticmethod
    def push(payload: Payload) -> Any:
        """Return a worker's message: the parameter version, the encoded gradient and the term."""
        return 0, payload, 0

    @staticmethod
    def answer(params: Params) -> Any:
        """Return the server's reply: the parameters, their version, and the gradient's staleness or the term."""
        return params, 0, 0

    QUESTION = None
    """The payload with which a worker requests the model."""

    END = None
    """The reply that tells a worker to stop."""
