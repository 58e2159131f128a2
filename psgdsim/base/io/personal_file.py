"""The local parameters and states of a run's clients: `personal.npz`.

`clients` lists the clients that have local parameters, and `local/NAME` has one row per listed client. `state/RANK` has
the bytes of a client's `worker.state`, or at the server's rank those of `server.state`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.lazy import np
from psgdsim.base.types import WORKER_STATE, PersonalParams, without_worker_state

FILE: Final = "personal.npz"

_LOCAL_PREFIX: Final = "local/"
_STATE_PREFIX: Final = "state/"


def local_parameters(personal: PersonalParams) -> PersonalParams:
    """Return the local parameters of the clients that have any."""
    return {client: params for client, saved in personal.items() if (params := without_worker_state(saved))}


def write(path: Path, personal: PersonalParams) -> None:
    """Write the clients' local parameters and states."""
    local = local_parameters(personal)
    clients = sorted(local)
    arrays: dict[str, Any] = {"clients": np.array(clients)}
    for name in local[clients[0]] if clients else ():
        arrays[_LOCAL_PREFIX + name] = trees.to_storable(np.stack([local[client][name] for client in clients]))
    arrays |= {
        f"{_STATE_PREFIX}{client}": saved[WORKER_STATE] for client, saved in personal.items() if WORKER_STATE in saved
    }
    write_atomically(path, lambda file: np.savez(file, **arrays))


def read(path: Path) -> PersonalParams:
    """Read the clients' local parameters and states."""
    with np.load(path, allow_pickle=False) as archive:
        clients = archive["clients"].tolist()
        stacked, states = (
            {name.removeprefix(prefix): archive[name] for name in archive if name.startswith(prefix)}
            for prefix in (_LOCAL_PREFIX, _STATE_PREFIX)
        )
    stacked = {name: trees.from_storable(array) for name, array in stacked.items()}
    personal = {client: {name: rows[i] for name, rows in stacked.items()} for i, client in enumerate(clients)}
    for client, state in states.items():
        personal.setdefault(int(client), {})[WORKER_STATE] = state
    return personal
