"""The waits that Python code makes, on a `Work` or a `Future`, and the callbacks that it attaches to them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import torch
import torch.distributed as dist
from torch.utils._python_dispatch import _disable_current_modes, _get_current_dispatch_mode_stack, _pop_mode, _push_mode

from psgdsim.scripts.record import MAIN
from psgdsim.scripts.watcher.calls import refuse_order
from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.dispatch import Watch
from psgdsim.scripts.watcher.lanes import Lane, Started
from psgdsim.scripts.watcher.patches import Wrapper, around

_wait_for = torch._C.Future.wait


def watch_waits(watch: Watch, *, is_ordered: bool) -> None:
    """Note all waits and callbacks.

    Args:
        watch: records the waits and callbacks.
        is_ordered: whether callbacks run at once and in order, as with NCCL. gloo runs them in its own threads, where
            the collectives of two callbacks can overtake each other.
    """

    def wait(original: Wrapper, handle: Any, *args: Any, **kwargs: Any) -> Any:
        with _disable_current_modes() if isinstance(handle, dist.Work) else nullcontext():  # gloo copies in there
            result = original(handle, *args, **kwargs)
        if (started := watch.handles.get(handle)) is not None:
            watch.wait(started)
        return result

    def attach(original: Wrapper, future: Any, callback: Callable[[Any], Any]) -> Any:
        before = watch.handles.get(future)
        if before is None:
            return original(future, callback)
        if is_ordered:
            _wait_for(future)
        started, watched = _watched(watch, before, callback)
        following = original(future, watched)
        if following is not None:
            watch.handles[following] = started
        return following

    @around(dist.Work, "get_future")
    def get_future(original: Wrapper, work: Any) -> Any:
        future = original(work)
        if work in watch.handles:
            watch.handles[future] = watch.handles[work]
        return future

    around(dist.Work, "wait")(wait)
    around(torch._C.Future, "wait")(wait)
    around(torch._C.Future, "then")(attach)
    around(torch._C.Future, "add_done_callback")(attach)
    _refuse_polling(watch)


def _watched(watch: Watch, before: Started, callback: Callable[[Any], Any]) -> tuple[Started, Callable[[Any], Any]]:
    """Add a callback's entry to the current lane; return the entry and the wrapped callback to attach."""
    lane = Lane()
    lane.wait(before, MAIN)
    started = Started(lane, before.line)
    watch.lanes.current.add(started)
    modes = _get_current_dispatch_mode_stack()

    def watched(future: Any) -> Any:
        watch.results.forget(before)
        with watch.lanes.within(lane), _under(modes):
            result = callback(future)
        watch.results.add(tensors_in([result], []), started)
        return result

    return started, watched


@contextmanager
def _under(modes: list[Any]) -> Iterator[None]:
    """Enter those dispatch modes that this thread lacks."""
    missing = [mode for mode in modes if mode not in _get_current_dispatch_mode_stack()]
    for mode in missing:
        _push_mode(mode)
    try:
        yield
    finally:
        for _ in missing:
            _pop_mode()


def _refuse_polling(watch: Watch) -> None:
    def refuse(call: str) -> Wrapper:
        def poll(original: Wrapper, handle: Any) -> Any:
            if handle in watch.handles and not watch.handles[handle].is_awaited:
                raise refuse_order(f"polling with {call}")
            return original(handle)

        return poll

    around(dist.Work, "is_completed")(refuse("is_completed()"))
    around(torch._C.Future, "done")(refuse("done()"))
    rpc = sys.modules.get("torch.distributed.rpc")
    if hasattr(rpc, "init_rpc"):

        @around(rpc, "init_rpc")
        def init_rpc(*_: Any, **__: Any) -> None:
            raise refuse_order("RPC (init_rpc)")
