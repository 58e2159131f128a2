"""Facts about this machine that psutil does not know."""

from __future__ import annotations

import platform
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from psgdsim.base.system.platforms import IS_LINUX

USUAL_PORT_RANGE: Final = (49152, 65535)
"""The ephemeral ports of IANA, which macOS and Windows use."""


def identity() -> str:
    """Return a unique identifier; containers and network namespaces count as separate machines."""
    with suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="utf-8").strip()
        return f"{boot} {Path('/proc/self/ns/net').readlink()}"
    return socket.gethostname()


def cpu_description() -> str:
    """Return the CPU's model and instruction sets."""
    if IS_LINUX:
        with suppress(OSError):
            text = Path("/proc/cpuinfo").read_text(encoding="utf-8", errors="replace").split("\n\n")[0]
            return "\n".join(line for line in text.splitlines() if line.startswith(("model name", "flags", "Features")))
    return f"{platform.machine()}\n{platform.processor()}"


def ephemeral_ports() -> tuple[int, int]:
    """Return the first and the last port that this machine's kernel may pick."""
    with suppress(OSError):
        first, last = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text(encoding="utf-8").split()
        return int(first), int(last)
    return USUAL_PORT_RANGE
