"""A plugin: strategies with a worker, rank 1, that a signal stops in its second step in real mode."""

from __future__ import annotations

import asyncio
import dataclasses
import os
import signal
from pathlib import Path
from typing import Literal

from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.net.mesh import TRAINING
from psgdsim.strategies import fedavg, lag, laq, parameter_server, register_strategy


@register_strategy("dying_parameter_server")
def dying_parameter_server(
    sync: Literal["bsp", "async"] = "bsp",
    on_peer_loss: Literal["fail", "drop", "wait"] = "fail",
    who: Literal["worker", "server"] = "worker",
    stop: Literal["SIGKILL", "SIGSTOP"] = "SIGKILL",
    servers: int = 1,
):
    """Stop one process in its second step.

    Args:
        sync: as in `parameter_server`.
        on_peer_loss: likewise.
        who: rank 1, or the last server.
        stop: by which signal.
        servers: as in `parameter_server`.
    """
    strategy = parameter_server(sync, on_peer_loss, servers=servers)

    async def worker(node, task):
        if who == "worker" and node.rank == 1:
            stop_in_step_2(node, "record", stop)
        if who == "worker" and sync == "async" and node.phase == TRAINING and node.incarnation == 1:
            await give_rank_1_a_head_start(node)
        await strategy.worker(node, task)

    async def server(node, task):
        if who == "server" and node.rank == node.servers[-1]:
            stop_in_step_2(node, "record", stop)
        await strategy.server(node, task)

    return dataclasses.replace(strategy, worker=worker, server=server)


@register_strategy("returning_quickly")
def returning_quickly():
    """Kill rank 1; its next process does all its steps between two heartbeats, and ends after the server."""
    strategy = dying_parameter_server(on_peer_loss="wait")
    heartbeats = ControlChannel._send_heartbeats.__qualname__

    async def worker(node, task):
        if node.incarnation > 1:
            [beating] = (job for job in asyncio.all_tasks() if job.get_coro().__qualname__ == heartbeats)
            beating.cancel()
        await strategy.worker(node, task)
        await node.sleep(0.5 * (node.incarnation > 1))

    return dataclasses.replace(strategy, worker=worker)


@register_strategy("ending_on_return")
def ending_on_return(sync: Literal["bsp", "async"], on_peer_loss: Literal["drop"], sign: str):
    """Kill rank 1, and end the run when its next process has made three steps.

    Args:
        sync: as in `parameter_server`.
        on_peer_loss: likewise.
        sign: the file by which that process tells the server.
    """
    strategy = dying_parameter_server(sync, on_peer_loss)

    async def worker(node, task):
        record = node.record

        def record_and_tell(**values):
            record(**values)
            if node.incarnation > 1 and node.log.step > 3:
                Path(sign).touch()

        node.record = record_and_tell
        await strategy.worker(node, task)

    async def server(node, task):
        checkpoint = node.checkpoint

        async def until_the_return(*args):
            return await checkpoint(*args) and not Path(sign).exists()

        node.checkpoint = until_the_return
        await strategy.server(node, task)

    return dataclasses.replace(strategy, worker=worker, server=server)


@register_strategy("dying_fedavg")
def dying_fedavg(quorum: float = 0.5):
    """Kill rank 1 when it is to send its second update.

    Args:
        quorum: as in `fedavg`.
    """
    strategy = fedavg(1.0, 1, "drop", quorum=quorum)

    async def worker(node, task):
        if node.rank == 1:
            stop_in_step_2(node, "send", "SIGKILL")
        await strategy.worker(node, task)

    return dataclasses.replace(strategy, worker=worker)


@register_strategy("dying_lazy")
def dying_lazy(which: Literal["lag", "laq"] = "lag", trigger: Literal["worker", "server"] = "worker"):
    """Kill rank 1 in its second step.

    Args:
        which: strategy it is.
        trigger: as in `lag`.
    """
    drop = {"on_peer_loss": "drop", "xi": 0.0}
    strategy = lag(trigger, **drop) if which == "lag" else laq(**drop)

    async def worker(node, task):
        if node.rank == 1:
            stop_in_step_2(node, "record", "SIGKILL")
        await strategy.worker(node, task)

    return dataclasses.replace(strategy, worker=worker)


async def give_rank_1_a_head_start(node):
    """Hold the other workers until rank 1 has its second answer; they could do the whole run before it gets there."""
    if node.rank != 1:
        await node.recv(1, tag="go")
        return
    recv = node.recv

    async def recv_and_tell(*args, **values):
        message = await recv(*args, **values)
        if node.log.step == 2:
            await node.send_each([rank for rank in range(node.world_size) if rank != 1], None, tag="go")
        return message

    node.recv = recv_and_tell


def stop_in_step_2(node, name, stop):
    """Stop the first process with this rank when it first calls a method of its node in its second step."""
    method = getattr(node, name)

    def call_or_stop(*args, **values):
        if node.phase == TRAINING and node.incarnation == 1 and node.log.step == 2:
            os.kill(os.getpid(), getattr(signal, stop))
        return method(*args, **values)

    setattr(node, name, call_or_stop)
