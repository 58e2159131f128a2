"""A script's `DataLoader`s, whose work is not the device's: it is hidden from the watcher, and timed as a whole."""

from __future__ import annotations

import multiprocessing
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import torch
from torch.utils._python_dispatch import _disable_current_modes
from torch.utils._pytree import tree_leaves
from torch.utils.data import DataLoader, dataloader
from torch.utils.data._utils import fetch

from psgdsim.scripts.batch_times import BatchTimes
from psgdsim.scripts.record import BatchLoad
from psgdsim.scripts.watcher import placement
from psgdsim.scripts.watcher.lanes import EntryLanes, LoadItem
from psgdsim.scripts.watcher.lines import current_line
from psgdsim.scripts.watcher.patches import Wrapper, wrap_function
from psgdsim.scripts.watcher.reporter import RecordReporter
from psgdsim.scripts.watcher.tensors import collect_tensors

THREAD_NOTE: Final = "a thread of its own takes batches from a DataLoader; the wait for them is not timed"

MIN_WAIT_SHARE: Final = 0.2
"""A worker's batch was ready if taking it needs less than this share of the time since the previous batch."""


class LoaderWatcher:
    """Records each batch that the script takes.

    Attributes:
        is_loading: whether the running code is a loader's.
    """

    def __init__(self, lanes: EntryLanes, reporter: RecordReporter) -> None:
        self.is_loading = False
        self._lanes = lanes
        self._reporter = reporter
        self._batches = BatchTimes(time.perf_counter())
        wrap_function(DataLoader, "__iter__")(self._start)
        wrap_function(dataloader._BaseDataLoaderIter, "__next__")(self._take)
        self._fetch_seconds = multiprocessing.RawValue("d", 0.0)  # of the latest batch; forked workers share it
        for fetcher in (fetch._MapDatasetFetcher, fetch._IterableDatasetFetcher):
            wrap_function(fetcher, "fetch")(self._fetch)

    def _fetch(self, original: Wrapper, *arguments: Any) -> Any:
        """Time a batch where it is made, because one that is ready in time for a CPU may be late for a GPU."""
        began = _uncontended_time()
        batch = original(*arguments)
        self._fetch_seconds.value = _uncontended_time() - began
        return batch

    @property
    def _is_unwatched(self) -> bool:
        return self.is_loading or threading.current_thread() is not threading.main_thread()

    def _start(self, original: Wrapper, loader: Any) -> Any:
        if self._is_unwatched:
            return original(loader)
        self._fetch_seconds.value = 0.0
        with self._loading():
            iterator = original(loader)
        self._batches = BatchTimes(time.perf_counter())
        return iterator

    def _take(self, original: Wrapper, iterator: Any) -> Any:
        if self._is_unwatched:
            if not self.is_loading:
                self._reporter.add_note(THREAD_NOTE)
            return original(iterator)
        began = time.perf_counter()
        with self._loading():
            batch = original(iterator)
            if iterator._num_workers:
                _mark_as_on_host(batch)
        self._record(began, iterator._num_workers)
        return batch

    def _record(self, began: float, num_workers: int) -> None:
        now = time.perf_counter()
        workers, seconds = num_workers, self._fetch_seconds.value
        if not seconds:  # the workers were not forked, so only the wait for them is known
            was_ready = now - began < MIN_WAIT_SHARE * (now - self._batches.loading_since(1, began))
            workers = 0 if was_ready else num_workers
            seconds = now - self._batches.loading_since(workers, began)
        load = BatchLoad(self._reporter.index_of(current_line("loader")), workers)
        self._lanes.main.add(LoadItem(load, seconds, now - began))
        self._batches.add(now)

    @contextmanager
    def _loading(self) -> Iterator[None]:
        """Run code unwatched; worker processes that are forked meanwhile stay so."""
        self.is_loading = True
        try:
            with self._lanes.main.pausing_clocks(), _disable_current_modes() as modes, ExitStack() as entered:
                for mode in (mode for mode in modes if getattr(mode, "is_passive", False)):
                    entered.enter_context(mode)
                yield
        finally:
            self.is_loading = False


def _uncontended_time() -> float:
    """Return a clock that stands still while this thread waits for a core, which all ranks share here [s]."""
    try:
        waited_ns = int(Path("/proc/thread-self/schedstat").read_bytes().split()[1])
    except OSError:  # the kernel keeps no such statistics
        waited_ns = 0
    return time.perf_counter() - waited_ns / 1e9


def _mark_as_on_host(batch: Any) -> None:
    """Mark the tensors from a worker process."""
    with torch._C.DisableTorchFunction():
        for tensor in collect_tensors(tree_leaves(dict(batch) if isinstance(batch, Mapping) else batch), []):
            placement.mark_on_host(tensor)
