"""The local parameters and states of a run's clients: `personal.npz`.

`clients` lists the clients that have local parameters, and `local/NAME` has one row for each of them. `state/RANK` has
the bytes of a client's `worker.state`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from psgdsim.base import trees
from psgdsim.base.io.atomic import write_whole
from psgdsim.base.lazy import np
from psgdsim.base.types import WORKER_STATE, Personal

FILE: Final = "personal.npz"

_LOCAL: Final = "local/"
_STATE: Final = "state/"


def parameters_of(personal: Personal) -> Personal:
    """Return the local parameters of the clients that have any."""
    return {client: own for client, kept in personal.items() if (own := _without_state(kept))}


def _without_state(kept: dict[str, Any]) -> dict[str, Any]:
    return {name: array for name, array in kept.items() if name != WORKER_STATE}


def write(path: Path, personal: Personal) -> None:
    """Write the clients' local parameters and states."""
    local = parameters_of(personal)
    clients = sorted(local)
    arrays: dict[str, Any] = {"clients": np.array(clients)}
    for name in local[clients[0]] if clients else ():
        arrays[_LOCAL + name] = trees.for_numpy(np.stack([local[client][name] for client in clients]))
    arrays |= {f"{_STATE}{client}": kept[WORKER_STATE] for client, kept in personal.items() if WORKER_STATE in kept}
    write_whole(path, lambda file: np.savez(file, **arrays))


def read(path: Path) -> Personal:
    """Read the clients' local parameters and states."""
    with np.load(path, allow_pickle=False) as archive:
        clients = archive["clients"].tolist()
        stacked, states = (
            {name.removeprefix(prefix): archive[name] for name in archive if name.startswith(prefix)}
            for prefix in (_LOCAL, _STATE)
        )
    stacked = {name: trees.from_numpy(array) for name, array in stacked.items()}
    personal = {client: {name: rows[i] for name, rows in stacked.items()} for i, client in enumerate(clients)}
    for client, state in states.items():
        personal.setdefault(int(client), {})[WORKER_STATE] = state
    return personal
