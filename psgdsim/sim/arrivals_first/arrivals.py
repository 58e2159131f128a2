"""The times at which gradients reach an asynchronous server and replies reach its workers."""

from __future__ import annotations

import math
from array import array
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.core.columns import ACTIVITIES
from psgdsim.sim.arrivals_first.timeline import AsyncServerTimeline
from psgdsim.sim.network.link_stats import LinkOccupancy, LinkSeries
from psgdsim.sim.network.server_links import ServerLinks

_REQUESTING: Final = -2
"""A worker's version before requesting the model, and the update number before the first gradient."""

_LEAVING: Final = -1
"""The update number of a worker whose gradient has arrived after the last step."""


FrameSize = tuple[int, int]
"""The total size and the tensor size of a frame [byte]."""


@dataclass(frozen=True)
class ProtocolFrameSizes:
    """The sizes of the frames of each message.

    Args:
        request: a worker's request for the model.
        push: a worker's gradient.
        reply: the server's reply with parameters.
        stop: the message that stops a worker.
    """

    request: FrameSize
    push: FrameSize
    reply: FrameSize
    stop: FrameSize


class WorkerStepColumns:
    """The workers' steps as columns, in chronological order."""

    def __init__(self) -> None:
        self.worker = array("q")
        self.update = array("q")  # the index of the step's gradient among all updates, from 0
        self.staleness = array("q")
        self.time = array("d")  # when the step ends [s]
        self.computing = array("d")  # the step's compute time [s]
        self.transfer = array("d")  # the step's time with a message in flight [s]

    def __len__(self) -> int:
        return len(self.time)


class ArrivalLoop:
    """The event loop of a run, without values.

    Workers request the model, compute and push, and get an immediate reply. After the last step, the server stops the
    workers one by one. Among simultaneous events, arrivals come first (at the server, then at workers, in the order of
    entering the links); then messages enter the links, in the order of sending.

    Args:
        draws: for each worker, a function from a computation's start time to its duration [s].
        frames: the sizes of the messages.
        overhead: the size added to each frame on the links [byte].
        links: the links, with no message in flight yet.
        occupancy: tracks which messages are on which links.
        series: records the activity of the links over time.
        timeline: the timeline of all ranks; None if none is recorded.

    Attributes:
        columns: the finished steps, until the caller takes them.
        applied: the worker and staleness of each gradient applied in the server's current step.
        now: the time [s].
        num_workers: the number of workers.
        num_updates: how many gradients the server has applied.
        num_stopped: how many workers the server has told to stop.
        idle: the total time with no message in flight, during which the server only waited [s].
        last_update: the index of each worker's last applied gradient among all updates, from 0; negative before
            the worker's first gradient, and once a gradient has arrived after the last step.
    """

    def __init__(
        self,
        draws: Sequence[Callable[[float], float]],
        frames: ProtocolFrameSizes,
        overhead: int,
        links: ServerLinks,
        occupancy: LinkOccupancy,
        series: LinkSeries,
        timeline: AsyncServerTimeline | None = None,
    ) -> None:
        num = len(draws)
        self.num_workers = num
        self._draws = draws
        self._frames = frames
        self._links = links
        self._up = links.up.link
        self._down = links.down.link
        self._occupancy = occupancy
        self._series = series
        self._timeline = timeline

        # The sizes of the messages on the links [bit].
        self._request_bits = _frame_nbits(frames.request, overhead)
        self._push_bits = _frame_nbits(frames.push, overhead)
        self._reply_bits = _frame_nbits(frames.reply, overhead)
        self._stop_bits = _frame_nbits(frames.stop, overhead)

        self.columns = WorkerStepColumns()
        self.applied: list[tuple[int, int]] = []
        self.now = 0.0
        self.idle = 0.0
        self.num_updates = 0
        self.num_stopped = 0

        # The state of each worker; times are in seconds.
        self.last_update = [_REQUESTING] * num
        self._version = [_REQUESTING] * num  # of the parameters that it has, or is being sent
        self._staleness = [0] * num  # of its last gradient
        self._computing = [0.0] * num  # its total compute time, including the current computation
        self._last_duration = [0.0] * num  # the duration of its latest computation
        self._compute_end = [-math.inf] * num  # when that computation ends
        self._waiting = [0.0] * num  # its total wait for the server
        self._idle_since = [math.inf] * num  # when its current wait began, or it stopped
        self._replied_at = [0.0] * num  # when the server last replied to it
        self._first_pull = [0.0] * num  # the duration of its first model request, until a step counts it

        # A heap of (time of entering the links, time of sending, order of sending, worker). It starts with each
        # worker's request for the model.
        self._pushes = [(links.up.delay, 0.0, worker, worker) for worker in range(num)]
        self._push_order = num  # the order of the next push
        # (time of entering the links, worker, bits); all replies have the same delay, so they need no heap.
        self._replies: deque[tuple[float, int, float]] = deque()
        self._stop_queue: deque[int] = deque()  # the workers that wait to be told to stop
        self._is_over = False  # whether the server has ended its last step
        self._is_stop_in_flight = False  # whether a message that stops a worker is in flight

    def stop_workers(self) -> None:
        """Continue until each worker has pushed once more and has been told to stop."""
        self._is_over = True
        self.run_until(math.inf)

    def run_until(self, num_updates: float) -> None:
        """Continue until the server has made `num_updates` updates, or no events remain."""
        # Local names are faster than attributes, and this loop runs four times per gradient.
        up = self._up
        down = self._down
        pushes = self._pushes
        replies = self._replies
        occupancy = self._occupancy
        ups = self._links.up.routes
        downs = self._links.down.routes
        version = self._version
        series = self._series
        while self.num_updates < num_updates:
            push_arrival = up.next_finish
            reply_arrival = down.next_finish
            push_entry = pushes[0][0] if pushes else math.inf
            reply_entry = replies[0][0] if replies else math.inf
            time = min(push_arrival, reply_arrival, push_entry, reply_entry)
            if time == math.inf:
                return
            if time > series.edge:
                series.advance(time)
            self.now = time
            # The order of the branches is the order of simultaneous events.
            if time == push_arrival:
                worker = up.finish()
                occupancy.leave(ups[worker], time)
                self._receive_push(worker, time)
            elif time == reply_arrival:
                worker = down.finish()
                occupancy.leave(downs[worker], time)
                self._receive_reply(worker, time)
            elif time == push_entry:
                _, _, _, worker = heappop(pushes)
                occupancy.enter(ups[worker], time)
                up.enter(worker, self._request_bits if version[worker] == _REQUESTING else self._push_bits, time)
            else:
                _, worker, nbits = replies.popleft()
                occupancy.enter(downs[worker], time)
                down.enter(worker, nbits, time)

    def num_pushed_since(self, worker: int) -> int:
        """Return how many gradients a worker has pushed since its last step ended."""
        return int(-math.inf < self._compute_end[worker] <= self.now)  # it is -inf before the first computation

    def activity_seconds(self, worker: int) -> dict[str, float]:
        """Return the seconds of a worker by activity until now."""
        computing = self._computing[worker] - max(0.0, self._compute_end[worker] - self.now)
        waiting = self._waiting[worker] + max(0.0, self.now - self._idle_since[worker])
        spent = (computing, 0.0, self.now - computing - waiting, waiting)
        return dict(zip(ACTIVITIES, spent, strict=True))

    # --- the server -------------------------------------------------------------------------------------------

    def _receive_push(self, worker: int, now: float) -> None:
        """Handle a worker's request or gradient at the server, and reply."""
        version = self._version[worker]
        self._replied_at[worker] = now
        if self._timeline is not None:
            self._record_push(self._timeline, worker, now)
        if version == _REQUESTING:
            self._version[worker] = self.num_updates
        elif self._is_over:
            self.last_update[worker] = _LEAVING
            self._idle_since[worker] = now
            self._stop_queue.append(worker)
            self._stop_next(now)
            return
        else:
            staleness = self.num_updates - version
            self._staleness[worker] = staleness
            self.applied.append((worker, staleness))
            self.last_update[worker] = self.num_updates
            self.num_updates += 1
            self._version[worker] = self.num_updates
        self._replies.append((now + self._links.down.delay, worker, self._reply_bits))

    def _record_push(self, timeline: AsyncServerTimeline, worker: int, now: float) -> None:
        """Record a worker's push and the preceding computation."""
        if self._version[worker] == _REQUESTING:
            timeline.record_message("push", worker, self.num_workers, 0.0, now, self._frames.request[0])
            return
        compute_end = self._compute_end[worker]
        timeline.record_compute(worker, compute_end - self._last_duration[worker], compute_end)
        timeline.record_message("push", worker, self.num_workers, compute_end, now, self._frames.push[0])

    def _stop_next(self, now: float) -> None:
        """Tell the next worker to stop, unless such a message is still in flight."""
        if self._stop_queue and not self._is_stop_in_flight:
            worker = self._stop_queue.popleft()
            self._waiting[worker] += now - self._idle_since[worker]
            self._idle_since[worker] = math.inf
            self._replied_at[worker] = now
            self._is_stop_in_flight = True
            self.num_stopped += 1
            self._replies.append((now + self._links.down.delay, worker, self._stop_bits))

    # --- workers ----------------------------------------------------------------------------------------------

    def _receive_reply(self, worker: int, now: float) -> None:
        """Handle the server's reply: end the worker's step, and compute the next gradient."""
        update = self.last_update[worker]
        if self._timeline is not None:
            self._record_reply(self._timeline, worker, now)
        if update == _LEAVING:
            self._is_stop_in_flight = False
            self._idle_since[worker] = now
            self._stop_next(now)
        elif update == _REQUESTING:
            self._first_pull[worker] = now
            self._start_gradient(worker, now)
        else:
            self._end_step(worker, update, now)
            self._start_gradient(worker, now)

        # With nothing in flight, the server is idle until the next push is sent.
        is_in_flight = self._up or self._down or self._replies
        if not is_in_flight and self._pushes:
            next_send = self._pushes[0][0] - self._links.up.delay
            self.idle += max(0.0, next_send - now)

    def _record_reply(self, timeline: AsyncServerTimeline, worker: int, now: float) -> None:
        """Record the server's reply, and the end of the step that the reply completes."""
        update = self.last_update[worker]
        nbytes, _ = self._frames.stop if update == _LEAVING else self._frames.reply
        timeline.record_message("pull", self.num_workers, worker, self._replied_at[worker], now, nbytes)
        if update not in (_LEAVING, _REQUESTING):
            timeline.end_step(worker)

    def _end_step(self, worker: int, update: int, now: float) -> None:
        columns = self.columns
        columns.worker.append(worker)
        columns.update.append(update)
        columns.staleness.append(self._staleness[worker])
        columns.time.append(now)
        columns.computing.append(self._last_duration[worker])
        columns.transfer.append(now - self._compute_end[worker] + self._first_pull[worker])
        self._first_pull[worker] = 0.0

    def _start_gradient(self, worker: int, now: float) -> None:
        """Draw the duration of a worker's next gradient, and schedule the push."""
        duration = self._draws[worker](now)
        self._last_duration[worker] = duration
        if not duration < math.inf:  # also true for NaN
            raise EngineNotApplicable(f"worker {worker} is never through")
        self._computing[worker] += duration
        compute_end = now + duration
        self._compute_end[worker] = compute_end
        heappush(self._pushes, (compute_end + self._links.up.delay, compute_end, self._push_order, worker))
        self._push_order += 1


def _frame_nbits(size: FrameSize, overhead: int) -> float:
    """Return the size of a frame on the links [bit]."""
    nbytes, _ = size
    return 8.0 * (nbytes + overhead)
