"""Parts with Python state, in a module that real mode can import."""

from __future__ import annotations

import numpy as np

from psgdsim.strategies import (
    Aggregation,
    Attack,
    ClientSelection,
    register_aggregation,
    register_attack,
    register_client_selection,
)


class Momentum:
    """Every mean update is taken for 0.01."""

    def __init__(self, is_in_place):
        self.velocity, self.is_in_place = np.zeros(650), is_in_place

    def __call__(self, updates):
        if self.is_in_place:
            updates[:] = 0.01
            self.velocity *= 0.9
            self.velocity += updates.mean(axis=0)
        else:
            self.velocity = 0.9 * self.velocity + (0 * updates.mean(axis=0) + 0.01)
        return self.velocity


@register_aggregation("a_momentum")
def a_momentum(*, is_in_place: bool = False):
    return Aggregation(Momentum(is_in_place))


@register_client_selection("a_turn")
def a_turn():
    """Take the next two of three clients."""

    def choose(candidates, _num, _generator):
        first = candidates.state.get("next", 0)
        candidates.state["next"] = first + 2
        return [first % 3, (first + 1) % 3]

    return ClientSelection(choose, has_state=True)


class GrowingNoise:
    def __init__(self):
        self.calls = 0

    def __call__(self, honest, _num_faulty):
        self.calls += 1
        return 0.01 * self.calls * np.random.randn(honest.shape[1])


@register_attack("a_growing_noise")
def a_growing_noise():
    return Attack(GrowingNoise())
