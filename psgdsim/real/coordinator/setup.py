"""What a coordinator needs before it listens: the token, the commands and the layout of the processes."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any, TypeVar

from psgdsim.base.errors import ProtocolError, ScenarioError
from psgdsim.base.system import event_loop
from psgdsim.base.system.interfaces import resolve_interface
from psgdsim.base.system.processes import module_command
from psgdsim.real.coordinator.launching import LaunchCommands
from psgdsim.real.coordinator.membership import ProcessLayout
from psgdsim.real.net import tls, token
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.placement import place_ranks
from psgdsim.scenario.fields import RealMode
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.site_keys import has_named_sites

T = TypeVar("T")


def default_commands() -> LaunchCommands:
    """Return the commands `psgdsim worker` and `psgdsim relay`."""
    return module_command("psgdsim", "worker", "--connect"), module_command("psgdsim", "relay", "--connect")


def with_certificates(hosts: HostsFile | None) -> HostsFile | None:
    """Return the machines, each with the folder of its certificates if the coordinator has some."""
    return None if hosts is None else replace(hosts, hosts=tuple(map(tls.with_certificates, hosts.hosts)))


def choose_token(settings: RealMode, *, is_launched: bool) -> str:
    """Return the secret of a run; processes that the coordinator starts get a new one.

    Raises:
        ScenarioError: the token or the certificates cannot be used.
    """
    try:
        tls.load_context(is_acceptor=True)
    except ProtocolError as error:
        raise ScenarioError(str(error)) from None
    if tls.has_certificates() and not settings.encrypt:
        raise ScenarioError(f"real.encrypt: expected true beside {tls.CERTS_VARIABLE}, whose certificates need TLS")
    if settings.processes == "local" or is_launched:
        return token.environment_token() or token.new_token()
    return token.shared_token()


def plain_layout(scenario: Scenario, hosts: HostsFile | None, port: int | None = None) -> ProcessLayout:
    """Return the layout of a scenario's workers and servers; `port` is where workers started by hand have joined."""
    settings = scenario.real
    placement = () if hosts is None else place_ranks(scenario, hosts)
    is_manual, are_named = settings.processes == "manual" and not placement, has_named_sites(scenario)
    address = {"host": resolve_interface(settings.host), **({"port": port} if is_manual and port else {})}
    return ProcessLayout(
        scenario.world_size,
        settings if address == {"host": settings.host} else settings.model_copy(update=address),
        num_servers=scenario.num_servers,
        placement=placement,
        starts_servers=is_manual and (settings.servers == "local" or (settings.servers is None and are_named)),
        sites=scenario.data.sites,
        needs_site_names=are_named,
    )


def _is_loop_running() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def run_in_a_loop(run: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run a coroutine function to completion; use a thread if an event loop is already running, as in a notebook."""
    if not _is_loop_running():
        return event_loop.run(run())
    with ThreadPoolExecutor(1) as executor:
        return executor.submit(contextvars.copy_context().run, lambda: event_loop.run(run())).result()
