"""The dispatch mode that sees every operation on a tensor, in the backward pass too, and changes none."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, ClassVar, Final, NamedTuple
from weakref import WeakKeyDictionary

import torch
import torch.distributed as dist
from torch._subclasses.fake_tensor import FakeTensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils.flop_counter import flop_registry

from psgdsim.scripts.record import MAIN, Call
from psgdsim.scripts.watcher import calls, costs
from psgdsim.scripts.watcher.lanes import Lanes, Started
from psgdsim.scripts.watcher.lines import current_line
from psgdsim.scripts.watcher.reporter import Reporter
from psgdsim.scripts.watcher.results import Results

_FAKE: Final = torch._C._TorchDispatchModeKey.FAKE
_NO_DISPATCH: Final = torch._C._disabled_torch_dispatch_impl
_COMPOSITE: Final = torch._C.DispatchKey.CompositeImplicitAutograd


class _Kind(NamedTuple):
    """How an operation is watched. Without `traffic`, it computes nothing."""

    communicates: bool = False
    is_composite: bool = False
    traffic: Callable[[list[torch.Tensor], list[torch.Tensor]], int] | None = None
    flops: costs.Flops | None = None


@cache
def _kind_of(op: Any) -> _Kind:
    if not isinstance(op, torch._ops.OpOverload):  # one of higher order, such as flex_attention
        return _Kind(traffic=costs.total, flops=flop_registry.get(op))
    if op.namespace in calls.NAMESPACES:
        return _Kind(communicates=True)
    if costs.is_free(op):
        return _Kind()
    flops = costs.flops_of(op)
    is_composite = flops is None and torch._C._dispatch_has_kernel_for_dispatch_key(op.name(), _COMPOSITE)
    return _Kind(is_composite=is_composite, traffic=costs.traffic_of(op), flops=flops)


def is_forward(op: Any, args: Any) -> bool:
    """Return whether an operation computes something that autograd records."""
    has_graph = torch.is_grad_enabled() and any(each.requires_grad for each in costs.tensors_in(args, []))
    return has_graph and _kind_of(op).traffic is not None


class Mode(TorchDispatchMode):  # type: ignore[misc]
    """The base of the watcher's dispatch modes, for a process in which nothing is compiled."""

    supports_higher_order_operators = True

    _installed: ClassVar[list[Mode]] = []

    def install(self) -> None:
        """Enter the mode for the life of the process."""
        # Older releases of PyTorch free a mode that only their stack holds when they pop it, and then crash.
        self._installed.append(self)
        self.__enter__()

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False

    @staticmethod
    def has_wrappers(types: tuple[Any, ...]) -> bool:
        """Return whether an argument is of a class such as DTensor, which turns the operation into plain ones."""
        return any(each is not FakeTensor and each.__torch_dispatch__ is not _NO_DISPATCH for each in types)

    @staticmethod
    def infers_shapes() -> bool:
        """Return whether a library only asks for the shape of a result, as DTensor does."""
        return torch._C._get_dispatch_mode(_FAKE) is not None


class Watch(Mode):
    """The dispatch mode that records computations, communication calls, and the first use of each result.

    Attributes:
        lanes: the recorded entries.
        results: the results in flight.
        handles: the call or callback of each `Work` and `Future` that the script holds.
        current_stream: returns the number of the stream that the script has chosen.
        is_fused: whether a GPU would do the operations outside autograd in a few kernels, as in `torch.optim`.
        observer: is given each operation with its arguments, before it runs.
        num_calls: the number of communication calls so far.
    """

    def __init__(self, reporter: Reporter) -> None:
        super().__init__()
        self.lanes = Lanes()
        self.results = Results()
        self.handles = WeakKeyDictionary[Any, Started]()
        self.current_stream: Callable[[], int] = lambda: MAIN
        self.is_fused = False
        self.observer: Callable[[Any, Any, Any], None] | None = None
        self.num_calls = 0
        self._reporter = reporter
        self._last_work: Any = None

    def __torch_dispatch__(self, op: Any, types: tuple[type, ...], args: Any = (), kwargs: Any = None) -> Any:
        if types and self.has_wrappers(types):
            return NotImplemented
        kwargs = kwargs or {}
        if self.observer is not None:
            self.observer(op, args, kwargs)
        communicates, is_composite, traffic, flops = _kind_of(op)
        if not (traffic or communicates) or self.infers_shapes():
            return op(*args, **kwargs)
        if is_composite:  # under inference_mode, `linear` and others come whole
            with self:
                return op._op_dk(_COMPOSITE, *args, **kwargs)
        inputs = costs.tensors_in(args, [])
        if traffic is None:
            return self._communicate(op, args, kwargs, inputs)
        if self.results.spans:
            self.use(costs.tensors_in(kwargs.values(), inputs[:]))
        result = op(*args, **kwargs)
        lane = self.lanes.current
        nbytes = traffic(inputs, costs.tensors_in((result,), []))
        if flops is None:
            lane.other_nbytes += nbytes
        else:
            lane.flops += int(flops(*args, **kwargs, out_val=result))
            lane.product_nbytes += nbytes
        lane.launches += not self.is_fused or torch.is_grad_enabled()
        return result

    def use(self, tensors: list[torch.Tensor]) -> None:
        """Record a wait for each in-flight call that writes one of the tensors."""
        for writer in self.results.touch(tensors):
            self.lanes.current.wait(writer, self.current_stream())

    def wait(self, started: Started) -> None:
        """Record a finished wait for a call or a callback."""
        started.is_awaited = True
        if self._last_work is not None and self.handles[self._last_work] is started:
            self._last_work = None  # it keeps its tensors alive
        self.results.forget(started)
        self.lanes.current.wait(started, self.current_stream())

    def _communicate(self, op: Any, args: Any, kwargs: Any, inputs: list[torch.Tensor]) -> Any:
        name = op.overloadpacket.__name__
        if name in calls.LOCAL:
            result = op(*args, **kwargs)
            self.use(inputs if name == "wait_tensor" else [])
            return result
        kind = calls.op_of(name)
        self.use(inputs)
        given = dict(zip((each.name for each in op._schema.arguments), args, strict=False)) | kwargs
        result = op(*args, **kwargs)
        work = next((each for each in _parts_of(result) if isinstance(each, torch.ScriptObject)), None)
        for seen in calls.describe(kind, given, result):
            started = self._start(seen)
            if given.get("async_op") is False or name == "monitored_barrier_":
                self.lanes.current.wait(started, self.current_stream())
            else:
                self.results.add(seen.written, started)
            self._hand_out(work, started)
        return result

    def _start(self, seen: calls.Seen) -> Started:
        group = self._reporter.index_of(seen.group)
        line = self._reporter.index_of(current_line(seen.op))
        stream = self.current_stream()
        call = Call(seen.op, group, seen.nbytes, seen.itemsize, line, stream, seen.peer, seen.tag, seen.parts)
        started = Started(call, line)
        self.lanes.current.add(started)
        self.num_calls += 1
        return started

    def _hand_out(self, boxed: Any, started: Started) -> None:
        """Tie a call to its `Work`. The caller gets the same Python object as long as that is held here."""
        self._last_work = None if boxed is None else dist.Work.unbox(boxed)
        if self._last_work is not None:
            self.handles[self._last_work] = started


def _parts_of(result: Any) -> tuple[Any, ...]:
    return result if isinstance(result, tuple) else (result,)
