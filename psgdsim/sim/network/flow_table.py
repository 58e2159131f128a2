"""The state of flows in flight, one row per flow, accessible both as Python scalars and as numpy columns."""

from __future__ import annotations

import itertools
import math
from array import array
from typing import Any, Final, NamedTuple

import numpy as np

from psgdsim.sim.network.max_min import Floats, Ints, fair_levels
from psgdsim.sim.network.paths import FlowPath
from psgdsim.sim.network.processor_sharing import UNLIMITED_RATE, ProcessorSharing

MAX_SCALAR_ROWS: Final = 32
"""For up to this many rows, plain Python is faster than a numpy call."""

RATE_TOLERANCE: Final = 2e-15
"""Smaller relative changes of a rate are ignored, so that the flow's finish time stays bit-for-bit the same."""

_UNUSED_ROW: Final = {
    "rate": 0.0,
    "left": math.inf,
    "since": 0.0,
    "finish": math.inf,
    "penalty": 1.0,
    "ceiling": math.inf,
    "nbits": 0.0,
    "goodput": 1.0,
}
"""The columns of the table, with the values of an unused row, which never finishes.

The columns are the granted rate [bit/s], the bits that were left at the grant, the time of that grant [s], the finish
time [s], the path's penalty and ceiling, the payload [bit], and the path's goodput. Other sizes and rates are in gross
bits, `nbits / goodput`.
"""


class _FlowLinkMatrix(NamedTuple):
    """The entries of the sparse flow-link matrix; see `max_min.fair_levels`. Acknowledgements are no `crossings`."""

    flow: Ints
    link: Ints
    weight: Floats
    crossings: Floats


_EMPTY_MATRIX: Final = _FlowLinkMatrix(np.zeros(0, np.int64), np.zeros(0, np.int64), np.zeros(0), np.zeros(0))


class Flow:
    """A message in flight, which enters its links after `delay` [s]; `owner` is arbitrary data of the caller.

    A flow is alone on its links, in a `FlowTable`, or in a `queue` of flows with a common rate.
    """

    row = -1  # in the table; negative while it is not there
    order = -1  # of entry; flows that finish together are delivered in this order
    queue: BottleneckQueue | None = None
    is_cancelled = False

    def __init__(self, path: FlowPath, nbits: float, owner: Any = None) -> None:
        self.path = path
        self.delay = path.delay
        self.nbits = nbits
        self.owner = owner


class BottleneckQueue(ProcessorSharing[Flow]):
    """Flows that share one bottleneck link and share no link with flows outside the queue.

    `limit` is a rate up to which no other link of the flows saturates [bit/s]; the true limit may since have grown.
    """

    def __init__(self, link: int, limit: float) -> None:
        super().__init__()
        self.link = link
        self.limit = limit


class FlowTable:
    """Flows with individual rates and finish times. Sizes and rates are in gross bits, `nbits / goodput`."""

    def __init__(self) -> None:
        self._flows: list[Flow | None] = []  # by row; rows are not reused until the table is rebuilt
        self._num_flows = 0
        self._columns: dict[str, Floats] = {}
        self._rebuild(64)

    def __len__(self) -> int:
        return self._num_flows

    def _rebuild(self, size: int) -> None:
        """Rebuild the columns with a new size, dropping the rows of removed flows."""
        rows = [row for row, flow in enumerate(self._flows) if flow is not None]
        before = self._columns
        cells = {name: array("d", [unused]) * size for name, unused in _UNUSED_ROW.items()}
        self._columns = {name: np.frombuffer(column) for name, column in cells.items()}
        for name, column in before.items():
            self._columns[name][: len(rows)] = column[rows]
        self._flows = [self._flows[row] for row in rows]
        for row, flow in enumerate(self._flows):
            flow.row = row  # type: ignore[union-attr]
        # `array` views of the same memory, which are faster than numpy for single elements.
        self._rate = cells["rate"]
        self._left = cells["left"]
        self._since = cells["since"]
        self._finish = cells["finish"]
        self._penalty = cells["penalty"]
        self._ceiling = cells["ceiling"]
        self._nbits = cells["nbits"]
        self._goodput = cells["goodput"]
        self._num_listed = 0  # the number of rows already in the flow-link matrix
        self._matrix = _EMPTY_MATRIX

    def add(self, flow: Flow, left: float, now: float) -> None:
        """Add a row for a flow that has `left` bits to carry and no rate yet."""
        if len(self._flows) == len(self._rate):
            self._rebuild(max(64, 2 * self._num_flows))
        row = len(self._flows)
        flow.row = row
        self._flows.append(flow)
        self._num_flows += 1
        self._left[row] = left
        self._since[row] = now
        # `update_rates` also assigns rates to unused rows, so this one may not be blank.
        self._rate[row] = 0.0
        self._finish[row] = math.inf
        self._penalty[row] = flow.path.penalty
        self._ceiling[row] = flow.path.ceiling
        self._nbits[row] = flow.nbits
        self._goodput[row] = flow.path.goodput

    def remove(self, flow: Flow) -> None:
        """Remove a flow."""
        row = flow.row
        self._flows[row] = None
        flow.row = -1
        self._num_flows -= 1
        self._rate[row] = 0.0
        self._left[row] = math.inf
        self._finish[row] = math.inf
        if not self._num_flows:
            self._flows.clear()
            self._num_listed = 0
            self._matrix = _EMPTY_MATRIX

    # --- rates ------------------------------------------------------------------------------------------------

    def set_rate(self, flow: Flow, rate: float, now: float) -> None:
        """Change a flow's rate [bit/s]."""
        row = flow.row
        old = self._rate[row]
        rate = min(rate, UNLIMITED_RATE)
        if abs(rate - old) <= RATE_TOLERANCE * old and old > 0:
            return
        left = max(0.0, self._left[row] - old * (now - self._since[row]))
        self._left[row] = left
        self._since[row] = now
        self._rate[row] = rate
        self._finish[row] = now + left / rate if rate > 0 else math.inf

    def update_rates(self, capacity: Floats, now: float) -> None:
        """Assign max-min fair rates to all flows, given the capacity of each link [bit/s]."""
        rows = {name: column[: len(self._flows)] for name, column in self._columns.items()}
        is_live = np.isfinite(rows["left"])
        level = fair_levels(capacity, *self._flow_link_matrix()[:3], rows["ceiling"], is_live)
        granted = np.minimum(level / rows["penalty"], UNLIMITED_RATE)

        # The rest is `set_rate`, for all rows at once.
        changed = np.flatnonzero(np.abs(granted - rows["rate"]) > RATE_TOLERANCE * rows["rate"])
        rate = granted[changed]
        carried = rows["rate"][changed] * (now - rows["since"][changed])
        left = np.maximum(rows["left"][changed] - carried, 0.0)
        rows["rate"][changed] = rate
        rows["left"][changed] = left
        rows["since"][changed] = now
        with np.errstate(divide="ignore", invalid="ignore"):
            rows["finish"][changed] = np.where(rate > 0, now + left / rate, math.inf)

    def _flow_link_matrix(self) -> _FlowLinkMatrix:
        """Return the sparse flow-link matrix, which may still contain removed flows."""
        new = [flow for flow in self._flows[self._num_listed :] if flow is not None]
        if new:
            paths = [flow.path for flow in new]
            rows = np.repeat([flow.row for flow in new], [len(path.links) for path in paths])
            links = np.fromiter(itertools.chain.from_iterable(path.links for path in paths), np.int64, len(rows))
            weights = np.fromiter(itertools.chain.from_iterable(path.weights for path in paths), float, len(rows))
            crossings = [path.weights if path.is_plain else map(path.route.count, path.links) for path in paths]
            added = rows, links, weights, np.fromiter(itertools.chain.from_iterable(crossings), float, len(rows))
            self._matrix = _FlowLinkMatrix._make(map(np.concatenate, zip(self._matrix, added, strict=True)))
        self._num_listed = len(self._flows)
        return self._matrix

    # --- queries ----------------------------------------------------------------------------------------------

    def next_finish(self) -> float:
        """Return when the next flow ends if no rate changes [s]; infinite if none does."""
        if not self._num_flows:
            return math.inf
        top = len(self._flows)
        if top <= MAX_SCALAR_ROWS:
            return min(self._finish[:top])
        return float(self._columns["finish"][:top].min())

    def due_flows(self, horizon: float) -> list[Flow]:
        """Return the flows that finish by `horizon`."""
        if len(self._flows) <= MAX_SCALAR_ROWS:
            return [flow for flow in self._flows if flow is not None and self._finish[flow.row] <= horizon]
        rows = np.flatnonzero(self._columns["finish"][: len(self._flows)] <= horizon)
        flows = [self._flows[row] for row in rows]
        return [flow for flow in flows if flow is not None]

    def progress(self, num_links: int, now: float) -> tuple[Floats, Floats]:
        """Return the payload and the gross bits, with acknowledgements, that the flows have put on each link so far."""
        rows = {name: column[: len(self._flows)] for name, column in self._columns.items()}
        left = np.maximum(rows["left"] - rows["rate"] * (now - rows["since"]), 0.0)
        nbits = np.where(np.isfinite(left), rows["nbits"] - left * rows["goodput"], 0.0)
        flow, link, weight, crossings = self._flow_link_matrix()
        levels = nbits / rows["goodput"] * rows["penalty"]
        return np.bincount(link, crossings * nbits[flow], num_links), np.bincount(
            link, weight * levels[flow], num_links
        )  # type: ignore[return-value]

    def rate(self, flow: Flow) -> float:
        """Return the rate granted to a flow [bit/s]."""
        return self._rate[flow.row]

    def bits_left(self, flow: Flow, now: float) -> float:
        """Return the remaining size of a flow [bit]."""
        row = flow.row
        return max(0.0, self._left[row] - self._rate[row] * (now - self._since[row]))
