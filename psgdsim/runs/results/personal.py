"""The local parameters of a run's clients: `personal.npz`.

`clients` lists the clients that have any, and `local/NAME` has one row for each of them.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from psgdsim.base import trees
from psgdsim.base.io.atomic import write_whole
from psgdsim.base.lazy import np
from psgdsim.base.types import Personal

FILE: Final = "personal.npz"

_LOCAL: Final = "local/"


def write(path: Path, personal: Personal) -> None:
    """Write the local parameters of at least one client."""
    clients = sorted(personal)
    arrays: dict[str, Any] = {"clients": np.array(clients)}
    for name in personal[clients[0]]:
        arrays[_LOCAL + name] = trees.for_numpy(np.stack([personal[client][name] for client in clients]))
    write_whole(path, lambda file: np.savez(file, **arrays))


def read(path: Path) -> Personal:
    """Return what `write` was given."""
    with np.load(path, allow_pickle=False) as archive:
        arrays = dict(archive)
    clients = arrays.pop("clients").tolist()
    stacked = {name.removeprefix(_LOCAL): trees.from_numpy(array) for name, array in arrays.items()}
    return {client: {name: rows[i] for name, rows in stacked.items()} for i, client in enumerate(clients)}
