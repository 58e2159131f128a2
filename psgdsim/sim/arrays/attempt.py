"""One collective of all groups: its cost model, and the delay from disturbances and competing collectives."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property

import numpy as np

from psgdsim.sim.arrays.cluster import Cluster
from psgdsim.sim.arrays.conditions import Conditions
from psgdsim.sim.arrays.prices.base import Passage, Price
from psgdsim.sim.arrays.prices.catalog import Catalog
from psgdsim.sim.network.max_min import Floats, Ints


class Attempt:
    """A collective that `ranks` enter at the times `starts` [s]; the last rank enters now.

    Attributes:
        cost: the cost model for the current state of the links.
        solo_timing: the timing without competing collectives.
        is_estimate: whether an effect outside the cost model has changed the timing.
    """

    def __init__(
        self, cluster: Cluster, ranks: Ints, catalog: Catalog, pricing: Callable[[Catalog], Price], starts: Floats
    ) -> None:
        self._state = cluster.links.priced_at(cluster.env.now)
        catalog.use(self._state)
        self.price = pricing(catalog)
        self.is_estimate = False
        self._conditions = cluster.conditions(ranks, float(starts.min()))
        self._starts = self._conditions.ready(starts)
        self._priced = self.price.passage(self._starts)
        self.alone = self._priced
        if self._is_disturbed(self._priced.ends):
            self.alone = self._disturbed()
        for source in cluster.links.background:
            source.meet(self.price.load.busy, cluster.env.now, float(self.alone.ends.max()))

    def _is_disturbed(self, ends: Floats) -> bool:
        conditions = self._conditions
        return conditions.delays is not None or not conditions.are_calm(self._state, self._starts, ends)

    @cached_property
    def _calm_course(self) -> Floats:
        return self.price.course(self._starts, Conditions.calm(self._state))

    def _disturbed(self) -> Passage:
        delay = self.price.course(self._starts, self._conditions) - self._calm_course
        if delay.min() < 0:  # on faster links, the rough model's error shrinks too
            begins = self.price.groups.latest(self._starts)
            rough = self._calm_course - begins
            ratio = np.divide(self._priced.ends - begins, rough, out=np.ones_like(rough), where=rough > 0)
            delay = np.where(delay < 0, delay * np.maximum(ratio, 0.0), delay)
        return self._later_by(self._priced, delay)

    def _later_by(self, passage: Passage, delay: Floats) -> Passage:
        ends = np.maximum(passage.ends + delay, self._starts)
        self.is_estimate = True
        return Passage(ends, np.maximum(passage.transfer + ends - passage.ends, 0.0))

    def among_others(self, delay: Floats | None) -> Passage:
        """Return the timing when competing collectives delay each worker by `delay` [s]."""
        if delay is None:
            return self.alone
        delayed = self._later_by(self.alone, delay)
        if not self._is_disturbed(delayed.ends):
            return delayed
        # The delayed collective lasts into further states of the links.
        groups = self.price.groups
        seconds = groups.latest(self.alone.ends) - groups.latest(self._starts)
        self._conditions.stretch = 1 + np.divide(delay, seconds, out=np.zeros_like(delay), where=seconds > 0)
        return self._disturbed()

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """As `Price.sent_before`; a worker that is frozen when it is stopped has sent nothing since."""
        return self.price.sent_before(starts, self._conditions.frozen_since(stops))
