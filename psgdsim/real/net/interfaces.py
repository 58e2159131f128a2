"""The addresses of this machine's network interfaces, by their names."""

from __future__ import annotations

import ipaddress
import socket
import struct
import sys
from contextlib import suppress
from pathlib import Path

from psgdsim.base.errors import ScenarioError

_SIOCGIFADDR = 0x8915 if sys.platform == "linux" else 0xC0206921
_ADDRESS = slice(20, 24)
"""Of a `struct ifreq`: after the name, the family and the port."""


def interface_names() -> list[str]:
    """Return the names of this machine's interfaces, such as `eth0`."""
    with suppress(OSError):  # a sandbox may not say
        return [name for _, name in socket.if_nameindex()]
    return []


def address_of(host: str) -> str:
    """Return the address of an interface, IPv4 if it has one; anything that names no interface stays as it is.

    Raises:
        ScenarioError: the interface has no address.
    """
    if host not in interface_names():
        return host
    address = _ipv4(host) or _ipv6(host)
    if address is None:
        raise ScenarioError(f"real.host: interface {host} has no address; expected one that has, or an address")
    return address


def _ipv4(name: str) -> str | None:
    with suppress(OSError, ImportError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        import fcntl

        return socket.inet_ntoa(fcntl.ioctl(sock, _SIOCGIFADDR, struct.pack("256s", name.encode()))[_ADDRESS])
    return None


def _ipv6(name: str) -> str | None:
    with suppress(OSError):
        rows = map(str.split, Path("/proc/net/if_inet6").read_text(encoding="utf-8").splitlines())
        found = (ipaddress.IPv6Address(int(row[0], 16)) for row in rows if row[-1] == name)
        return next((str(address) for address in found if not address.is_link_local), None)
    return None
