"""Tests compile without most of XLA's optimizations, in a fifth of the time. That changes the last bits of results."""

from __future__ import annotations

import os
from importlib import metadata

SWITCH = "JAX_DISABLE_MOST_OPTIMIZATIONS"
OLDER_EMITTERS = "--xla_cpu_use_fusion_emitters=false"
"""For jaxlib 0.10.2, the newest for Python 3.11: 0.10.0 then rounds 8-bit floats twice, and 0.12 lacks the flag."""


def compile_quickly() -> None:
    """Set the flags for this process and its children, before jax is imported, unless the caller has set `SWITCH`."""
    if SWITCH not in os.environ:
        os.environ[SWITCH] = "1"
        if metadata.version("jaxlib") == "0.10.2":
            os.environ["XLA_FLAGS"] = f"{os.environ.get('XLA_FLAGS', '')} {OLDER_EMITTERS}".strip()


def users_environment() -> dict[str, str]:
    """Return the environment for a process that compiles as it does for users."""
    return {**os.environ, SWITCH: "0", "XLA_FLAGS": os.environ.get("XLA_FLAGS", "").replace(OLDER_EMITTERS, "")}


def are_default() -> bool:
    return os.environ[SWITCH] == "0"
