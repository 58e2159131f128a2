"""A plugin with which each rank of a real run appends a line to `$COMPILATIONS` for every program that it compiles."""

from __future__ import annotations

import os
from pathlib import Path

import jax


def _count(event: str, **_: object) -> None:
    if event == "/jax/compilation_cache/cache_misses":
        with Path(os.environ["COMPILATIONS"]).open("a", encoding="utf-8") as file:
            file.write(f"{os.environ['PSGDSIM_RANK']}\n")


if "PSGDSIM_RANK" in os.environ:
    jax.monitoring.register_event_listener(_count)
