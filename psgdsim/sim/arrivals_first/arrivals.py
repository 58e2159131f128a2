"""The times at which gradients reach an asynchronous server and replies reach its workers."""

from __future__ import annotations

import math
from array import array
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Final

from psgdsim.base.per_rank import Parted
from psgdsim.core.columns import ACTIVITIES
from psgdsim.sim.arrivals_first.timeline import Timeline
from psgdsim.sim.network.link_stats import Occupancy, Series
from psgdsim.sim.network.server_links import ServerLinks

_ASKING: Final = -2
"""A worker's version before it has requested the model, and its update number before its first gradient."""

_LEAVING: Final = -1
"""A worker's update number once its gradient has arrived after the last step."""


FrameSize = tuple[int, int]
"""The size of a whole frame, and of the tensors in it [byte]."""


@dataclass(frozen=True)
class Frames:
    """The sizes of the frames of each message.

    Args:
        question: a worker's request for the model.
        push: a worker's gradient.
        answer: the server's reply with parameters.
        end: the message that stops a worker.
    """

    question: FrameSize
    push: FrameSize
    answer: FrameSize
    end: FrameSize


class Columns:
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


class Arrivals:
    """The event loop of a run, without values.

    Workers request the model, compute and push, and get an immediate reply. After its last step, the server stops the
    workers one by one. Among simultaneous events, arrivals come first (at the server, then at workers, in the order of
    entering the links); then messages enter the links, in the order of sending.

    Args:
        draws: for each worker, a function from a computation's start time to its duration [s].
        frames: the sizes of the messages.
        overhead: the size that each message adds to its frame on the links [byte].
        links: the links, with no message in flight yet.
        occupancy: tracks which messages are on which links.
        series: records the activity of the links over time.
        timeline: the timeline of all ranks; None if none is recorded.

    Attributes:
        columns: the finished steps, until the caller takes them.
        taken: the worker and staleness of each gradient applied in the server's current step.
        now: the time [s].
        num_workers: the number of workers.
        num_updates: how many gradients the server has applied.
        num_told: how many workers it has told to stop.
        idle: the total time with no message in flight, during which the server only waited [s].
        update: for each worker, the index of its last applied gradient among all updates, from 0; negative before its
            first gradient, and once one has arrived after the last step.
    """

    def __init__(
        self,
        draws: Sequence[Callable[[float], float]],
        frames: Frames,
        overhead: int,
        links: ServerLinks,
        occupancy: Occupancy,
        series: Series,
        timeline: Timeline | None = None,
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
        self._question = _nbits(frames.question, overhead)
        self._push = _nbits(frames.push, overhead)
        self._answer = _nbits(frames.answer, overhead)
        self._end = _nbits(frames.end, overhead)

        self.columns = Columns()
        self.taken: list[tuple[int, int]] = []
        self.now = 0.0
        self.idle = 0.0
        self.num_updates = 0
        self.num_told = 0

        # The state of each worker; times are in seconds.
        self.update = [_ASKING] * num
        self._version = [_ASKING] * num  # of the parameters that it has, or is being sent
        self._staleness = [0] * num  # of its last gradient
        self._computing = [0.0] * num  # its total compute time, including the current computation
        self._took = [0.0] * num  # the duration of its latest computation
        self._through = [-math.inf] * num  # when that computation ends
        self._waiting = [0.0] * num  # its total wait for the server
        self._alone = [math.inf] * num  # when its current wait began, or it stopped
        self._answered = [0.0] * num  # when the server last replied to it
        self._pull = [0.0] * num  # the duration of its first model request, until a step counts it

        # A heap of (time of entering the links, time of sending, order of sending, worker). It starts with each
        # worker's request for the model.
        self._pushes = [(links.up.delay, 0.0, worker, worker) for worker in range(num)]
        self._number = num  # the order of the next push
        # (time of entering the links, worker, bits); all replies have the same delay, so they need no heap.
        self._answers: deque[tuple[float, int, float]] = deque()
        self._queue: deque[int] = deque()  # the workers that wait to be told to stop
        self._is_over = False  # whether the server has ended its last step
        self._is_ending = False  # whether a message that stops a worker is in flight

    def end(self) -> None:
        """Continue until each worker has pushed once more and has been told to stop."""
        self._is_over = True
        self.run_until(math.inf)

    def run_until(self, num_updates: float) -> None:
        """Continue until the server has made `num_updates` updates, or no events remain."""
        # Local names are faster than attributes, and this loop runs four times per gradient.
        up = self._up
        down = self._down
        pushes = self._pushes
        answers = self._answers
        occupancy = self._occupancy
        ups = self._links.up.routes
        downs = self._links.down.routes
        version = self._version
        series = self._series
        while self.num_updates < num_updates:
            taken = up.next_finish
            arrived = down.next_finish
            start = pushes[0][0] if pushes else math.inf
            answer = answers[0][0] if answers else math.inf
            time = min(taken, arrived, start, answer)
            if time == math.inf:
                return
            if time > series.edge:
                series.advance(time)
            self.now = time
            self._links.now = time
            # The order of the branches is the order of simultaneous events.
            if time == taken:
                worker = up.finish()
                occupancy.leave(ups[worker], time)
                self._take(worker, time)
            elif time == arrived:
                worker = down.finish()
                occupancy.leave(downs[worker], time)
                self._receive_answer(worker, time)
            elif time == start:
                _, _, _, worker = heappop(pushes)
                occupancy.enter(ups[worker], time)
                if version[worker] == _ASKING:
                    up.enter(worker, self._question, time)
                else:
                    up.enter(worker, self._push, time)
            else:
                _, worker, nbits = answers.popleft()
                occupancy.enter(downs[worker], time)
                down.enter(worker, nbits, time)

    def num_pushed_since(self, worker: int) -> int:
        """Return how many gradients a worker has pushed since its last step ended."""
        through = self._through[worker]
        has_pushed = -math.inf < through <= self.now  # it is -inf before the first computation
        return 1 if has_pushed else 0

    def seconds(self, worker: int) -> dict[str, float]:
        """Return the seconds of a worker by activity until now."""
        computing = self._computing[worker] - max(0.0, self._through[worker] - self.now)
        waiting = self._waiting[worker] + max(0.0, self.now - self._alone[worker])
        spent = (computing, 0.0, self.now - computing - waiting, waiting)
        return dict(zip(ACTIVITIES, spent, strict=True))

    # --- the server -------------------------------------------------------------------------------------------

    def _take(self, worker: int, now: float) -> None:
        """Handle a worker's request or gradient at the server, and reply."""
        version = self._version[worker]
        timeline = self._timeline
        self._answered[worker] = now
        if timeline is not None:
            self._note_push(timeline, worker, now)
        if version == _ASKING:
            self._version[worker] = self.num_updates
        elif self._is_over:
            self.update[worker] = _LEAVING
            self._alone[worker] = now
            self._queue.append(worker)
            self._end_next(now)
            return
        else:
            staleness = self.num_updates - version
            self._staleness[worker] = staleness
            self.taken.append((worker, staleness))
            self.update[worker] = self.num_updates
            self.num_updates += 1
            self._version[worker] = self.num_updates
        self._answers.append((now + self._links.down.delay, worker, self._answer))

    def _note_push(self, timeline: Timeline, worker: int, now: float) -> None:
        """Record a worker's push, and the computation before it."""
        if self._version[worker] == _ASKING:
            timeline.push(worker, 0.0, now, self._frames.question[0])
            return
        through = self._through[worker]
        timeline.compute(worker, through - self._took[worker], through)
        timeline.push(worker, through, now, self._frames.push[0])

    def _end_next(self, now: float) -> None:
        """Tell the next worker to stop, unless such a message is still in flight."""
        if self._queue and not self._is_ending:
            worker = self._queue.popleft()
            self._waiting[worker] += now - self._alone[worker]
            self._alone[worker] = math.inf
            self._answered[worker] = now
            self._is_ending = True
            self.num_told += 1
            self._answers.append((now + self._links.down.delay, worker, self._end))

    # --- workers ----------------------------------------------------------------------------------------------

    def _receive_answer(self, worker: int, now: float) -> None:
        """Handle the server's reply at a worker: end its step, and compute the next gradient."""
        update = self.update[worker]
        if self._timeline is not None:
            self._note_answer(self._timeline, worker, now)
        if update == _LEAVING:
            self._is_ending = False
            self._alone[worker] = now
            self._end_next(now)
        elif update == _ASKING:
            self._pull[worker] = now
            self._compute(worker, now)
        else:
            self._end_step(worker, update, now)
            self._compute(worker, now)

        # With nothing in flight, the server is idle until the next push is sent.
        is_in_flight = self._up or self._down or self._answers
        if not is_in_flight and self._pushes:
            next_send = self._pushes[0][0] - self._links.up.delay
            self.idle += max(0.0, next_send - now)

    def _note_answer(self, timeline: Timeline, worker: int, now: float) -> None:
        """Record the server's reply, and the end of the step that it completes."""
        update = self.update[worker]
        nbytes, _ = self._frames.end if update == _LEAVING else self._frames.answer
        timeline.pull(worker, self._answered[worker], now, nbytes)
        if update not in (_LEAVING, _ASKING):
            timeline.end_step(worker)

    def _end_step(self, worker: int, update: int, now: float) -> None:
        columns = self.columns
        columns.worker.append(worker)
        columns.update.append(update)
        columns.staleness.append(self._staleness[worker])
        columns.time.append(now)
        columns.computing.append(self._took[worker])
        columns.transfer.append(now - self._through[worker] + self._pull[worker])
        self._pull[worker] = 0.0

    def _compute(self, worker: int, now: float) -> None:
        """Draw the duration of a worker's next gradient, and schedule its push."""
        took = self._draws[worker](now)
        self._took[worker] = took
        if not took < math.inf:  # also true for NaN
            raise Parted(f"worker {worker} is never through")
        self._computing[worker] += took
        through = now + took
        self._through[worker] = through
        heappush(self._pushes, (through + self._links.up.delay, through, self._number, worker))
        self._number += 1


def _nbits(size: FrameSize, overhead: int) -> float:
    """Return the size of a frame on the links [bit]."""
    nbytes, _ = size
    return 8.0 * (nbytes + overhead)
