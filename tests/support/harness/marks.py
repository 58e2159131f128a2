"""Marks for tests that need a kind of operating system, or IPv6; each says what it needs."""

from __future__ import annotations

import socket

import pytest

from psgdsim.base.system.platforms import IS_LINUX, IS_WINDOWS


def needs_unix(what: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(IS_WINDOWS, reason=f"needs Unix: {what}")


def needs_linux(what: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not IS_LINUX, reason=f"needs Linux: {what}")


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="this machine has no IPv6")
