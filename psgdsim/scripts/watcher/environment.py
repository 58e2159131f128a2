"""The script's environment: the rendezvous that `torchrun` would host, and seeds.

The scenario's `seed` seeds PyTorch, numpy and `random`, differently on each rank, unless the script sets its own seed.
"""

from __future__ import annotations

import itertools
import os
import random
import socket
import threading
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

import numpy as np
import torch
import torch.distributed as dist
from torch.utils._python_dispatch import _get_current_dispatch_mode_stack

from psgdsim.base.libraries.torch_store import serve_store
from psgdsim.scripts.events import CallsUnseen
from psgdsim.scripts.watcher import spawning
from psgdsim.scripts.watcher.lines import script_location
from psgdsim.scripts.watcher.patches import Wrapper, patch_argument, wrap_function
from psgdsim.scripts.watcher.reporter import RecordReporter, ScriptRefused

_stores: Final[list[Any]] = []
"""The rendezvous, which must live as long as the process."""


def install(reporter: RecordReporter, listening: socket.socket | None) -> None:
    """Prepare the process for the script, and serve the rendezvous if given a listening socket."""
    if listening is not None:
        host, port = listening.getsockname()[:2]
        _stores.append(serve_store(host, port, listening.detach()))
    _seed_rngs(reporter.job.seed, reporter.pending.rank)
    _pin_rendezvous()
    _warn_of_thread_calls(reporter)
    spawning.install(reporter)


def _seed_rngs(seed: int, rank: int) -> None:
    """Make an unseeded script repeatable; the ranks still draw different numbers."""
    rank_seed = int(np.random.SeedSequence([seed, rank]).generate_state(1)[0])
    random.seed(rank_seed)
    np.random.seed(rank_seed)
    torch.manual_seed(rank_seed)


def _pin_rendezvous() -> None:
    """Make all ranks rendezvous at psgdsim's address, even if the script sets another address."""
    master = {name: os.environ[name] for name in ("MASTER_ADDR", "MASTER_PORT")}
    generations = itertools.count()

    @wrap_function(dist, "init_process_group")
    def init(original: Wrapper, *args: Any, **kwargs: Any) -> None:
        os.environ.update(master)
        original(*args, **kwargs)

    @wrap_function(dist.distributed_c10d, "rendezvous")
    def rendezvous(original: Wrapper, *args: Any, **kwargs: Any) -> Iterator[tuple[Any, int, int]]:
        """Hide the addresses of a destroyed group from the next, as a new store would."""
        prefix = f"meeting {next(generations)}"
        for store, rank, world_size in original(*args, **kwargs):
            yield dist.PrefixStore(prefix, store), rank, world_size

    patch_argument(dist, "init_process_group", "init_method", lambda _: None)
    patch_argument(
        dist, "init_process_group", "world_size", partial(_validate_world_size, int(os.environ["WORLD_SIZE"]))
    )
    patch_argument(dist, "init_process_group", "rank", partial(_validate_rank, int(os.environ["RANK"])))


def _validate_world_size(expected: int, size: int) -> int:
    """Refuse a number of ranks for which the script would wait in vain."""
    if size not in (-1, expected):
        raise ScriptRefused(f"{script_location()}: expected world_size={expected}, as in the scenario; got {size}")
    return size


def _validate_rank(expected: int, rank: int) -> int:
    """Refuse a rank that another process has."""
    if rank not in (-1, expected):
        raise ScriptRefused(
            f"{script_location()}: expected rank={expected}, that of this process; got {rank}; "
            "in script.args, ${rank} stands for it"
        )
    return rank


def _warn_of_thread_calls(reporter: RecordReporter) -> None:
    """Add a note if a script's thread communicates: a dispatch mode sees only the thread that entered it."""

    @wrap_function(dist.distributed_c10d, "_rank_not_in_group")  # each call asks this first
    def check(original: Wrapper, group: Any) -> Any:
        is_unwatched = all(getattr(mode, "is_passive", False) for mode in _get_current_dispatch_mode_stack())
        if is_unwatched and threading.current_thread() is not threading.main_thread():
            reporter.announce(CallsUnseen())
            reporter.add_note(
                f"{script_location()} uses torch.distributed in a thread of its own, whose calls are not timed"
            )
        return original(group)
