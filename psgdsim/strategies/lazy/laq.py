"""Lazily aggregated quantized gradients: workers send only large enough changes, in a few bits per value."""

from __future__ import annotations

import functools
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.lazy import flatten_util, jax
from psgdsim.base.parts.settings import Count, NonNegative
from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs import grid
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Updates
from psgdsim.strategies.common.ops import ADD_CHANGE
from psgdsim.strategies.common.peer_loss import FailOrDrop, ToleratedErrors, tolerated_errors
from psgdsim.strategies.lazy.server import LazyServer
from psgdsim.strategies.lazy.worker import HistoryLength, LazyWorker, SkipRule, lazy_strategy, squared_norm


@register_strategy("laq")
def laq(
    bits: Annotated[int, Field(ge=1, le=16)] = 4,
    xi: NonNegative = 0.08,
    history: HistoryLength = 10,
    max_staleness: Count = 100,
    on_peer_loss: FailOrDrop = "fail",
) -> Strategy:
    """Let workers send only gradients that have changed enough, and quantise the change: LAQ.

    Like `lag` with `trigger: worker`, but the server's copy q_i of a gradient changes by quantised steps. With d =
    g_i(w) - q_i and R = max |d|, Q is d rounded to the nearest of 2^b points between -R and R. The worker sends
    nothing, and q_i stays, if q_i is at most `max_staleness` steps old and, with p_i = samples_i / samples,

    p_i^2 ||Q||^2 <= xi / (eta N)^2 sum_{j=1..H} ||w_{k+1-j} - w_{k-j}||^2 + 3 p_i^2 (||e||^2 + ||e'||^2),

    where e = d - Q, and e' is the same for the worker's last message. Otherwise both ends set `q_i <- q_i + Q`. The
    server steps with the sum of all p_i q_i. With xi = 0 and many bits this is nearly synchronous SGD. `uploads` and
    `staleness` in `steps.csv` are as in `lag`.

    Bytes per step: N m down, and 4 + ceil(b D / 8) bytes up for each worker that sends, with D the number of values.

    Source: Sun, Chen, Giannakis and Yang, "Communication-Efficient Distributed Learning via Lazily Aggregated Quantized
    Gradients", NeurIPS 2019, arXiv 1909.07588.

    Note:
        The paper's weights xi_1, ..., xi_H are equal here, and R is the maximum over all parameters. The note on `lag`
        applies, too.

    Args:
        bits: bits per value, b; 16 is the limit of what float32 can use.
        xi: threshold for a change to be sent.
        history: number of past steps in the bound, H.
        max_staleness: a worker that has not sent for this many steps sends in the next one.
        on_peer_loss: as in `lag`.
    """
    tolerated = tolerated_errors(on_peer_loss)

    def check(_world_size: int, codec: Codec) -> None:
        if not codec.is_identity:
            raise ValueError("codec: laq rounds gradients by itself, to `bits` bits; expected codec 'identity'")

    async def worker(node: Node, task: Task) -> None:
        skip_rule = SkipRule(node, task, xi=xi, history=history)
        await _LaqWorker(node, task, skip_rule, tolerated, bits, max_staleness).run()

    async def server(node: Node, task: Task) -> None:
        await _LaqServer(node, task, tolerated, bits).run()

    return lazy_strategy("laq", worker, server, check, tolerated, Updates(is_encoded=False))


class _LaqWorker(LazyWorker):
    """The program of a worker."""

    def __init__(
        self, node: Node, task: Task, skip_rule: SkipRule, tolerated: ToleratedErrors, bits: int, max_staleness: int
    ) -> None:
        super().__init__(node, task, skip_rule, tolerated)
        self._threshold = skip_rule
        self._bits, self._max_staleness = bits, max_staleness
        self._error = 0.0  # the squared quantization error of the last message

    async def _encode_change(self, gradient: Params, step: int) -> Any:
        node = self._node
        gradient = await node.compute(self._task.uplink.guard, gradient, node.rank, step)
        payload = await node.compute(to_grid_kernel(self._bits), gradient, self._server_copy)
        rounded = await node.compute(from_grid_kernel(self._bits), payload, self._server_copy)
        measured = await node.compute(CHANGE_AND_ERROR_NORMS, gradient, self._server_copy, self._share, rounded)
        length, error = map(float, await node.read(measured))
        may_wait = self._has_sent and step - self._last_upload <= self._max_staleness
        if may_wait and self._threshold.is_small(length - 3 * (error + self._error)):
            return None
        self._error = error
        self._server_copy = await node.compute(ADD_CHANGE, self._server_copy, rounded)
        return payload


class _LaqServer(LazyServer):
    """The program of the server."""

    def __init__(self, node: Node, task: Task, tolerated: ToleratedErrors, bits: int) -> None:
        super().__init__(node, task, tolerated)
        self._bits = bits

    async def _decode(self, payload: Payload, worker: int) -> Any:
        return await self._node.compute(from_grid_kernel(self._bits), payload, self._gradients[worker])


# --- kernels ------------------------------------------------------------------------------------------------------


@functools.cache
def to_grid_kernel(bits: int) -> Kernel:
    """Return `(gradient, held) -> payload`: the change of a gradient, rounded to a grid of 2**bits points."""

    def function(gradient: Params, held: Any) -> dict[str, Any]:
        return grid.to_grid(flatten_util.ravel_pytree(gradient)[0] - flatten_util.ravel_pytree(held)[0], bits)

    return Kernel("to_grid", lazy_jit(function), "codec")


@functools.cache
def from_grid_kernel(bits: int) -> Kernel:
    """Return `(payload, like) -> tree`, which converts grid points back to numbers."""

    def function(payload: dict[str, Any], like: PyTree) -> Any:
        vector, unravel = flatten_util.ravel_pytree(like)
        return unravel(grid.from_grid(payload, bits, vector))

    return Kernel("from_grid", lazy_jit(function), "codec")


def _change_and_error_norms(gradient: Params, held: Any, share: Any, rounded: Any) -> tuple[Any, Any]:
    error = jax.tree.map(lambda g, h, q: g - h - q, gradient, held, rounded)
    return share * share * squared_norm(rounded), share * share * squared_norm(error)


CHANGE_AND_ERROR_NORMS: Final = Kernel("measure", lazy_jit(_change_and_error_norms))
