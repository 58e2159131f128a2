"""Servers that call workers by sending a model at any time, with the outcomes of earlier gradients.

Every call has the tag of the reply to a model request, and is `(params, version, outcomes, lead)`. `params` is None if
the run is over. `outcomes` has the resulting version and the staleness of each of this worker's gradients applied since
the last call. `lead` is the number of gradients by which the worker is ahead of the slowest.
"""

from __future__ import annotations

import itertools
from collections import Counter

from psgdsim.core.node import Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.peer_loss import ToleratedErrors
from psgdsim.strategies.server.server import MODEL_REPLY_TAG, GradientOutcome, GradientPush, ParameterServer, UpdateRule


class CallingServer(ParameterServer):
    """The base class of servers that call their workers."""

    def __init__(self, node: Node, task: Task, rule: UpdateRule, tolerated: ToleratedErrors) -> None:
        super().__init__(node, task, rule, tolerated)
        self._active_workers: set[int] = set()  # workers that have requested the model and are still alive
        self._newcomers: set[int] = set()  # those that have not been called yet
        self._outcomes: dict[int, list[GradientOutcome]] = {}
        self._dropped = 0

    def _lead_over_slowest(self, _worker: int) -> int:
        """Return the number of gradients by which a worker leads the slowest, in modes that track the lead."""
        return 0

    def _call_worker(self, worker: int) -> None:
        """Send the current model; a worker that has just joined also gets its position in the data."""
        call = self._state.params, self._version, self._outcomes.pop(worker, []), self._lead_over_slowest(worker)
        position = self._positions.for_welcome(worker) if worker in self._newcomers else ()
        self._newcomers.discard(worker)
        self._node.spawn(self._workers.send(worker, (*call, *position), tag=MODEL_REPLY_TAG))

    def _on_worker_joined(self, worker: int) -> None:
        self._workers.rejoin(worker)
        self._outcomes.pop(worker, None)
        self._active_workers.add(worker)
        self._newcomers.add(worker)
        self._call_worker(worker)

    def _on_worker_lost(self, worker: int) -> None:
        super()._on_worker_lost(worker)
        self._active_workers.discard(worker)

    async def _stop_workers(self) -> None:
        """Tell all workers to stop, now or on a model request, and drain messages until all have left."""
        sends = [self._node.spawn(self._send_stop(worker)) for worker in sorted(self._active_workers)]
        await self._workers.drain(lambda worker: sends.append(self._node.spawn(self._send_stop(worker))))
        for send in sends:
            await send.wait()

    async def _send_stop(self, worker: int) -> None:
        await self._workers.send(worker, (None, self._version, self._outcomes.pop(worker, []), 0), tag=MODEL_REPLY_TAG)


class RestartingServer(CallingServer):
    """Update the model with the first gradients of the current version; restart all workers from the result."""

    async def _update(self, step: int) -> list[int]:
        """Call all workers, unless they are just starting, and update the model once."""
        if self._version:  # call here, because after the last update workers are told to stop instead
            for worker in sorted(self._active_workers):
                self._call_worker(worker)
        pushes = await self._collect_pushes()
        await self._apply_pushes(pushes, step)
        for worker, count in Counter(push.worker for push in pushes).items():
            self._outcomes[worker] = [(self._version, 0)] * count
        self._node.record(dropped=self._dropped)
        return [0] * len(pushes)

    async def _collect_pushes(self) -> list[GradientPush]:
        """Return the first gradients of the current version. Older ones are decoded to keep codec state in sync."""
        pushes: list[GradientPush] = []
        while not self._is_complete(pushes):
            message = await self._receive_gradient()
            if message is None:
                continue
            push = await self._decode_push(message)
            is_new = not self._rule.is_distinct or push.worker not in {earlier.worker for earlier in pushes}
            if push.version == self._version and is_new:
                pushes.append(push)
            else:
                self._dropped += 1
        return sorted(pushes, key=lambda push: push.worker)

    def _is_complete(self, pushes: list[GradientPush]) -> bool:
        """Whether there are enough gradients, or no more can arrive."""
        if self._rule.is_enough(len(pushes)) or self._rule.awaits_lost or not (pushes and self._rule.is_distinct):
            return self._rule.is_enough(len(pushes))
        return {push.worker for push in pushes} | self._workers.lost >= set(range(self._node.world_size))


class SspServer(CallingServer):
    """Apply every gradient on arrival, and let no worker get too far ahead of the slowest.

    Args:
        bound: the maximum lead over the slowest worker, in pushed gradients, at which a worker may start another.
    """

    def __init__(self, node: Node, task: Task, rule: UpdateRule, tolerated: ToleratedErrors, *, bound: int) -> None:
        super().__init__(node, task, rule, tolerated)
        self._bound = bound
        self._clocks = dict.fromkeys(range(node.world_size), 0)
        self._waiting_workers: set[int] = set()

    async def _update(self, step: int) -> list[int]:
        """Apply one gradient, and reply to the waiting workers that are within the bound."""
        [push] = await self._collect_pushes()
        staleness = self._version - push.version
        await self._apply_pushes([push], step)
        self._outcomes.setdefault(push.worker, []).append((self._version, staleness))
        self._clocks[push.worker] += 1
        self._release_waiting()
        return [staleness]

    async def _decode_push(self, message: Message) -> GradientPush:
        """Decode a gradient; the message also says whether the sender waits for an answer."""
        if message.payload[2]:
            self._waiting_workers.add(message.src)
        return await super()._decode_push(message)

    def _lead_over_slowest(self, worker: int) -> int:
        return self._clocks[worker] - min(self._clocks.values())

    def _release_waiting(self) -> None:
        for worker in sorted(self._waiting_workers):
            if self._lead_over_slowest(worker) <= self._bound:
                self._waiting_workers.discard(worker)
                self._call_worker(worker)

    async def _stop_workers(self) -> None:
        self._waiting_workers.clear()  # the stop message must be their last
        await super()._stop_workers()

    def _on_worker_lost(self, worker: int) -> None:
        """Stop waiting for a lost worker, unless the rule has `awaits_lost`."""
        super()._on_worker_lost(worker)
        self._waiting_workers.discard(worker)
        if self._rule.awaits_lost:
            return
        self._clocks.pop(worker, None)
        if self._clocks:
            self._release_waiting()

    def _on_worker_joined(self, worker: int) -> None:
        """Give a rejoining worker the slowest worker's clock, unless the server waited for the rejoin."""
        if self._rule.awaits_lost:
            self._waiting_workers.discard(worker)
        elif worker in self._active_workers or worker not in self._clocks:
            self._clocks.pop(worker, None)
            self._waiting_workers.discard(worker)
            self._clocks[worker] = min(self._clocks.values(), default=0)
        super()._on_worker_joined(worker)


class RingmasterServer(CallingServer):
    """Apply every gradient on arrival, unless it is too old.

    Args:
        threshold: the staleness at or above which a gradient is dropped.
        interrupts: whether a worker is restarted as soon as its gradient is too stale, instead of on the gradient's
            arrival.
    """

    def __init__(
        self,
        node: Node,
        task: Task,
        rule: UpdateRule,
        tolerated: ToleratedErrors,
        *,
        threshold: int,
        interrupts: bool,
    ) -> None:
        super().__init__(node, task, rule, tolerated)
        self._threshold, self._interrupts = threshold, interrupts
        self._sent_versions: dict[int, int] = {}  # the version last sent to each worker, oldest first
        self._workers_to_call: list[int] = []  # the workers to call before the next update

    async def _update(self, step: int) -> list[int]:
        """Call the workers that the last update left without useful work, then apply one gradient."""
        for worker in self._workers_to_call:
            self._call_worker(worker)
        [push] = await self._collect_pushes()
        staleness = self._version - push.version
        await self._apply_pushes([push], step)
        self._outcomes[push.worker] = [(self._version, staleness)]
        self._sent_versions.pop(push.worker, None)
        behind = itertools.takewhile(lambda worker: self._is_too_old(self._sent_versions[worker]), self._sent_versions)
        self._workers_to_call = [push.worker, *(behind if self._interrupts else ())]
        self._node.record(dropped=self._dropped)
        return [staleness]

    async def _collect_pushes(self) -> list[GradientPush]:
        """Return the next gradient that is fresh enough. Others are decoded to keep codec state in sync."""
        while True:
            message = await self._receive_gradient()
            if message is None:
                continue
            push = await self._decode_push(message)
            if push.version == self._sent_versions.get(push.worker):  # otherwise a later call superseded it
                if not self._is_too_old(push.version):
                    return [push]
                self._call_worker(push.worker)
            self._dropped += 1

    def _is_too_old(self, version: int) -> bool:
        return self._version - version >= self._threshold

    def _call_worker(self, worker: int) -> None:
        self._sent_versions.pop(worker, None)
        self._sent_versions[worker] = self._version
        super()._call_worker(worker)

    def _on_worker_lost(self, worker: int) -> None:
        super()._on_worker_lost(worker)
        self._sent_versions.pop(worker, None)
