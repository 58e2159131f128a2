"""Support for scripts that spawn their ranks: each psgdsim process runs only its own rank, in-process."""

from __future__ import annotations

import inspect
import itertools
import multiprocessing
import os
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any, Final

import torch
import torch.distributed as dist

from psgdsim.base.functions import code_names
from psgdsim.scripts.messages import Ending
from psgdsim.scripts.watcher.lines import caller, current_place, is_installed, is_scripts
from psgdsim.scripts.watcher.patches import Wrapper, around
from psgdsim.scripts.watcher.reporter import Refusal, Reporter

JOINING: Final = frozenset({"init_process_group", "init_device_mesh", "Accelerator", "Fabric", "TrainingArguments"})
"""The names by which a process is known to become a rank."""


def install(reporter: Reporter) -> None:
    """Take over `spawn`, and the start of each `Process` that is a rank."""
    for name in ("spawn", "start_processes"):
        around(torch.multiprocessing, name)(_spawn_here)
    local_ranks = itertools.cycle(range(int(os.environ["LOCAL_WORLD_SIZE"])))  # a script may train several times
    around(BaseProcess, "start")(partial(_start_here, local_ranks, reporter))


def _spawn_here(original: Wrapper, fn: Wrapper, args: Any = (), nprocs: int = 1, *more: Any, **options: Any) -> Any:
    if dist.is_initialized():
        return original(fn, args, nprocs, *more, **options)
    if nprocs != int(os.environ["LOCAL_WORLD_SIZE"]):
        raise Refusal(
            f"{current_place()}: spawn: expected nprocs={os.environ['LOCAL_WORLD_SIZE']}, the ranks that the scenario "
            f"has on a machine (world_size); got {nprocs}"
        )
    fn(int(os.environ["LOCAL_RANK"]), *args)
    return None


class _Ended:
    """A stand-in for the handle of a process that has already exited successfully."""

    pid = os.getpid()

    def poll(self, *_: Any) -> int:
        return 0

    wait = terminate = kill = close = poll


def _start_here(local_ranks: Iterator[int], reporter: Reporter, original: Wrapper, process: BaseProcess) -> None:
    """Treat the processes that join a process group as the ranks, numbered in start order."""
    parts = vars(process)
    code = [type(process).run, parts["_target"], *parts["_args"]]
    if is_scripts(caller()) and not JOINING.isdisjoint(_names_in(code, set())):
        parts["_popen"] = _Ended()
        if next(local_ranks) == int(os.environ["LOCAL_RANK"]):
            process.run()
    elif dist.is_initialized():
        original(process)
    else:
        _start_as_no_rank(reporter, original, process)


def _start_as_no_rank(reporter: Reporter, start: Wrapper, process: BaseProcess) -> None:
    """Start a process, and refuse the script if that joins a group after all: it would be one of several copies."""
    message = (
        f"{current_place()}: a process that is started here calls init_process_group, which was not foreseen; "
        "expected ranks that are started by torch.multiprocessing.spawn, or as by torchrun"
    )
    alarm, bell = multiprocessing.Pipe(duplex=False)

    def listen() -> None:
        with alarm, suppress(EOFError):
            alarm.recv_bytes()
            reporter.send(Ending("refused", message))
            os._exit(1)

    vars(process)["run"] = partial(_run_as_no_rank, process, bell)
    with bell:
        start(process)
    threading.Thread(target=listen, daemon=True).start()


def _run_as_no_rank(process: BaseProcess, bell: Connection) -> None:
    @around(dist.distributed_c10d, "rendezvous")  # modules may have imported `init_process_group` by its name
    def ring(*_: Any, **__: Any) -> None:
        bell.send_bytes(b"rank")
        threading.Event().wait()

    type(process).run(process)


def _names_in(objects: Iterable[Any], seen: set[Any]) -> Iterator[str]:
    """Yield the names in the script's functions and classes, and in those that they name, however indirectly."""
    for each in objects:
        if isinstance(each, partial):
            yield from _names_in([each.func, *each.args], seen)
        elif inspect.ismethod(each):
            yield from _names_in([type(each.__self__)], seen)
        elif inspect.isclass(each) and each not in seen:
            seen.add(each)
            yield from _names_in(filter(inspect.isfunction, vars(each).values()), seen)
        elif inspect.isfunction(each) and each not in seen and not is_installed(each.__code__.co_filename):
            seen.add(each)
            names = code_names(each.__code__)
            named = [each.__globals__.get(name) for name in names]
            members = [vars(module).get(name) for module in filter(inspect.ismodule, named) for name in names]
            yield from names
            yield from _names_in([*named, *members], seen)
