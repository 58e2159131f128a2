"""Machines that go down during a run: how ssh shows that, and when to log in again."""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Iterator
from typing import Final

from psgdsim.base.output.log import logger

RETRY_INTERVALS: Final = (1.0, 2.0, 4.0, 5.0)
"""The mean time from the start of one login to the next; the last one repeats [s]."""

_BOOTING: Final = re.compile(r".*system is (?:booting|going down).*", re.IGNORECASE)
"""The text that systemd puts into /run/nologin."""

_UNREACHABLE: Final = re.compile(
    r".*(?:connect to host|connect failed|open failed|could not resolve|timed out|broken pipe"
    r"|exchange_identification|connection (?:closed|reset)|closed by remote host).*",
    re.IGNORECASE,
)


def down_reason(stderr: str) -> str | None:
    """Return the line in which a failed ssh reports that the host is down or booting, or None."""
    match = _BOOTING.search(stderr) or _UNREACHABLE.search(stderr)
    return None if match is None else match[0].strip().removeprefix("ssh: ")


def retry_intervals() -> Iterator[float]:
    """Yield login intervals endlessly, randomized so that ranks do not return together [s]."""
    means = itertools.chain(RETRY_INTERVALS, itertools.repeat(RETRY_INTERVALS[-1]))
    return (mean * random.SystemRandom().uniform(0.5, 1.5) for mean in means)


class KnownMachines:
    """The machines reached in any attempt of a run. No other machine is worth waiting for.

    Args:
        timeout: how long to wait for a machine that is down [s].
    """

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        self._reached: set[str] = set()
        self._down: set[str] = set()

    def __contains__(self, name: str) -> bool:
        """Whether a machine has been reached, and not given up since."""
        return name in self._reached

    def mark_up(self, name: str) -> None:
        """Record a login."""
        if name in self._down:
            logger.info(f"[{name}] the machine is back")
        self._down.discard(name)
        self._reached.add(name)

    def mark_down(self, name: str, cause: str) -> None:
        """Record a failed login; only the first of an outage is logged, however many ranks wait."""
        if name not in self._down:
            logger.info(f"[{name}] {cause}; waiting up to {self.timeout:g} s for the machine (real.join_timeout)")
        self._down.add(name)

    def forget(self, name: str) -> None:
        """Give up on a machine, so that later attempts of the run do not wait again."""
        self._reached.discard(name)
        self._down.discard(name)
