"""The timeline of an asynchronous server and its workers, without instantaneous events such as updates."""

from __future__ import annotations

from psgdsim.scenario.experiment import Experiment


class AsyncServerTimeline:
    """The compute, send and receive events of each rank."""

    def __init__(self, experiment: Experiment) -> None:
        self._now = 0.0  # each step ends with the arrival of a message
        self.budget = experiment.timeline_budget()
        self.logs = [experiment.start_log(rank, lambda: self._now, self.budget) for rank in range(experiment.num_ranks)]

    def end_step(self, rank: int) -> None:
        """Record that a rank begins its next step."""
        self.logs[rank].end_events(self.logs[rank].step)

    def record_compute(self, worker: int, start: float, end: float) -> None:
        """Record the computation of a gradient."""
        self.logs[worker].add_event("compute", "gradients", start, end=end)

    def record_message(self, tag: str, src: int, dst: int, start: float, end: float, nbytes: int) -> None:
        """Record a message at both ends."""
        self._now = end
        self.logs[src].add_event("send", tag, start, end=end, peer=dst, nbytes=nbytes)
        self.logs[dst].add_event("receive", tag, start, end=end, peer=src, nbytes=nbytes)
