"""Asynchronous gossip against what is known of averages of random pairs, and against plain SGD."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any, Literal, NamedTuple

import jax
import numpy as np
import pytest
from builders.scenarios import star

from psgdsim.cli.verify.checks import compare
from psgdsim.cli.verify.servers import four_sigma
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.node import Message, Node
from psgdsim.core.task import Task
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.strategies.gossip.ad_psgd import ActiveGossipWorker, PassiveGossipWorker
from psgdsim.testing.schedules import tiny_scenario
from psgdsim.testing.training import APART, run_scenario, vector_of

DIM = 4_000


class Average(NamedTuple):
    """A pair that is about to average.

    Attributes:
        active: the rank that asks.
        passive: the one that it asks.
        places: the parameters of all ranks, `(rank, parameter)`.
    """

    active: int
    passive: int
    places: np.ndarray


class Watch:
    """Runs `ad_psgd` with an even number of ranks that noise sets apart in the first step; after it, they only average.

    Args:
        graph: `ring` or `complete`.
        num: how many ranks.
        dim: how many parameters.
        steps: of each rank.

    Attributes:
        averages: all that took place since the first step, in their order.
        last: where the ranks are in the end, `(rank, parameter)`.
    """

    def __init__(self, graph: Literal["ring", "complete"], num: int, dim: int, steps: int) -> None:
        self.averages: list[Average] = []
        self._graph, self._gossipers = graph, dict[int, ActiveGossipWorker | PassiveGossipWorker]()
        self._returning: dict[int, Any] = {}  # by active rank, the mean that is on its way there
        scenario = {
            **tiny_scenario({"kind": "ad_psgd", "graph": graph}, num),
            **APART,
            "model": {"kind": "quadratic", "dim": dim, "noise": 50.0},
            "topology": star(None, "1 ms"),
            "max_steps": steps,
        }
        experiment = build(from_dict(scenario))
        strategy = replace(experiment.strategy, worker=self._work)
        compute = ComputeTime(_first_together, math.nan)
        outcome = run_scenario(replace(experiment, strategy=strategy, compute=compute))
        self.num_unread = sum(report.unread for report in outcome.reports)
        del self.averages[: num // 2]  # of the first step: there was nothing to average yet
        self.last = self._places()

    async def _work(self, node: Node, task: Task) -> None:
        rank, num = node.rank, node.world_size
        others = range(1 - rank % 2, num, 2) if self._graph == "complete" else sorted({rank - 1, rank + 1})
        partners = tuple(sorted({other % num for other in others}))
        kind = _WatchedPassive if rank % 2 else _WatchedActive
        self._gossipers[rank] = kind(node, task, partners, self)
        await self._gossipers[rank].run()

    def note(self, active: int, passive: int) -> None:
        """Take note of a pair that is about to average."""
        self.averages.append(Average(active, passive, self._places()))

    def send(self, active: int, mean: Any) -> None:
        """Take note of a mean that a passive rank has, and an active one will have."""
        self._returning[active] = mean

    def arrive(self, active: int) -> None:
        """Take note that it has it now."""
        del self._returning[active]

    def _places(self) -> np.ndarray:
        import numpy as np

        places = {rank: gossiper.state.params for rank, gossiper in self._gossipers.items()} | self._returning
        return np.stack([vector_of(places[rank]) for rank in sorted(places)])


class _WatchedActive(ActiveGossipWorker):
    """An active rank that says when it has the mean."""

    def __init__(self, node: Node, task: Task, partners: tuple[int, ...], watch: Watch) -> None:
        super().__init__(node, task, partners)
        self._watch = watch

    async def _average(self, partner: int) -> None:
        await super()._average(partner)
        self._watch.arrive(self._node.rank)


class _WatchedPassive(PassiveGossipWorker):
    """A passive rank that says when it averages."""

    def __init__(self, node: Node, task: Task, partners: tuple[int, ...], watch: Watch) -> None:
        super().__init__(node, task, partners)
        self._watch = watch

    async def _average(self, offer: Message) -> Any:
        self._watch.note(offer.src, self._node.rank)
        mean = await super()._average(offer)
        self._watch.send(offer.src, mean)
        return mean


def _first_together(_rank: int, stream: np.random.Generator) -> Any:
    """Let all make their first step at the same time, and go on at random: their times are memoryless."""
    return lambda now, _load: 0.1 if now == 0 else 0.1 + float(stream.exponential())


def square_distance(places: np.ndarray) -> float:
    """Return the sum of the squares of how far ranks are from their mean.

    Args:
        places: `(rank, parameter)`.
    """
    return float(((places - places.mean(axis=0)) ** 2).sum())


@pytest.mark.parametrize("graph", ["ring", "complete"])
def test_each_average_is_that_of_its_pair_and_keeps_the_sum(graph):
    watch = Watch(graph, 6, 4, 12)
    assert watch.num_unread == 0
    places = [average.places for average in watch.averages] + [watch.last]
    for (rank, partner, before), after in zip(watch.averages, places[1:], strict=True):
        expected = before.copy()
        expected[[rank, partner]] = (before[rank] + before[partner]) / 2
        np.testing.assert_allclose(after, expected, atol=1e-5)
    np.testing.assert_allclose(places[-1].sum(axis=0), places[0].sum(axis=0), rtol=1e-5, atol=1e-5)
    assert square_distance(places[-1]) < 0.2 * square_distance(places[0])


@pytest.mark.parametrize("graph", ["ring", "complete"])
def test_pairs_are_drawn_so_that_distances_shrink_as_they_should(graph):
    num = 8
    pairs = [(rank, partner) for rank, partner, _ in Watch(graph, num, 4, 300).averages]
    edges = sorted(set(pairs))
    assert len(edges) == (num if graph == "ring" else num * num // 4)
    # With all edges alike: E V' = V - mean over the edges of |x_i - x_j|^2 / 2; each difference has the mean 0.
    places, surprises = np.random.default_rng(1).standard_normal((num, 1)), []
    largest = 1 - (1 - np.cos(2 * np.pi / num)) / num if graph == "ring" else 1 - 1 / num
    for rank, partner in pairs:
        places -= places.mean(axis=0)
        places /= np.sqrt(square_distance(places))
        expected = 1 - np.mean([square_distance(places[[i, j]]) for i, j in edges])
        assert expected <= largest + 1e-12
        places[[rank, partner]] = places[[rank, partner]].mean(axis=0)
        surprises.append(square_distance(places) - expected)
    assert abs(np.mean(surprises)) < 4 * np.std(surprises) / np.sqrt(len(surprises))


@pytest.mark.parametrize("num", [4, 8, 16])
def test_an_average_of_two_takes_its_share_of_the_square_distance(num, row):
    """Two ranks that lie at random take 1 / (N - 1) of the square distance of all N from their mean."""
    averages = Watch("complete", num, DIM, 3).averages
    before, after = (square_distance(averages[i].places) for i in (0, 1))
    # What two ranks differ by is a sum of squares of so many independent normal numbers.
    tolerance = four_sigma(math.sqrt(2), DIM) / (num - 2)
    name = f"ad_psgd complete N={num}, square distance per average"
    row(compare(name, 1 - 1 / (num - 1), after / before, "1 - 1 / (N - 1)", tolerance))


def test_one_rank_is_plain_sgd_bit_for_bit(tiny):
    one, plain = (
        run_scenario(build(from_dict({**tiny, "world_size": 1, "execution": "exact", "strategy": strategy}))).models
        for strategy in ({"kind": "ad_psgd"}, {"kind": "all_reduce", "algorithm": "ring"})
    )
    for leaf, other in zip(jax.tree.leaves(one), jax.tree.leaves(plain), strict=True):
        np.testing.assert_array_equal(leaf, other)
