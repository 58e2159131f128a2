"""Scripts that start their ranks themselves: each of psgdsim's processes runs only its own of them, in place."""

from __future__ import annotations

import inspect
import itertools
import os
from collections.abc import Iterable, Iterator
from functools import partial
from multiprocessing.process import BaseProcess
from types import CodeType
from typing import Any

import torch
import torch.distributed as dist

from psgdsim.scripts.watcher.lines import caller, current_place, is_installed, is_scripts
from psgdsim.scripts.watcher.patches import Wrapper, around
from psgdsim.scripts.watcher.reporter import Refusal


def install() -> None:
    """Take over `spawn`, and the start of each `Process` that is a rank."""
    for name in ("spawn", "start_processes"):
        around(torch.multiprocessing, name)(_spawn_here)
    around(BaseProcess, "start")(partial(_start_here, itertools.count()))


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
    """In the place of the operating system's process."""

    pid = os.getpid()

    def poll(self, *_: Any) -> int:
        return 0

    wait = terminate = kill = close = poll


def _start_here(local_ranks: Iterator[int], original: Wrapper, process: BaseProcess) -> None:
    """Take the processes that reach `init_process_group` for the ranks, in the order of their start."""
    parts = vars(process)
    code = [type(process).run, parts["_target"], *parts["_args"]]
    if not (is_scripts(caller()) and "init_process_group" in _names_in(code, set())):
        original(process)
        return
    parts["_popen"] = _Ended()
    if next(local_ranks) == int(os.environ["LOCAL_RANK"]):
        process.run()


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
            names = list(_names_of(each.__code__))
            named = [each.__globals__.get(name) for name in names]
            members = [vars(module).get(name) for module in filter(inspect.ismodule, named) for name in names]
            yield from names
            yield from _names_in([*named, *members], seen)


def _names_of(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in code.co_consts:
        yield from _names_of(inner) if isinstance(inner, CodeType) else ()
