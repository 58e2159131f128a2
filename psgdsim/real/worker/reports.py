"""A worker's last messages to the coordinator: a failure, the final report and the run's models."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from psgdsim.base.arrays import trees
from psgdsim.base.errors import PeerLost, format_error
from psgdsim.base.types import Params
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.messages import MAX_CAUSE_LENGTH
from psgdsim.real.control.parcels import ParcelSender
from psgdsim.real.net.mesh import TRAINING, PeerMesh
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.rows import send_rows

FLUSH_TIMEOUT: Final = 1.0
"""How long a rank waits for outgoing messages to drain before reporting [s]."""


def failure_message(where: str, error: BaseException, mesh: PeerMesh | None, cause: str = "") -> messages.ProcessFailed:
    """Return the failure message for an error; errors from outside psgdsim include the line that raised them.

    Args:
        where: the rank's stage or step.
        error: the error that stopped the rank.
        mesh: the rank's connections, once established.
        cause: replaces the error's own message.
    """
    lost_peer = error.peer if isinstance(error, PeerLost) else None
    silence = 0.0 if mesh is None or lost_peer is None else mesh.silence(lost_peer)
    return messages.ProcessFailed(where, (cause or format_error(error))[:MAX_CAUSE_LENGTH], lost_peer, silence)


def report_parts(node: RealNode, sent_nbytes: int, control_nbytes: int) -> list[messages.DataPart]:
    """Return a rank's report in chunks.

    Args:
        node: the rank's node, which must no longer change.
        sent_nbytes: the sockets' count for the program's messages [byte].
        control_nbytes: the sockets' count for all other traffic [byte].
    """
    digest = trees.digest(trees.to_host(list(node.models)))
    rank_report = node.log.report(trees.to_host, digest, len(node.mailbox.unread))
    rank_report.sent_nbytes = node.log.nbytes_before + sent_nbytes + node.modelled_nbytes
    rank_report.control_nbytes = control_nbytes
    if node.log.keeps_rows:  # the coordinator has them
        rank_report.rows = []
    return messages.split_into_parts("report", msgspec.msgpack.encode(rank_report))


async def send_results(
    channel: ControlChannel,
    mesh: PeerMesh,
    node: RealNode,
    evaluate: Callable[[], Awaitable[None]],
    parcels: ParcelSender,
    models: Sequence[Params] | None,
) -> None:
    """Send a rank's results, the most expensive to compute first.

    Args:
        channel: the channel to the coordinator.
        mesh: the rank's connections.
        node: the rank's node.
        evaluate: runs the deferred evaluations.
        parcels: sends the models.
        models: the final models, if the coordinator has asked this rank for them.
    """
    with contextlib.suppress(TimeoutError):  # after a failure, a peer may have stopped reading
        async with asyncio.timeout(FLUSH_TIMEOUT):
            await mesh.flush()
    mesh.attach(TRAINING, None)  # late frames must not change data that a thread is reading
    if models is not None:
        await send_models(parcels, node, models)
    await evaluate()
    send_rows(node.log, channel.post)
    control_nbytes = mesh.sent_nbytes("control") + channel.sent_nbytes
    for part in await asyncio.to_thread(report_parts, node, mesh.sent_nbytes("data"), control_nbytes):
        await channel.send(part)


async def send_models(parcels: ParcelSender, node: RealNode, models: Sequence[Params]) -> None:
    """Send the run's final models; the node must no longer change."""
    if node.personal:  # first, because the models complete a report
        await parcels.send("personal", node.personal)
    await parcels.send("models", list(models))
