"""The streams and events with which code such as FSDP runs collectives ahead of the computation.

On the CPU, streams and events do nothing, and execution is sequential. Both are still recorded, so that the record can
be timed as on a GPU.
"""

from __future__ import annotations

from typing import Any
from weakref import WeakKeyDictionary

import torch

from psgdsim.scripts.record import MAIN_STREAM
from psgdsim.scripts.watcher.dispatch import OpRecorder
from psgdsim.scripts.watcher.lanes import StreamMark
from psgdsim.scripts.watcher.patches import Wrapper, wrap_function


class StreamWatcher:
    """Numbers the streams of the CPU and of CUDA, and notes their events."""

    def __init__(self, recorder: OpRecorder, *, has_cuda: bool) -> None:
        self._recorder = recorder
        self._numbers: dict[Any, int] = {torch.cpu.current_stream(): MAIN_STREAM}
        self._marks = WeakKeyDictionary[Any, StreamMark]()
        recorder.current_stream = lambda: self._stream_number(None)
        _complete_cpu_streams()
        for device in (torch.cpu, torch.cuda) if has_cuda else (torch.cpu,):
            wrap_function(device.Event, "record")(self._record_event)
            wrap_function(device.Event, "wait")(self._wait_for_event)

    def _stream_number(self, stream: Any) -> int:
        if stream is None:
            stream = (torch.cuda if torch.cuda.is_initialized() else torch.cpu).current_stream()
        if getattr(stream, "cuda_stream", None) == 0:  # CUDA's default stream
            return MAIN_STREAM
        return self._numbers.setdefault(stream, len(self._numbers))

    def _record_event(self, original: Wrapper, event: Any, stream: Any = None) -> Any:
        lanes = self._recorder.lanes
        if lanes.current is lanes.main:
            self._marks[event] = StreamMark(self._stream_number(stream))
            lanes.main.add(self._marks[event])
        return original(event, stream)

    def _wait_for_event(self, original: Wrapper, event: Any, stream: Any = None) -> Any:
        lanes = self._recorder.lanes
        if lanes.current is lanes.main and event in self._marks:
            lanes.main.wait(self._marks[event], self._stream_number(stream))
        return original(event, stream)


def _complete_cpu_streams() -> None:
    """Define the methods of the CPU's streams by events, as CUDA's are."""

    def record_event(stream: Any, event: Any = None) -> Any:
        event = event or torch.cpu.Event()
        event.record(stream)
        return event

    def wait_event(stream: Any, event: Any) -> None:
        if event is not None:
            event.wait(stream)

    torch.cpu.Stream.record_event = record_event
    torch.cpu.Stream.wait_event = wait_event
    torch.cpu.Stream.wait_stream = lambda stream, other: stream.wait_event(other.record_event())
