"""The user's own code in tests: a folder for plugins, and a namespace for notebook cells."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import small_scenario, star

from psgdsim.scenario.parts import reloading
from psgdsim.scenario.parts.families import FAMILY_BY_NAME, registered_parts

CODEC = """
from psgdsim.codecs import Codec, leafwise, register_codec, stateless

FACTOR = 1.0

def decode(payload, like):
    return FACTOR * payload

@register_codec("own_scaled")
def scaled() -> Codec:
    return leafwise(stateless(lambda update, key: update, decode))
"""
HALVED = CODEC.replace("1.0", "0.5")
"""An edit that keeps the size of the file."""

SCENARIO = small_scenario(
    "own", world_size=2, max_steps=2,
    optimizer={"kind": "sgd", "learning_rate": 0.5}, topology=star("100 Mbit/s", "1 ms"),
    compute={"kind": "constant", "time": "20 ms"}, codec={"kind": "own_scaled"},
)  # fmt: skip


@contextmanager
def workspace(folder: Path) -> Iterator[None]:
    """Work in a folder, with cached bytecode; afterwards forget its modules and new parts named `own_...`."""
    before, imported = set(registered_parts()), set(sys.modules)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.syspath_prepend(folder)
        patch.setattr(sys, "dont_write_bytecode", False)
        patch.setattr(reloading, "_dropped", {})
        yield
    for name in [name for name in sys.modules if name.startswith("own_") and name not in imported]:
        del sys.modules[name]
    for part in set(registered_parts()) - before:
        if part.name.startswith("own_"):
            FAMILY_BY_NAME[part.family].unregister(part.name)


def write(**modules: str) -> None:
    """Write modules to the working directory; `a__b` is the module `b` of the package `a`."""
    for name, text in modules.items():
        file = Path(f"{name.replace('__', '/', 1)}.py")
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)


def cell(text: str, space: dict[str, Any] | None = None) -> dict[str, Any]:
    """Run a notebook cell and return its namespace; without one, as after a restart of the kernel."""
    space = space or {"__name__": "__main__"}
    exec(compile(text, "<cell>", "exec", dont_inherit=True), space)
    return space


def bits(run: Any) -> str:
    """Return the hash of a run's final parameters."""
    return str(run.summary["params_sha256"])
