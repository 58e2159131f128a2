"""Marks for tests that need a kind of operating system; each says what it needs."""

from __future__ import annotations

import pytest

from psgdsim.base.system.platforms import IS_LINUX, IS_WINDOWS


def needs_unix(what: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(IS_WINDOWS, reason=f"needs Unix: {what}")


def needs_linux(what: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not IS_LINUX, reason=f"needs Linux: {what}")
