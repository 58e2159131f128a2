"""The times of all workers' gradients. Each worker has a separate random stream, as in all engines."""

from __future__ import annotations

from functools import cached_property, lru_cache
from typing import Final

import numpy as np

from psgdsim.base import rng
from psgdsim.core.compute_times import DurationSampler
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.max_min import Floats, Ints

DRAW_BLOCK_SIZE: Final = 128
"""The number of times that a worker draws at once, if the compute model can."""


class GradientTimeSampler:
    """A sampler for many ranks at once. `load` refers to rank 0, and scales with each rank's batch size."""

    def __init__(self, experiment: Experiment) -> None:
        num = experiment.world_size
        self._model = experiment.compute
        self._generators = _rank_generators(experiment)
        rows = np.array(experiment.task.rows(num))
        self.batch_shares: Floats = rows / rows[0]
        self._drawn = np.empty((1 if self._model.sample_many is None else DRAW_BLOCK_SIZE, num))
        self._next = np.full(num, len(self._drawn))
        self._steady_times = lru_cache(16)(self._find_steady)

    @cached_property
    def _rank_samplers(self) -> list[DurationSampler]:
        return [self._model.start(rank, generator) for rank, generator in enumerate(self._generators)]

    def _find_steady(self, load: float) -> Floats:
        return np.array(
            [
                draw(0.0, scaled)
                for draw, scaled in zip(self._rank_samplers, (load * self.batch_shares).tolist(), strict=True)
            ]
        )

    def draw(self, ranks: Ints, begins: Floats, load: float) -> Floats:
        """Return the durations of the gradients that `ranks` start at `begins`, on a machine of speed 1 [s]."""
        if self._model.is_steady:
            return self._steady_times(load)[ranks]
        loads = load * self.batch_shares[ranks]
        is_spent = self._next[ranks] == len(self._drawn)
        if is_spent.any():
            self._refill(ranks[is_spent], begins[is_spent], loads[is_spent])
        drawn: Floats = self._drawn[self._next[ranks], ranks]
        self._next[ranks] += 1
        return drawn if self._model.sample_many is None else drawn * loads

    def _refill(self, ranks: Ints, begins: Floats, loads: Floats) -> None:
        self._next[ranks] = 0
        if (sample := self._model.sample_many) is not None:
            self._drawn[:, ranks] = np.array(
                [sample(self._generators[rank], DRAW_BLOCK_SIZE) for rank in ranks.tolist()]
            ).T
            return
        calls = zip(ranks.tolist(), begins.tolist(), loads.tolist(), strict=True)
        self._drawn[0, ranks] = [self._rank_samplers[rank](begin, load) for rank, begin, load in calls]

    def put_back(self, ranks: Ints) -> None:
        """Keep the last draws of `ranks` for the next gradients, because a fault has left the draws unused."""
        self._next[ranks] = np.maximum(self._next[ranks] - 1, 0)


def _rank_generators(experiment: Experiment) -> list[np.random.Generator]:
    scenario = experiment.scenario
    if experiment.compute.is_steady and scenario.compute.part.is_built_in:  # it never draws, and seeding is slow
        return [rng.stream(scenario.seed, "compute", 0)] * experiment.world_size
    return [rng.stream(scenario.seed, "compute", rank) for rank in range(experiment.world_size)]
