"""The times at which gradients reach an asynchronous server and replies reach its workers."""

from __future__ import annotations

import itertools
import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from heapq import heappop, heappush
from typing import NamedTuple

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.io.row_file import Row
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.network.server_network import ServerNetwork
from psgdsim.sim.ranks.frame_sizes import MessageSizes
from psgdsim.sim.ranks.kernel_times import KernelTimes


class ProtocolFrameSizes(NamedTuple):
    """The sizes of a worker's request for the model, of its gradient, and of the server's two kinds of replies."""

    request: MessageSizes
    push: MessageSizes
    reply: MessageSizes
    stop: MessageSizes


class ArrivalLoop:
    """The event loop of a run, without values.

    Workers request the model, compute and push, and get an immediate reply. After the last step, the server stops the
    workers one by one.

    Attributes:
        logs: the log of each rank; the server is the last.
        new_rows: the workers' rows that still lack their loss; the caller fills them in, and clears the list.
        unapplied: the workers that have pushed a gradient which the server has not applied.
    """

    def __init__(self, experiment: Experiment, links: ServerLinks, frames: ProtocolFrameSizes) -> None:
        workers = range(experiment.world_size)
        self.network = network = ServerNetwork(links)
        self.budget = experiment.timeline_budget()
        self.logs = [
            experiment.start_log(rank, partial(getattr, network, "now"), self.budget)
            for rank in range(len(workers) + 1)
        ]
        self.new_rows: list[Row] = []
        self.unapplied: set[int] = set()

        self._server = self.logs[-1]
        self._frames = frames
        self._batch_size = experiment.task.global_rows // len(workers)
        self._kernel = experiment.task.gradients
        self._load = self._batch_size / experiment.compute_rows
        self._kernel_times = [KernelTimes(experiment, links.topology, worker) for worker in workers]
        self._num_updates = 0
        self._applied: list[tuple[int, int]] = []  # the worker and the staleness of each update of this step
        self._versions = [0] * len(workers)  # of the parameters that each worker has, or is being sent
        self._computing: list[tuple[float, int, int, float]] = []  # a heap of (end, order, worker, start)
        self._order = itertools.count()
        self._in_flight: dict[int, tuple[float, int, Callable[[int], None]]] = {}  # by worker: start, size, handler
        self._stop_queue: deque[int] = deque()  # the first one is being told to stop
        self._is_over = False
        for worker in workers:
            self.logs[worker].enter("transfer")  # until the last step, whenever it does not compute
            self._send(worker, frames.request, self._answer_request, is_push=True)

    def run_step(self) -> Sequence[int]:
        """Run the server's next step, and return the worker of each of its updates."""
        while len(self._applied) < len(self._versions):
            self._process_event()
        workers, staleness = zip(*self._applied, strict=True)
        self._applied.clear()
        self._server.record_columns({"staleness": sum(staleness) / len(workers), "version": self._num_updates})
        self._server.close_step(self._server.step)
        return workers

    def stop_workers(self) -> None:
        """Continue until each worker has pushed once more and has been told to stop."""
        self._is_over = True
        while self._computing or self._in_flight:
            self._process_event()

    def _process_event(self) -> None:
        arrival = self.network.next_arrival(self._computing[0][0] if self._computing else math.inf)
        if arrival is None:
            self._push_gradient()
            return
        worker, is_push = arrival
        start, nbytes, handle = self._in_flight.pop(worker)
        if self._server.max_events:
            tag, src, dst = ("push", worker, self._server.rank) if is_push else ("pull", self._server.rank, worker)
            self.logs[src].add_event("send", tag, start, peer=dst, nbytes=nbytes)
            self.logs[dst].add_event("receive", tag, start, peer=src, nbytes=nbytes)
        handle(worker)
        if not self._in_flight:
            self._server.leave("transfer")

    def _send(self, worker: int, sizes: MessageSizes, handle: Callable[[int], None], *, is_push: bool = False) -> None:
        """Send a message between a worker and the server; `handle` gets the worker on arrival."""
        self.logs[worker if is_push else -1].count_sent(*sizes)
        if is_push and not self._in_flight:  # a reply follows an arrival without a gap
            self._server.enter("transfer")
        self._in_flight[worker] = self.network.now, sizes[0], handle
        self.network.send(worker, sizes[0], is_push=is_push)

    # --- the server -------------------------------------------------------------------------------------------

    def _answer_request(self, worker: int) -> None:
        self._versions[worker] = self._num_updates
        self._send(worker, self._frames.reply, self._start_gradient)

    def _answer_gradient(self, worker: int) -> None:
        if self._is_over:
            self._stop_queue.append(worker)
            if len(self._stop_queue) == 1:
                self._send(worker, self._frames.stop, self._stop_next)
            else:
                self.logs[worker].leave("transfer")
            return
        staleness = self._num_updates - self._versions[worker]
        self._num_updates += 1
        self._versions[worker] = self._num_updates
        self._applied.append((worker, staleness))
        self.unapplied.remove(worker)
        self.logs[worker].record_columns({"staleness": staleness, "loss": None, "version": self._num_updates})
        self._send(worker, self._frames.reply, self._end_step)

    def _stop_next(self, _stopped: int) -> None:
        self.logs[self._stop_queue.popleft()].leave("transfer")
        if self._stop_queue:
            self.logs[self._stop_queue[0]].enter("transfer")
            self._send(self._stop_queue[0], self._frames.stop, self._stop_next)

    # --- workers ----------------------------------------------------------------------------------------------

    def _start_gradient(self, worker: int) -> None:
        now = self.network.now
        end = now + float(self._kernel_times[worker].draw_duration(self._kernel, self._load, None, now))
        if not end < math.inf:  # also true for NaN
            raise EngineNotApplicable(f"worker {worker} never finishes")
        self.logs[worker].enter("compute")
        heappush(self._computing, (end, next(self._order), worker, now))

    def _push_gradient(self) -> None:
        _, _, worker, start = heappop(self._computing)
        log = self.logs[worker]
        log.samples += self._batch_size
        log.add_event("compute", self._kernel.name, start)
        self.unapplied.add(worker)
        self._send(worker, self._frames.push, self._answer_gradient, is_push=True)
        log.leave("compute")

    def _end_step(self, worker: int) -> None:
        log = self.logs[worker]
        self.new_rows.append(log.close_step(log.step))
        self._start_gradient(worker)
