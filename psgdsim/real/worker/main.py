"""The process of one rank of a real run."""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import socket
import sys
import threading
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

from psgdsim._version import __version__
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.log import logger
from psgdsim.base.system import budget, event_loop, lifetime, pools
from psgdsim.base.xla.buffer_pool import BUFFER_POOL, compute_in_calling_thread
from psgdsim.base.xla.heap import LARGE_MODEL_NBYTES, keep_freed_memory
from psgdsim.data.sites.agreement import SiteAgreement
from psgdsim.models.host import HostExecutor
from psgdsim.real import fingerprint
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.peering import listen_near, listen_within
from psgdsim.real.launchers import devices, launch
from psgdsim.real.launchers.cores import RankCores
from psgdsim.real.net.connection import Connection
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tcp import NotThere, TcpListener, connect, connect_with_retry, is_same_machine
from psgdsim.real.net.token import shared_token
from psgdsim.real.worker import console
from psgdsim.real.worker.compile_turns import compiling_in_turns
from psgdsim.real.worker.lifecycle import BuildExperiment, RankSession
from psgdsim.real.worker.permissions import WorkerPermissions
from psgdsim.real.worker.reconnect import CoordinatorLost, NotReconnected, reconnect
from psgdsim.real.worker.site import WorkerSite
from psgdsim.scenario.building.sites import SiteAccess
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.names import composed

CONNECT_TIMEOUT: Final = 1800.0
"""How long a worker waits for a coordinator that does not listen yet [s]."""

CHILD_CONNECT_TIMEOUT: Final = 60.0
"""How long a worker started by the coordinator tries to connect [s]."""

INTERRUPTED: Final = 130
"""The exit code after Ctrl-C."""

STOP_TIMEOUT: Final = 5.0
"""How long a process may take to exit after the run has ended [s]."""


def build_experiment(welcome: messages.Welcome) -> Experiment:
    """Return the experiment of the run that a rank has joined."""
    from psgdsim import scenario
    from psgdsim.base.xla.jit import use_cache_on_disk
    from psgdsim.scenario.experiment import build

    use_cache_on_disk()
    compute_in_calling_thread()
    resolved = scenario.loads(welcome.scenario)
    devices.prepare(resolved, is_real=True)
    access = None
    if resolved.data.sites:
        agreement = SiteAgreement.from_json(welcome.agreement, "the welcome")
        access = SiteAccess([welcome.rank] if welcome.site else [], agreement)
    experiment = build(resolved, is_timed=False, intervals=welcome.intervals, access=access)
    return experiment.in_real_mode(welcome.repeated_rounds)


async def join_run(
    host: str,
    port: int,
    *,
    build: BuildExperiment,
    permissions: WorkerPermissions,
    timeout: float = CONNECT_TIMEOUT,
    is_started_by_hand: bool = True,
    is_alone: bool = False,
) -> int:
    """Take part as one rank until the run ends (see `RankSession.run`); rejoin after a restart or an outage.

    Args:
        host: the coordinator's host.
        port: the coordinator's port.
        build: makes the experiment from the coordinator's welcome.
        permissions: the limits that the worker's owner has set.
        timeout: how long to wait for a coordinator that does not listen yet [s].
        is_started_by_hand: whether a user is watching this process's output.
        is_alone: whether all other ranks are on this machine.
    """
    secret = shared_token().encode()
    level = logging.WARNING if is_started_by_hand else logging.DEBUG
    claim = IdentityClaim(ConnectionRole.WORKER)
    ticket: messages.Ticket | None = None
    site = WorkerSite(is_watched=is_started_by_hand, permissions=permissions, name=_own_site())
    while True:
        if ticket is None:
            connection = await connect_with_retry(host, port, secret, claim, timeout=timeout, level=level)
        else:
            connection = await reconnect(partial(connect, host, port, secret, claim), ticket.timeout)
        result = await _run_session(connection, port, secret, build, ticket, site, is_alone=is_alone)
        if isinstance(result, int):
            return result
        ticket = result
        level = logging.DEBUG if site.name else level  # the coordinator stops listening for a moment after a survey
        gc.collect()  # the last attempt's objects refer to each other, and hold its models


async def _run_session(
    connection: Connection,
    port: int,
    secret: bytes,
    build: BuildExperiment,
    ticket: messages.Ticket | None,
    site: WorkerSite,
    *,
    is_alone: bool,
) -> int | messages.Ticket | None:
    """Take part in a run for as long as one connection lasts.

    Returns:
        The exit code; or the ticket with which to reconnect; or None if the run restarts with this process.
    """
    preferred = 0 if is_alone else port  # within one machine, any free port will do
    taken = port if is_same_machine(connection) else None
    listener = _open_listener(connection.local_host, preferred, taken)
    channel = ControlChannel(connection)
    start_up = contextlib.ExitStack()
    attempt = contextlib.ExitStack()
    built = list[Experiment]()

    def build_in_turns(welcome: messages.Welcome) -> Experiment:
        attempt.enter_context(budget.restrict_to_share(RankCores(welcome.rank, welcome.neighbours).share))
        start_up.enter_context(compiling_in_turns())
        built.append(build(welcome))
        keep_freed_memory(keeps_large=sum(built[-1].task.backward.leaf_nbytes) < LARGE_MODEL_NBYTES)
        return built[-1]

    def describe() -> messages.ProcessReady:
        with start_up:  # once the clock runs, no rank waits for another one's compiler
            model = built.pop().task.model
            ready = _describe_device(model.host, is_alone=is_alone)
            warnings = tuple(devices.mixed_device_warnings(model))
            return messages.ProcessReady(ready.arithmetic, ready.device, warnings, ready.num_threads)

    participant = RankSession(channel, listener, secret, build_in_turns, describe, site)
    channel.heartbeat = participant.heartbeat
    participant.ticket = ticket
    try:
        channel.post(_make_hello(listener.port, ticket))
        code = await participant.run()
        return None if participant.should_rejoin else code
    except CoordinatorLost as error:
        if participant.ticket is None:
            raise
        logger.warning(f"{error}; reconnecting for up to {participant.ticket.timeout:g} s (real.join_timeout)")
        return participant.ticket
    finally:
        start_up.close()
        attempt.close()
        await listener.close()
        await channel.close()


def _own_site() -> str:
    """Return the name that the owner has given to this worker's site, if any."""
    return composed(os.environ.get(launch.SITE_VARIABLE, ""))


def _make_hello(port: int, ticket: messages.Ticket | None) -> messages.Hello:
    return messages.Hello(
        version=__version__,
        pid=os.getpid(),
        port=port,
        machine=socket.gethostname(),
        rank=launch.requested_rank(),
        has_launcher=launch.LAUNCHER_VARIABLE in os.environ,
        ticket=ticket,
        site=_own_site() or None,
    )


def _open_listener(host: str, port: int, taken: int | None) -> TcpListener:
    """Listen on a port that a firewall is likely to allow: in the given range, or near the coordinator's port."""
    first, _, last = os.environ.get(launch.PORTS_VARIABLE, "").partition("..")
    if first.isdecimal() and last.isdecimal():
        return listen_within(host, range(int(first), int(last) + 1), taken, level=logging.WARNING)
    return listen_near(host, port, taken, level=logging.WARNING)


def _describe_device(host: HostExecutor | None, *, is_alone: bool) -> messages.ProcessReady:
    """Return this rank's device and rounding behaviour; ranks on the CPU of one machine round alike."""
    backend = fingerprint.jax_backend()
    if host is not None and host.device != "cpu":  # PyTorch has the accelerator, so jax need not
        return messages.ProcessReady(f"{fingerprint.rounding_fingerprint()} {host.device}", host.device)
    if host is None:
        devices.check(backend)
    if is_alone and backend == "cpu":
        return messages.ProcessReady(backend, fingerprint.device())
    num_threads = pools.size() if backend == "cpu" else 0
    return messages.ProcessReady(fingerprint.rounding_fingerprint(), fingerprint.device(), num_threads=num_threads)


def _exit_code(error: PsgdsimError, *, is_child: bool) -> int:
    """Return the exit code after an error, for whichever program has started this process."""
    if launch.LAUNCHER_VARIABLE in os.environ:  # the run may have completed without this worker, or still train
        return 0 if isinstance(error, NotReconnected) else error.exit_code
    if is_child and isinstance(error, CoordinatorLost | NotThere):
        return launch.CUT_OFF
    return error.exit_code


async def _run_to_exit_code(joining: Coroutine[Any, Any, int], *, is_child: bool = False) -> int:
    """Join the run, and return the process's exit code."""
    code = INTERRUPTED
    try:
        code = await joining
        if launch.LAUNCHER_VARIABLE in os.environ:
            # The coordinator's exit code gives the result. If a rank exits with an error, the launcher kills the
            # coordinator before it has saved the run.
            code = 0
    except PsgdsimError as error:
        console.write_line(sys.stderr, f"psgdsim worker: {error}")
        code = _exit_code(error, is_child=is_child)
    finally:
        # Threads cannot be cancelled and Python joins them at exit, so force the exit if one never finishes.
        exit_timer = threading.Timer(STOP_TIMEOUT, os._exit, [code])
        exit_timer.daemon = True
        exit_timer.start()
    return code


def main(
    host: str,
    port: int,
    *,
    build: BuildExperiment = build_experiment,
    permissions: WorkerPermissions = WorkerPermissions(),  # noqa: B008 - it is frozen
    timeout: float = CONNECT_TIMEOUT,
    is_started_by_hand: bool = False,
) -> int:
    """Run one worker process.

    Args:
        host: the coordinator's host.
        port: the coordinator's port.
        build: makes the experiment from the coordinator's welcome.
        permissions: the limits that the worker's owner has set.
        timeout: how long to wait for a coordinator that does not listen yet [s].
        is_started_by_hand: see `join_run`; also true of any process that was not assigned a rank.

    Returns:
        The process's exit code.
    """
    is_child = lifetime.end_with_parent()
    keep_freed_memory(keeps_large=False)
    BUFFER_POOL.is_enabled = True
    is_started_by_hand = is_started_by_hand or bool(_own_site())
    is_launched = not is_started_by_hand and (is_child or launch.RANK_VARIABLE in os.environ)
    # A coordinator that has started this process listens already. Under mpirun or srun, it may still be reading data.
    if is_child and is_launched and launch.LAUNCHER_VARIABLE not in os.environ:
        timeout = min(timeout, CHILD_CONNECT_TIMEOUT)
    joining = join_run(
        host,
        port,
        build=build,
        permissions=permissions,
        timeout=timeout,
        is_started_by_hand=not is_launched,
        is_alone=is_launched and launch.PORTS_VARIABLE not in os.environ,
    )
    level = logging.WARNING if is_launched else logging.INFO
    try:
        with console.printing_logs(level):
            return event_loop.run(_run_to_exit_code(joining, is_child=is_child))
    except KeyboardInterrupt:
        return INTERRUPTED
