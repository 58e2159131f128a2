"""What a script finds around it: the rendezvous that `torchrun` would host, and the parts that are not watched."""

from __future__ import annotations

import random
import socket
from typing import Any, Final

import numpy as np
import torch
import torch.distributed as dist
from torch.utils._python_dispatch import _disable_current_modes
from torch.utils.data import DataLoader, dataloader

from psgdsim.scripts.watcher.patches import Wrapper, around
from psgdsim.scripts.watcher.reporter import Reporter

EAGER: Final = "torch.compile runs eagerly, so fused kernels count as separate ones"

_stores: Final[list[Any]] = []
"""The rendezvous, which must live as long as the process."""


def install(reporter: Reporter, listening: socket.socket | None) -> None:
    """Prepare the process for its script; it serves the rendezvous if it has a socket for that."""
    if listening is not None:
        host, port = listening.getsockname()[:2]
        _stores.append(
            dist.TCPStore(host, port, is_master=True, wait_for_workers=False, master_listen_fd=listening.detach())
        )
    _seed(reporter.job.seed, reporter.news.rank)
    around(DataLoader, "__iter__")(_unwatched)
    around(dataloader._BaseDataLoaderIter, "__next__")(_unwatched)

    @around(torch, "compile")
    def compile_eagerly(original: Wrapper, model: Any = None, **_: Any) -> Any:
        reporter.note(EAGER)
        torch.compiler.set_stance("force_eager")
        return original(model, backend="eager")


def _seed(seed: int, rank: int) -> None:
    """Make a script repeatable that sets no seed; its ranks still draw different numbers."""
    own = int(np.random.SeedSequence([seed, rank]).generate_state(1)[0])
    random.seed(own)
    np.random.seed(own)
    torch.manual_seed(own)


def _unwatched(original: Wrapper, *args: Any, **kwargs: Any) -> Any:
    """Run code that is not the device's work, such as the loading of data."""
    with _disable_current_modes():
        return original(*args, **kwargs)
