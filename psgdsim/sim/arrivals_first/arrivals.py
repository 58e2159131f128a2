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
        self.worker, self.update = array("q"), array("q")  # the worker, and its gradient's index from 0
        self.staleness, self.time = array("q"), array("d")  # staleness, and the step's end time [s]
        self.computing, self.transfer = array("d"), array("d")  # in that step [s]

    def __len__(self) -> int:
        return len(self.time)


class Arrivals:
    """The event loop of a run, without values.

    Workers request the model, compute and push, and get an immediate reply. After its last step, the server stops the
    workers one by one. Among simultaneous events, arrivals come first (at the server, then at workers, in the order of
    entering the links); then messages enter the links, in the order of sending.

    Args:
        draws: for each worker, a function from a computation's start time to its duration [s].
        frames: how large messages are.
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
        num_told: how many workers it has told to end.
        idle: the total time with no message in flight, during which the server only waited [s].
        update: the number of the last gradient of each worker that was applied, from 0; negative before the first, and
            once one has come too late.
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
        num = self.num_workers = len(draws)
        self._draws, self._frames, self._series, self._timeline = draws, frames, series, timeline
        sizes = frames.question, frames.push, frames.answer, frames.end
        self._question, self._push, self._answer, self._end = (8.0 * (size[0] + overhead) for size in sizes)  # [bit]
        self._answered = [0.0] * num  # when the server last replied to each worker
        self._links, self._occupancy = links, occupancy
        self._up, self._down = links.up.link, links.down.link
        self.columns = Columns()
        self.taken: list[tuple[int, int]] = []
        self.now, self.idle, self.num_updates, self.num_told = 0.0, 0.0, 0, 0
        self._computing = [0.0] * num  # compute time per worker, including the current computation
        self._through = [-math.inf] * num  # when the latest computation ends
        self._waiting = [0.0] * num  # each worker's total wait for the server
        self._alone = [math.inf] * num  # when its current wait began, or it stopped
        self._version = [_ASKING] * num  # of the parameters that each worker has, or is being sent
        self.update = [_ASKING] * num
        self._staleness = [0] * num  # of its last gradient
        self._pull = [0.0] * num  # duration of the first model request, until it is counted
        self._took = [0.0] * num  # how long its last computation takes
        self._number = num
        # Entries: the time of entering the links, the time and order of sending, and the worker.
        delay = links.up.delay
        self._pushes: list[tuple[float, float, int, int]] = [(delay, 0.0, worker, worker) for worker in range(num)]
        self._answers: deque[tuple[float, int, float]] = deque()  # time, worker and size
        self._queue: deque[int] = deque()  # who has pushed and waits to be told to end
        self._is_over = self._is_ending = False

    def end(self) -> None:
        """Continue until each worker has pushed once more and has been told to stop."""
        self._is_over = True
        self.run_until(math.inf)

    def run_until(self, num_updates: float) -> None:
        """Continue until the server has made `num_updates` updates, or no events remain."""
        up, down, pushes, answers = self._up, self._down, self._pushes, self._answers
        occupancy, ups, downs = self._occupancy, self._links.up.routes, self._links.down.routes
        version, series = self._version, self._series
        while self.num_updates < num_updates:
            taken, arrived = up.next_finish, down.next_finish
            start = pushes[0][0] if pushes else math.inf
            answer = answers[0][0] if answers else math.inf
            time = min(taken, arrived, start, answer)
            if time == math.inf:
                return
            if time > series.edge:
                series.advance(time)
            self.now = self._links.now = time
            if time == taken:
                worker = up.finish()
                occupancy.leave(ups[worker], time)
                self._take(worker, time)
            elif time == arrived:
                worker = down.finish()
                occupancy.leave(downs[worker], time)
                self._receive_answer(worker, time)
            elif time == start:
                worker = heappop(pushes)[3]
                occupancy.enter(ups[worker], time)
                up.enter(worker, self._question if version[worker] == _ASKING else self._push, time)
            else:
                _, worker, nbits = answers.popleft()
                occupancy.enter(downs[worker], time)
                down.enter(worker, nbits, time)

    def num_pushed_since(self, worker: int) -> int:
        """Return how many gradients a worker has pushed since its last step ended."""
        return int(-math.inf < self._through[worker] <= self.now)

    def seconds(self, worker: int) -> dict[str, float]:
        """Return the seconds of a worker by activity until now."""
        computing = self._computing[worker] - max(0.0, self._through[worker] - self.now)
        waiting = self._waiting[worker] + max(0.0, self.now - self._alone[worker])
        spent = (computing, 0.0, self.now - computing - waiting, waiting)
        return dict(zip(ACTIVITIES, spent, strict=True))

    # --- the server -------------------------------------------------------------------------------------------

    def _take(self, worker: int, now: float) -> None:
        """Take what a worker has pushed, and answer."""
        version, timeline = self._version[worker], self._timeline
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
            self._staleness[worker] = self.num_updates - version
            self.taken.append((worker, self.num_updates - version))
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
        """Tell the next worker to end, unless one is being told."""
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
        """Take an answer, end the step, and compute the next gradient."""
        update, columns = self.update[worker], self.columns
        if self._timeline is not None:
            size = self._frames.end if update == _LEAVING else self._frames.answer
            self._timeline.pull(worker, self._answered[worker], now, size[0])
            if update not in (_LEAVING, _ASKING):
                self._timeline.end_step(worker)
        if update == _LEAVING:
            self._is_ending = False
            self._alone[worker] = now
            self._end_next(now)
        else:
            if update == _ASKING:
                self._pull[worker] = now
            else:
                columns.worker.append(worker)
                columns.update.append(update)
                columns.staleness.append(self._staleness[worker])
                columns.time.append(now)
                columns.computing.append(self._took[worker])
                columns.transfer.append(now - self._through[worker] + self._pull[worker])
                self._pull[worker] = 0.0
            took = self._took[worker] = self._draws[worker](now)
            if not took < math.inf:
                raise Parted(f"worker {worker} is never through")
            self._computing[worker] += took
            self._through[worker] = now + took
            through = self._through[worker]
            heappush(self._pushes, (through + self._links.up.delay, through, self._number, worker))
            self._number += 1
        if not (self._up or self._down or self._answers) and self._pushes:
            self.idle += max(0.0, self._pushes[0][0] - self._links.up.delay - now)
