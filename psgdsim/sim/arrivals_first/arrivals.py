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
from psgdsim.core.trace import RankLog
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.arrivals_first.gradients import AsyncUpdateRunner
from psgdsim.sim.arrivals_first.kernel_calls import protocol_calls
from psgdsim.sim.network.reply_turns import reply_turns
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.network.server_network import ServerNetwork
from psgdsim.sim.ranks.frame_sizes import MessageSizes
from psgdsim.sim.ranks.kernel_times import KernelTimes, TimedCall
from psgdsim.strategies.async_updates import AsyncUpdates


class ProtocolFrameSizes(NamedTuple):
    """The sizes of a worker's request for the model, of its gradient, and of the server's two kinds of replies."""

    request: MessageSizes
    push: MessageSizes
    reply: MessageSizes
    stop: MessageSizes


class ArrivalLoop:
    """The event loop of a run, without values.

    Workers request the model, compute and push. The server handles one message at a time, and replies. After the last
    step, the server stops the workers one by one.

    Attributes:
        logs: the log of each rank; the server is the last.
        new_rows: the workers' rows that still lack their loss; the caller fills them in, and clears the list.
        unapplied: the workers that have pushed a gradient which the server has not applied.
    """

    def __init__(
        self,
        experiment: Experiment,
        links: ServerLinks,
        frames: ProtocolFrameSizes,
        rule: AsyncUpdates,
        updates: AsyncUpdateRunner,
    ) -> None:
        workers = range(experiment.world_size)
        turns = reply_turns(experiment, links.topology, [link.bandwidth for link in links.topology.links])
        self.network = network = ServerNetwork(links, turns.get(experiment.world_size))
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
        server_times = KernelTimes(experiment, links.topology, len(workers))
        self._calls = protocol_calls(experiment.task, rule, updates, self._kernel_times, server_times)
        self._num_updates = 0
        self._applied: list[tuple[int, int]] = []  # the worker and the staleness of each update of this step
        self._versions = [0] * len(workers)  # of the parameters that each worker has, or is being sent
        self._computing: list[tuple[float, int, Callable[[], None]]] = []  # a heap of (end, order, what follows)
        self._inbox: deque[tuple[Callable[[int], None], int]] = deque()  # the server's, as (handler, worker)
        self._is_server_busy = True
        self._order = itertools.count()
        self._in_flight: dict[int, tuple[float, int, Callable[[int], None]]] = {}  # by worker: start, size, handler
        self._is_over = False
        for worker in workers:
            self._send(worker, frames.request, self._answer_request, is_push=True)
        self._compute(self._server, self._calls.start, self._free_server)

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
        while self._computing or self._in_flight or self._inbox:
            self._process_event()

    def _process_event(self) -> None:
        if self._inbox and not self._is_server_busy:
            handle, worker = self._inbox.popleft()
            handle(worker)
            return
        arrival = self.network.next_arrival(self._computing[0][0] if self._computing else math.inf)
        if arrival is None:
            heappop(self._computing)[-1]()
            return
        worker, is_push = arrival
        start, nbytes, handle = self._in_flight.pop(worker)
        self._server.leave("transfer")
        self.logs[worker].leave("transfer")
        if self._server.max_events:
            tag, src, dst = ("push", worker, self._server.rank) if is_push else ("pull", self._server.rank, worker)
            self.logs[src].add_event("send", tag, start, peer=dst, nbytes=nbytes)
            self.logs[dst].add_event("receive", tag, start, peer=src, nbytes=nbytes)
        if is_push:
            self._inbox.append((handle, worker))
        else:
            handle(worker)

    def _send(self, worker: int, sizes: MessageSizes, handle: Callable[[int], None], *, is_push: bool = False) -> None:
        """Send a message between a worker and the server; `handle` gets the worker when the message is taken."""
        self.logs[worker if is_push else -1].count_sent(*sizes)
        self._server.enter("transfer")
        self.logs[worker].enter("transfer")
        self._in_flight[worker] = self.network.now, sizes[0], handle
        self.network.send(worker, sizes[0], is_push=is_push)

    def _compute(self, log: RankLog, calls: Sequence[TimedCall], then: Callable[[], None]) -> None:
        """Let a rank make calls, one after the other, and then continue with `then`."""
        if not calls:
            then()
            return
        activity, name, seconds = calls[0]
        start = self.network.now

        def end() -> None:
            log.leave(activity)
            log.add_event(activity, name, start)
            self._compute(log, calls[1:], then)

        log.enter(activity)
        heappush(self._computing, (start + seconds, next(self._order), end))

    # --- the server -------------------------------------------------------------------------------------------

    def _free_server(self, _worker: int = 0) -> None:
        self._is_server_busy = False

    def _answer_request(self, worker: int) -> None:
        self._versions[worker] = self._num_updates
        self._send(worker, self._frames.reply, self._start_gradient)

    def _answer_gradient(self, worker: int) -> None:
        self._is_server_busy = True
        if self._is_over:
            self._send(worker, self._frames.stop, self._free_server)
        else:
            self._compute(self._server, self._calls.update, partial(self._end_update, worker))

    def _end_update(self, worker: int) -> None:
        staleness = self._num_updates - self._versions[worker]
        self._num_updates += 1
        self._versions[worker] = self._num_updates
        self._applied.append((worker, staleness))
        self.unapplied.remove(worker)
        self.logs[worker].record_columns({"staleness": staleness, "loss": None, "version": self._num_updates})
        self._send(worker, self._frames.reply, self._end_step)
        self._free_server()

    # --- workers ----------------------------------------------------------------------------------------------

    def _start_gradient(self, worker: int) -> None:
        now = self.network.now
        end = now + float(self._kernel_times[worker].draw_duration(self._kernel, self._load, None, now))
        if not end < math.inf:  # also true for NaN
            raise EngineNotApplicable(f"worker {worker} never finishes")
        self.logs[worker].enter("compute")
        then: Callable[[], None] = partial(self._end_gradient, worker, now)
        heappush(self._computing, (end, next(self._order), then))

    def _end_gradient(self, worker: int, start: float) -> None:
        log = self.logs[worker]
        log.samples += self._batch_size
        log.leave("compute")
        log.add_event("compute", self._kernel.name, start)
        self._compute(log, self._calls.encode[worker], partial(self._push_gradient, worker))

    def _push_gradient(self, worker: int) -> None:
        self.unapplied.add(worker)
        self._send(worker, self._frames.push, self._answer_gradient, is_push=True)

    def _end_step(self, worker: int) -> None:
        log = self.logs[worker]
        self.new_rows.append(log.close_step(log.step))
        self._start_gradient(worker)
