"""A worker's last messages to the coordinator: its failure, its report and the run's models."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from psgdsim.base import trees
from psgdsim.base.errors import PeerLost, told
from psgdsim.core import run_checkpoints, wire
from psgdsim.real.control import messages
from psgdsim.real.control.channel import Channel
from psgdsim.real.control.messages import MAX_CAUSE
from psgdsim.real.net.mesh import TRAINING, Mesh
from psgdsim.real.worker.node import RealNode

FLUSH_TIMEOUT: Final = 1.0
"""How long a rank waits for outgoing messages to drain before it reports [s]."""


def failure(where: str, error: BaseException) -> messages.Failed:
    """Return the failure message for an error; errors from outside psgdsim include the line that raised them.

    Args:
        where: the rank's stage or step.
        error: the error that stopped it.
    """
    lost_peer = error.peer if isinstance(error, PeerLost) else None
    return messages.Failed(where, told(error)[:MAX_CAUSE], lost_peer)


def models(node: RealNode) -> list[messages.Part]:
    """Return a rank's models in chunks; the node must no longer change."""
    return messages.parts("models", wire.pack(trees.numbers(list(node.models))))


def report(node: RealNode, sent_nbytes: int, control_nbytes: int) -> list[messages.Part]:
    """Return a rank's report in chunks.

    Args:
        node: the rank's node, which must no longer change.
        sent_nbytes: the sockets' count for the program's messages [byte].
        control_nbytes: the sockets' count for all other traffic [byte].
    """
    digest = trees.digest(trees.numbers(list(node.models)))
    found = node.log.report(trees.numbers, digest, len(node.mailbox.unread))
    found.sent_nbytes = node.log.nbytes_before + sent_nbytes
    found.control_nbytes = control_nbytes
    return messages.parts("report", msgspec.msgpack.encode(found))


async def send(
    channel: Channel, mesh: Mesh, node: RealNode, evaluate: Callable[[], Awaitable[None]], *, with_models: bool
) -> None:
    """Send a rank's results, starting with those that were most expensive to compute.

    Args:
        channel: the channel to the coordinator.
        mesh: the rank's connections.
        node: the rank's node.
        evaluate: runs the deferred evaluations.
        with_models: whether its models are the run's.
    """
    with contextlib.suppress(TimeoutError):  # after a failure, a peer may have stopped reading
        async with asyncio.timeout(FLUSH_TIMEOUT):
            await mesh.flush()
    mesh.attach(TRAINING, None)  # late frames must not change data that a thread is reading
    if with_models:
        await send_models(channel, node)
    await evaluate()
    control_nbytes = mesh.sent("control") + channel.sent_nbytes
    parts = await asyncio.to_thread(report, node, mesh.sent("data"), control_nbytes)
    await _send_parts(channel, parts)


async def send_models(channel: Channel, node: RealNode) -> None:
    """Send a rank's models as those of the run."""
    if node.personal:  # first, because the models complete a report
        data = await asyncio.to_thread(run_checkpoints.dumps, node.personal)
        await _send_parts(channel, messages.parts("personal", data))
    parts = await asyncio.to_thread(models, node)
    await _send_parts(channel, parts)


async def _send_parts(channel: Channel, parts: Sequence[messages.Part]) -> None:
    for part in parts:
        await channel.send(part)
