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

from psgdsim.scripts.record import MAIN_STREAM, Call
from psgdsim.scripts.watcher import calls, costs
from psgdsim.scripts.watcher.in_flight import InFlightResults
from psgdsim.scripts.watcher.lanes import EntryLanes, StartedWork
from psgdsim.scripts.watcher.lines import current_line
from psgdsim.scripts.watcher.reporter import RecordReporter

_FAKE: Final = torch._C._TorchDispatchModeKey.FAKE
_NO_DISPATCH: Final = torch._C._disabled_torch_dispatch_impl
_COMPOSITE: Final = torch._C.DispatchKey.CompositeImplicitAutograd


class _OpTraits(NamedTuple):
    """How an operation is watched. An operation without `traffic` computes nothing."""

    communicates: bool = False
    is_composite: bool = False
    traffic: Callable[[list[torch.Tensor], list[torch.Tensor]], int] | None = None
    flops: costs.FlopFormula | None = None


@cache
def _op_traits(op: Any) -> _OpTraits:
    if not isinstance(op, torch._ops.OpOverload):  # one of higher order, such as flex_attention
        return _OpTraits(traffic=costs.total_traffic, flops=flop_registry.get(op))
    if op.namespace in calls.NAMESPACES:
        return _OpTraits(communicates=True)
    if costs.is_free(op):
        return _OpTraits()
    flops = costs.flop_formula(op)
    is_composite = flops is None and torch._C._dispatch_has_kernel_for_dispatch_key(op.name(), _COMPOSITE)
    return _OpTraits(is_composite=is_composite, traffic=costs.traffic_formula(op), flops=flops)


def is_forward(op: Any, args: Any) -> bool:
    """Return whether an operation computes something that autograd records."""
    has_graph = torch.is_grad_enabled() and any(tensor.requires_grad for tensor in costs.collect_tensors(args, []))
    return has_graph and _op_traits(op).traffic is not None


class WatcherMode(TorchDispatchMode):  # type: ignore[misc]
    """The base of the watcher's dispatch modes, for a process in which nothing is compiled."""

    supports_higher_order_operators = True

    _installed: ClassVar[list[WatcherMode]] = []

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
        return any(cls is not FakeTensor and cls.__torch_dispatch__ is not _NO_DISPATCH for cls in types)

    @staticmethod
    def infers_shapes() -> bool:
        """Return whether a library only asks for the shape of a result, as DTensor does."""
        return torch._C._get_dispatch_mode(_FAKE) is not None


class OpRecorder(WatcherMode):
    """The dispatch mode that records computations, communication calls, and the first use of each result.

    Attributes:
        lanes: the recorded entries.
        in_flight: the results in flight.
        handles: the call or callback of each `Work` and `Future` that the script holds.
        current_stream: returns the number of the stream that the script has chosen.
        is_fused: whether a GPU would do the operations outside autograd in a few kernels, as in `torch.optim`.
        observer: called with each operation and the arguments, before execution.
        num_calls: the number of communication calls so far.
    """

    def __init__(self, reporter: RecordReporter) -> None:
        super().__init__()
        self.lanes = EntryLanes()
        self.in_flight = InFlightResults()
        self.handles = WeakKeyDictionary[Any, StartedWork]()
        self.current_stream: Callable[[], int] = lambda: MAIN_STREAM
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
        communicates, is_composite, traffic, flops = _op_traits(op)
        if not (traffic or communicates) or self.infers_shapes():
            return op(*args, **kwargs)
        if is_composite:  # under inference_mode, `linear` and others come whole
            with self:
                return op._op_dk(_COMPOSITE, *args, **kwargs)
        inputs = costs.collect_tensors(args, [])
        if traffic is None:
            return self._dispatch_comm_op(op, args, kwargs, inputs)
        if self.in_flight.spans:
            self.record_use(costs.collect_tensors(kwargs.values(), inputs[:]))
        result = op(*args, **kwargs)
        lane = self.lanes.current
        nbytes = traffic(inputs, costs.collect_tensors((result,), []))
        if flops is None:
            lane.other_nbytes += nbytes
        else:
            lane.flops += int(flops(*args, **kwargs, out_val=result))
            lane.product_nbytes += nbytes
        lane.launches += not self.is_fused or torch.is_grad_enabled()
        return result

    def record_use(self, tensors: list[torch.Tensor]) -> None:
        """Record a wait for each in-flight call that writes one of the tensors."""
        for writer in self.in_flight.pop_writers(tensors):
            self.lanes.current.wait(writer, self.current_stream())

    def wait(self, started: StartedWork) -> None:
        """Record a finished wait for a call or a callback."""
        started.is_awaited = True
        if self._last_work is not None and self.handles[self._last_work] is started:
            self._last_work = None  # it keeps its tensors alive
        self.in_flight.forget(started)
        self.lanes.current.wait(started, self.current_stream())

    def _dispatch_comm_op(self, op: Any, args: Any, kwargs: Any, inputs: list[torch.Tensor]) -> Any:
        name = op.overloadpacket.__name__
        if name in calls.LOCAL_OPS:
            result = op(*args, **kwargs)
            self.record_use(inputs if name == "wait_tensor" else [])
            return result
        kind = calls.classify_op(name)
        self.record_use(inputs)
        arguments = dict(zip((arg.name for arg in op._schema.arguments), args, strict=False)) | kwargs
        result = op(*args, **kwargs)
        work = next((item for item in _as_tuple(result) if isinstance(item, torch.ScriptObject)), None)
        for observed in calls.describe_calls(kind, arguments, result):
            started = self._record_call(observed)
            if arguments.get("async_op") is False or name == "monitored_barrier_":
                self.lanes.current.wait(started, self.current_stream())
            else:
                self.in_flight.add(observed.written, started)
            self._track_work(work, started)
        return result

    def _record_call(self, observed: calls.ObservedCall) -> StartedWork:
        group = self._reporter.index_of(observed.group)
        line = self._reporter.index_of(current_line(observed.op))
        stream = self.current_stream()
        call = Call(
            observed.op,
            group,
            observed.nbytes,
            observed.itemsize,
            line,
            stream,
            observed.peer,
            observed.tag,
            observed.parts,
        )
        started = StartedWork(call, line)
        self.lanes.current.add(started)
        self.num_calls += 1
        return started

    def _track_work(self, boxed: Any, started: StartedWork) -> None:
        """Tie a call to its `Work`. The caller gets the same Python object as long as that is held here."""
        self._last_work = None if boxed is None else dist.Work.unbox(boxed)
        if self._last_work is not None:
            self.handles[self._last_work] = started


def _as_tuple(result: Any) -> tuple[Any, ...]:
    return result if isinstance(result, tuple) else (result,)
