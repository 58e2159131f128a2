"""The addresses of this machine's network interfaces, by interface name."""

from __future__ import annotations

import ipaddress
import socket
from contextlib import suppress
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import psutil
from psgdsim.base.system.platforms import IS_LINUX

LOOPBACK_INTERFACE: Final = "lo" if IS_LINUX else "lo0"


def interface_names() -> list[str]:
    """Return the names of this machine's interfaces, such as `eth0`."""
    with suppress(OSError):  # a sandbox may not say
        return list(psutil.net_if_addrs())
    return []


def resolve_interface(host: str) -> str:
    """Return the address of an interface, preferring IPv4; return any other `host` unchanged.

    Raises:
        ScenarioError: the interface has no address.
    """
    if host not in interface_names():
        return host
    entries = psutil.net_if_addrs().get(host, [])
    ipv4 = [entry.address for entry in entries if entry.family == socket.AF_INET]
    ipv6 = [entry.address for entry in entries if entry.family == socket.AF_INET6]
    usable = ipv4 or [address for address in ipv6 if not ipaddress.ip_address(address).is_link_local]
    if not usable:
        raise ScenarioError(f"real.host: interface {host} has no address; expected one that has, or an address")
    return str(usable[0])
