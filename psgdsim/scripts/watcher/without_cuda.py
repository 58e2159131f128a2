"""Let a script written for `cuda` and `nccl` run on the CPU, over gloo.

A script that checks for a GPU gets the true answer, and so computes the same as under `torchrun` on the same CPU. A
GPU is reported only if the script has used a GPU regardless, or has failed without a GPU. Libraries always get the
true answer, and take the CPU code paths.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final

import torch
import torch.distributed as dist
from torch.overrides import TorchFunctionMode

from psgdsim.scripts.watcher import libraries
from psgdsim.scripts.watcher.lines import caller_frame, frame_package, is_script_frame
from psgdsim.scripts.watcher.patches import Wrapper, patch_argument, wrap_function
from psgdsim.scripts.watcher.reporter import RecordReporter

CPU: Final = torch.device("cpu")

REDIRECTED_NOTE: Final = "it asks for a GPU or NCCL, and computes on the CPU over gloo; its losses differ by rounding"
NO_AUTOCAST_NOTE: Final = "autocast is off, because this CPU is very slow in 16 bits; activations count as float32"

_GPU_TYPES: Final = ("cuda", "mps")

_GPU_PROPERTIES: Final = SimpleNamespace(name="CPU", total_memory=80 * 2**30, major=8, minor=0, multi_processor_count=1)

_STUB_RESULTS: Final[dict[str, Any]] = {
    **dict.fromkeys(["set_device", "set_device_index", "synchronize", "empty_cache", "init", "set_rng_state"]),
    **dict.fromkeys(["reset_peak_memory_stats", "reset_max_memory_allocated", "set_per_process_memory_fraction"]),
    **dict.fromkeys(["memory_allocated", "max_memory_allocated", "memory_reserved", "max_memory_reserved"], 0),
    "mem_get_info": (_GPU_PROPERTIES.total_memory, _GPU_PROPERTIES.total_memory),
    "get_device_name": _GPU_PROPERTIES.name,
    "get_device_properties": _GPU_PROPERTIES,
    "get_device_capability": (_GPU_PROPERTIES.major, _GPU_PROPERTIES.minor),
}
"""The return values for the functions of `torch.cuda` and `torch.accelerator` that would fail without a GPU."""


def install(reporter: RecordReporter) -> None:
    """Redirect all that names a GPU or NCCL."""
    gpu = PretendGpu(reporter)
    _stub_gpu_functions(gpu)
    _redirect_devices(gpu)
    _redirect_groups(gpu)
    _redirect_precision(gpu, reporter)
    libraries.install(gpu.mark_used)
    CpuRedirectMode(gpu).__enter__()


class PretendGpu:
    """The GPU that a script may believe in."""

    def __init__(self, reporter: RecordReporter) -> None:
        self.is_pretended = False
        self._reporter = reporter
        if reporter.job.pretends_gpu:
            self.mark_used()

    def mark_used(self) -> None:
        """Record that the script relies on a GPU, and pretend from now on that there is one."""
        self.is_pretended = True
        self._reporter.add_note(REDIRECTED_NOTE)

    def query_available(self) -> bool:
        """Return whether to tell the caller that a GPU is available."""
        if not is_script_frame(caller_frame()):
            return False
        self._reporter.pending.has_missed_gpu |= not self.is_pretended
        return self.is_pretended

    def is_needed(self, function: str) -> bool:
        """Return whether the caller of a GPU function relies on the GPU; PyTorch itself only probes."""
        frame = caller_frame()
        if function == "set_device" and is_script_frame(frame):
            self.mark_used()
        return is_script_frame(frame) or (self.is_pretended and frame_package(frame) != "torch")

    def redirect(self, device: Any) -> Any:
        """Return the CPU in place of a GPU given by name or number; return any other value unchanged."""
        if not (is_gpu(device) or type(device) is int):
            return device
        self.mark_used()
        return CPU


def is_gpu(value: Any) -> bool:
    """Return whether a value names a GPU."""
    if type(value) is str:
        return value.partition(":")[0] in _GPU_TYPES
    return type(value) is torch.device and value.type in _GPU_TYPES


class CpuRedirectMode(TorchFunctionMode):  # type: ignore[misc]
    """Makes on the CPU, or leaves there, each tensor that is meant for a GPU."""

    def __init__(self, gpu: PretendGpu) -> None:
        super().__init__()
        self._gpu = gpu
        self._moves = frozenset({torch.Tensor.to, torch._C._nn._parse_to})
        self._special = self._moves | {torch.Tensor.cuda, torch.Tensor.pin_memory, torch.device}

    def __torch_function__(self, function: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function in self._special:
            return self._call_special(function, args, kwargs or {})
        return function(*args, **self._redirect_kwargs(kwargs)) if kwargs else function(*args)

    def _redirect_kwargs(self, kwargs: dict[str, Any]) -> dict[str, Any]:
        if "device" in kwargs:
            kwargs = kwargs | {"device": self._gpu.redirect(kwargs["device"])}
        return kwargs | {"pin_memory": False} if "pin_memory" in kwargs else kwargs

    def _call_special(self, function: Any, args: Any, kwargs: dict[str, Any]) -> Any:
        if function in self._moves:
            return function(*map(self._gpu.redirect, args), **self._redirect_kwargs(kwargs))
        if function is not torch.device:
            self._gpu.mark_used()
            return args[0]
        # A library may compare a device with `cuda`, and must then find that they differ.
        is_replaced = args and is_script_frame(caller_frame()) and self._gpu.redirect(args[0]) is CPU
        return CPU if is_replaced else function(*args, **kwargs)


def _stub_gpu_functions(gpu: PretendGpu) -> None:
    def answer(owner: Any, name: str, value: Callable[..., Any], *, is_question: bool = False) -> None:
        def reply(original: Wrapper, *args: Any, **kwargs: Any) -> Any:
            is_answered = gpu.query_available() if is_question else gpu.is_needed(name)
            return (value if is_answered else original)(*args, **kwargs)

        if hasattr(owner, name):
            wrap_function(owner, name)(reply)

    def constant(value: Any) -> Callable[..., Any]:
        return lambda *_, **__: value

    for module in (torch.cuda, torch.accelerator):
        answer(module, "is_available", constant(True), is_question=True)
        answer(module, "device_count", constant(int(os.environ["LOCAL_WORLD_SIZE"])), is_question=True)
        for name, value in _STUB_RESULTS.items():
            answer(module, name, constant(value))
        for name in ("current_device", "current_device_index"):
            answer(module, name, constant(int(os.environ["LOCAL_RANK"])))
        answer(module, "current_stream", lambda *_, **__: torch.cpu.current_stream())
    answer(torch.cuda, "is_bf16_supported", constant(True), is_question=True)
    answer(dist, "is_nccl_available", constant(True), is_question=True)
    answer(torch.accelerator, "current_accelerator", constant(CPU), is_question=True)
    answer(torch.accelerator, "device_index", constant(contextlib.nullcontext()))
    answer(torch.cuda, "get_rng_state", lambda *_, **__: torch.get_rng_state())
    answer(torch.cuda, "stream", torch.cpu.stream)
    for name in ("range_push", "range_pop", "mark"):
        answer(torch.cuda.nvtx, name, constant(None))
    _redirect_classes()


def _redirect_classes() -> None:
    """Give the script the CPU's streams and events for CUDA's, which are watched alike."""

    def make_instead(original: Any, other: Callable[[], Any]) -> None:
        make = original.__new__

        def new(cls: type, *args: Any, **kwargs: Any) -> Any:
            if is_script_frame(caller_frame()):
                return other()
            return make(cls) if make is object.__new__ else make(cls, *args, **kwargs)

        original.__new__ = staticmethod(new)

    make_instead(torch.cuda.Stream, torch.cpu.Stream)
    make_instead(torch.cuda.Event, torch.cpu.Event)
    make_instead(torch.cuda.device, contextlib.nullcontext)
    torch.cpu.Stream.synchronize = lambda _stream: None
    torch.cpu.Event.elapsed_time = lambda _start, _end: 1.0
    torch.Tensor.record_stream = lambda _tensor, _stream: None


def _redirect_devices(gpu: PretendGpu) -> None:
    """Replace the GPU among the arguments that no operation on a tensor gets."""
    patch_argument(torch, "load", "map_location", lambda place: CPU if isinstance(place, dict) else gpu.redirect(place))
    patch_argument(torch, "set_default_device", "device", gpu.redirect)
    patch_argument(dist.DeviceMesh, "__init__", "device_type", lambda name: str(gpu.redirect(name)))
    for name in ("device_ids", "output_device"):
        patch_argument(torch.nn.parallel.DistributedDataParallel, "__init__", name, lambda _: None)
    patch_argument(dist, "barrier", "device_ids", lambda _: None)

    @wrap_function(torch.utils.data.DataLoader, "__init__")
    def load_unpinned(original: Wrapper, loader: Any, *args: Any, **kwargs: Any) -> None:
        original(loader, *args, **kwargs)
        loader.pin_memory = False


def _redirect_groups(gpu: PretendGpu) -> None:
    def gloo(backend: Any) -> Any:
        if "nccl" in str(backend).lower():
            if "gloo" not in str(backend):
                gpu.mark_used()
            return "gloo"
        return backend

    for module in (dist, dist.distributed_c10d):
        for name in ("init_process_group", "new_group"):
            patch_argument(module, name, "backend", gloo)
            patch_argument(module, name, "device_id", lambda _: None)
            patch_argument(module, name, "pg_options", lambda _: None)
    for name in ("reduce_scatter_tensor", "reduce_scatter_single"):
        if hasattr(dist, name):
            wrap_function(dist, name)(_emulate_premul_sum)


def _emulate_premul_sum(
    original: Wrapper,
    output: Any,
    input: Any,  # noqa: A002 - PyTorch's keyword
    op: Any = dist.ReduceOp.SUM,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Multiply before the sum, in place of NCCL's `PREMUL_SUM`, which FSDP uses for a user-defined divisor."""
    if op == dist.ReduceOp.PREMUL_SUM:
        return original(output, input * op.__getstate__()[1], dist.ReduceOp.SUM, *args, **kwargs)
    return original(output, input, op, *args, **kwargs)


def _redirect_precision(gpu: PretendGpu, reporter: RecordReporter) -> None:
    is_fast = reporter.job.engine == "fake" or (
        torch.backends.mkldnn.is_available() and torch.ops.mkldnn._is_mkldnn_bf16_supported()
    )

    @wrap_function(torch.amp.autocast, "__init__")
    def autocast(
        original: Wrapper,
        self: Any,
        device_type: str,
        dtype: Any = None,
        enabled: Any = True,
        *args: Any,
        **kwargs: Any,
    ) -> None:
        if not (gpu.is_pretended and (is_gpu(device_type) or device_type == CPU.type)):  # as from `device.type`
            original(self, device_type, dtype, enabled, *args, **kwargs)
            return
        is_narrow = enabled and dtype is not torch.float32
        if is_narrow and not is_fast:
            reporter.add_note(NO_AUTOCAST_NOTE)
        # float16 has the same size, but is slower, and needs the scaler that is off without a GPU.
        original(self, "cpu", torch.bfloat16, is_narrow and is_fast, *args, **kwargs)
