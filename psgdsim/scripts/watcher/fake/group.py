"""Process groups without other ranks: every call ends at once, as if all members had given the same values."""

from __future__ import annotations

import inspect
import os
from collections.abc import Iterator
from typing import Any, Final

import torch
import torch.distributed as dist
from torch._C._distributed_c10d import _create_work_from_future
from torch.distributed import distributed_c10d
from torch.testing._internal.distributed import fake_pg  # noqa: F401 - registers the back end

from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.fake.objects import Objects
from psgdsim.scripts.watcher.fake.small_results import SmallResults
from psgdsim.scripts.watcher.fake.tensors import Allocator, is_fake
from psgdsim.scripts.watcher.lines import current_place, is_called_by
from psgdsim.scripts.watcher.patches import Wrapper, around
from psgdsim.scripts.watcher.reporter import Reporter

_LEFT_ALONE: Final = ("send", "barrier", "monitored_barrier_", "check_for_nan")
"""The operations that write no tensor."""


def replace_back_ends() -> None:
    """Give every process group PyTorch's fake back end, beneath all wrappers of `init_process_group`."""

    @around(distributed_c10d, "rendezvous")
    def rendezvous(_: Wrapper, _url: str, rank: int = -1, world_size: int = -1, **__: Any) -> Iterator[Any]:
        rank = int(os.environ["RANK"]) if rank < 0 else rank
        world_size = int(os.environ["WORLD_SIZE"]) if world_size < 0 else world_size
        yield dist.HashStore(), rank, world_size

    @around(distributed_c10d, "_new_process_group_helper")
    def new_group(original: Wrapper, *args: Any, **kwargs: Any) -> Any:
        given = inspect.signature(original).bind(*args, **kwargs).arguments
        group, store = original(**given | {"backend": "fake", "backend_options": None, "device_id": None})
        if group in distributed_c10d._world.pg_map:  # libraries then take the same paths as with values
            distributed_c10d._world.pg_map[group] = (dist.Backend.GLOO, store)
        return group, store


class Calls:
    """Carries out the operations of the namespace `c10d`, whose first argument has the tensors that they write."""

    def __init__(self, allocator: Allocator, reporter: Reporter) -> None:
        self._allocator = allocator
        self._reporter = reporter
        self._objects = Objects(reporter.news.rank)
        self._small_results = SmallResults()
        self._sent: torch.Tensor | None = None

    def make(self, op: Any, args: Any, kwargs: dict[str, Any], *, has_values: bool) -> Any:
        """Complete an operation at once, and return its result."""
        name = op.overloadpacket.__name__
        written = tensors_in(args[:1], [])
        if self._objects.are_passed:
            self._objects.carry(name, written[0], dist.ProcessGroup.unbox(args[1]), args[2])
        elif name == "send" and has_values and _is_whole(written[0]):
            self._sent = written[0].clone()
        elif name == "recv_":
            self._receive(written[0])
        elif name not in _LEFT_ALONE and has_values:
            self._small_results.compute(op, args, kwargs)
        elif name not in _LEFT_ALONE:
            for tensor in written:
                self._allocator.forget_values(tensor)
        work = _complete([] if _is_blocking(op, args, kwargs) else written)  # a result keeps its tensors alive
        return (None, work, (args[0], work))[len(op._schema.returns)]

    def _receive(self, tensor: torch.Tensor) -> None:
        """Guess integers, such as the votes of a pipeline's stages: a peer is taken to send what this rank has sent."""
        if is_fake(tensor) or not _is_whole(tensor):
            self._allocator.forget_values(tensor)
            return
        tensor.fill_(1)
        if self._sent is not None and self._sent.shape == tensor.shape:
            tensor.copy_(self._sent)
        if not is_called_by("torch.distributed.pipelining"):
            self._reporter.note(f"{current_place()} receives integers, and gets those that it has sent, or else ones")


def _is_blocking(op: Any, args: Any, kwargs: dict[str, Any]) -> bool:
    given = dict(zip((each.name for each in op._schema.arguments), args, strict=False)) | kwargs
    return given.get("async_op") is False


def _is_whole(tensor: torch.Tensor) -> bool:
    return not (tensor.is_floating_point() or tensor.is_complex())


def _complete(tensors: list[torch.Tensor]) -> Any:
    """Return a `Work` whose future has a result; DDP's hooks need one, and the fake back end gives None."""
    future = torch.futures.Future()
    future.set_result(tensors)
    return _create_work_from_future(future).boxed()
