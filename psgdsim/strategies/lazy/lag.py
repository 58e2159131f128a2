"""Lazily aggregated gradients: the server reuses a worker's last gradient if the change is small."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, Final, Literal

from psgdsim.base.parts.settings import NonNegative, Positive
from psgdsim.base.types import Params, Payload
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Updates
from psgdsim.strategies.common.peer_loss import FailOrDrop, ToleratedErrors, tolerated_errors
from psgdsim.strategies.lazy.server import LazyServer
from psgdsim.strategies.lazy.worker import (
    SQUARED_DISTANCE,
    SQUARED_NORM,
    HistoryLength,
    LazyWorker,
    SkipRule,
    lazy_strategy,
)

Trigger = Literal["worker", "server"]

DEFAULT_XI: Final[dict[Trigger, float]] = {"worker": 0.1, "server": 1.0}
"""The defaults of xi: 1 / D and 10 / D, with the paper's D = 10."""


@register_strategy("lag")
def lag(
    trigger: Trigger = "worker",
    xi: NonNegative | None = None,
    history: HistoryLength = 10,
    smoothness: Positive | tuple[Positive, ...] | None = None,
    on_peer_loss: FailOrDrop = "fail",
) -> Strategy:
    """Let workers send their gradient only if it has changed enough, and reuse the last one otherwise: LAG.

    The server keeps the last gradient h_i of each of the N workers and steps with all stored gradients: `w <- w - eta
    sum_i p_i h_i`, with p_i = samples_i / samples. In step k, worker i sends d_i = g_i(w_k) - h_i, encoded, and both
    ends set `h_i <- h_i + d_i`, if

    - `trigger: worker` (LAG-WK): ||p_i d_i||^2 > xi / (eta N)^2 sum_{j=1..D} ||w_{k+1-j} - w_{k-j}||^2. The server
      sends w_k to all workers, and all compute their gradient.
    - `trigger: server` (LAG-PS): (p_i L_i)^2 ||w_k - w||^2 exceeds the same bound, with w the parameters when the
      worker last sent, and L_i the smoothness of the worker's loss. The server sends w_k only to workers that meet the
      condition; the others compute nothing.

    xi = 0 is synchronous SGD. Evaluation uses the server's w. `uploads` in the server's rows of `steps.csv` is the
    number of gradients sent in the step; `staleness` in a worker's rows is the age of h_i in steps.

    Bytes per step: m down for each worker that gets w_k, and one encoded gradient up for each worker that sends. With
    `trigger: worker`, the others send an empty message.

    Source: Chen, Giannakis, Sun and Yin, "LAG: Lazily Aggregated Gradient for Communication-Efficient Distributed
    Learning", NeurIPS 2018, arXiv 1805.09965.

    Note:
        The theory assumes full gradients: set `batch_size` to all samples of a worker. Minibatch noise counts as a
        change, so workers send more and the estimates of L_i become too large. Under a schedule, eta is the learning
        rate of step k, and older steps ||w_{k+1-j} - w_{k-j}|| are scaled down if the learning rate has fallen since.
        At learning rate 0, no worker sends. The server recomputes the sum of all h_i in every step, so rounding errors
        do not accumulate.

    Args:
        trigger: who decides whether to send, `worker` or `server`.
        xi: threshold for a change to be sent; if null, 0.1 with `trigger: worker` and 1 with `trigger: server`.
        history: number of past steps in the bound, D.
        smoothness: L_i, one number for all workers or one per worker. If null, it is estimated from the gradients sent,
            as the largest ||d_i|| relative to the distance moved. Only for `trigger: server`.
        on_peer_loss: `fail`, losing a worker ends the run; `drop`, the server forgets its gradient and continues with
            the mean over the others. A worker that comes back first sends its whole gradient. With `drop`, each worker
            exchanges one more message with the server at the start, and sends one more at the end.
    """
    if trigger == "worker" and smoothness is not None:
        raise ValueError(f"smoothness: only with trigger 'server'; got trigger {trigger!r}")

    def check(world_size: int, _codec: Codec) -> None:
        if isinstance(smoothness, tuple) and len(smoothness) != world_size:
            raise ValueError(
                f"smoothness: expected one number or {world_size} of them (world_size); got {len(smoothness)}"
            )

    tolerated = tolerated_errors(on_peer_loss)
    rule = functools.partial(SkipRule, xi=DEFAULT_XI[trigger] if xi is None else xi, history=history)

    async def worker(node: Node, task: Task) -> None:
        await LazyWorker(node, task, rule(node, task) if trigger == "worker" else None, tolerated).run()

    async def server(node: Node, task: Task) -> None:
        if trigger == "worker":
            await LazyServer(node, task, tolerated).run()
        else:
            await _LagPsServer(node, task, tolerated, rule(node, task), smoothness).run()

    return lazy_strategy("lag", worker, server, check, tolerated, Updates(has_feedback=True))


class _LagPsServer(LazyServer):
    """The server of LAG-PS, which calls only workers whose gradients may have changed enough."""

    def __init__(
        self,
        node: Node,
        task: Task,
        tolerated: ToleratedErrors,
        skip_rule: SkipRule,
        smoothness: float | tuple[float, ...] | None,
    ) -> None:
        super().__init__(node, task, tolerated)
        self._skip_rule = skip_rule
        per_worker = smoothness if isinstance(smoothness, tuple) else [smoothness or 0.0] * node.world_size
        self._is_estimating = smoothness is None
        self._smoothness = list(per_worker)
        self._shares = [num / task.global_rows for num in self._rows]
        self._sent_params: list[Any] = [None] * node.world_size  # the parameters last sent to each worker
        self._sq_distances: dict[int, float] = {}  # squared distances from those to the current parameters

    async def _select_workers(self, params: Params, step: int) -> Sequence[int]:
        await self._skip_rule.record_params(params, step)
        known = [worker for worker, sent in enumerate(self._sent_params) if sent is not None]
        distances = [await self._node.compute(SQUARED_DISTANCE, params, self._sent_params[worker]) for worker in known]
        self._sq_distances = dict(zip(known, map(float, await self._node.read(distances)), strict=True))
        asked = [worker for worker in sorted(self._active_workers) if self._may_have_changed(worker)]
        for worker in asked:
            self._sent_params[worker] = params
        return asked

    def _may_have_changed(self, worker: int) -> bool:
        """Whether a worker's gradient may have changed enough. True if there is no estimate yet."""
        smoothness = self._smoothness[worker]
        if worker not in self._sq_distances or not smoothness:
            return True
        return not self._skip_rule.is_small((self._shares[worker] * smoothness) ** 2 * self._sq_distances[worker])

    async def _decode(self, payload: Payload, worker: int) -> Any:
        """Decode a change, and update the smoothness estimate of the worker's loss."""
        change = await super()._decode(payload, worker)
        if self._is_estimating and self._sq_distances.get(worker):
            size = float(await self._node.read(await self._node.compute(SQUARED_NORM, change)))
            self._smoothness[worker] = max(self._smoothness[worker], (size / self._sq_distances[worker]) ** 0.5)
        return change

    def _remove_worker(self, worker: int) -> None:
        """Also forget the parameters last sent. Keep the smoothness, because the worker's data is unchanged."""
        super()._remove_worker(worker)
        self._sent_params[worker] = None
