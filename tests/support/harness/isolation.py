"""Run other people's programs where they reach only loopback, and where nothing that they start outlives them."""

from __future__ import annotations

import functools
import subprocess
from pathlib import Path

_NAMESPACES = (
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--pid", "--mount-proc", "--kill-child"),
    # With 127.0.0.1 alone, getaddrinfo concludes that there is no IPv4. The shell stays, as process 1.
    *("sh", "-c", 'ip link set lo up && ip address add 127.0.0.2/8 dev lo && "$@"; exit $?', "sh"),
)


@functools.cache
def can_isolate() -> bool:
    """Return whether network and PID namespaces can be made here, which takes Linux, root and `ip`."""
    try:
        return subprocess.run([*_NAMESPACES, "true"], capture_output=True, check=False, timeout=60).returncode == 0
    except OSError:
        return False


def isolated(*command: str | Path) -> list[str | Path]:
    """Return a command that runs in namespaces of its own if that is possible, and else as it is."""
    return [*_NAMESPACES, *command] if can_isolate() else list(command)
