"""The warning that `algorithm: auto` has chosen `broadcast` where `direct` would be much faster."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax
from psgdsim.base.units import time_text
from psgdsim.codecs.oriented import adapt_to_layout
from psgdsim.codecs.parts import splitter_for
from psgdsim.codecs.shapes import payload_shapes
from psgdsim.core import wire
from psgdsim.scenario.building.device_memory import shard_group_size
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.base import Topology

MIN_SPEEDUP: Final = 2.0
MIN_SAVED_SHARE: Final = 0.1
"""`direct` is suggested if its exchange is this many times as fast, and saves this share of a round."""

MAX_SAMPLED_RANKS: Final = 128
"""With more ranks, the routes of this many stand for all."""


def broadcast_may_be_slow(scenario: Scenario) -> bool:
    """Whether `auto` has chosen `broadcast`, and that sends over `MIN_SPEEDUP` times the bytes of `direct`."""
    strategy = scenario.strategy
    is_chosen = "algorithm" in strategy.chosen and strategy.parameters["algorithm"] == "broadcast"
    return is_chosen and scenario.world_size > 2 * MIN_SPEEDUP * shard_group_size(scenario)


def slow_broadcast_warning(experiment: Experiment) -> str | None:
    """Suggest `direct`, by the time that the busiest link needs for either algorithm."""
    if not broadcast_may_be_slow(experiment.scenario):
        return None
    try:
        broadcast, direct = _exchange_seconds(experiment)
    except CodecError:  # the run reports it
        return None
    computing = experiment.compute.mean * experiment.strategy.steps.period
    if broadcast <= MIN_SPEEDUP * direct or broadcast - direct < MIN_SAVED_SHARE * (broadcast + computing):
        return None
    return (
        f"strategy.algorithm: auto chose broadcast for this codec, which takes about {time_text(broadcast)} "
        f"per exchange; direct would take about {time_text(direct)}, but encodes each mean a second time: "
        "set direct or broadcast"
    )


def _exchange_seconds(experiment: Experiment) -> tuple[float, float]:
    """Estimate an exchange's time with `broadcast` and with `direct` [s]."""
    group, topology = shard_group_size(experiment.scenario), experiment.topology.build(experiment.num_ranks)
    num = experiment.world_size // group  # the shards of a group share its links, like one whole model
    num_sampled = min(num, MAX_SAMPLED_RANKS)
    hosts = [topology.host_of(i * num // num_sampled * group) for i in range(num_sampled)]
    routes = list(itertools.starmap(topology.route, itertools.permutations(hosts, 2)))
    latency = max(sum(topology.links[link].latency for link in route) for route in routes)
    multicasts = routes if topology.multicast == "unicast" else _multicast_routes(topology, hosts)
    whole, part = _frame_sizes(experiment, num)
    scale = 8 * (num - 1) / (num_sampled - 1)
    broadcast = latency + scale * whole * _seconds_per_bit(topology, multicasts)
    direct = 2 * (latency + scale * part * _seconds_per_bit(topology, routes))
    return broadcast, direct


def _frame_sizes(experiment: Experiment, num: int) -> tuple[int, int]:
    """Return the sizes of an encoded update and of an encoded part, before any entropy coding [byte]."""
    task = experiment.clock_task
    codec, like = adapt_to_layout(task.codec, task.model.layout), task.backward.shapes
    cut = splitter_for(task.codec, num).cut
    part = jax.eval_shape(lambda update: jax.tree.map(lambda leaf: leaf[0], cut(update)), like)
    return wire.nbytes(payload_shapes(codec, like)), wire.nbytes(payload_shapes(codec, part))


def _multicast_routes(topology: Topology, hosts: Sequence[int]) -> Iterator[Sequence[int]]:
    """Yield the links that each copy crosses if the network copies a message of each host to all others."""
    for place, src in enumerate(hosts):
        others = [*hosts[:place], *hosts[place + 1 :]]
        if topology.multicast == "native":
            yield topology.tree(src, others)
        else:
            yield topology.relay_route(src, True)
            yield from (topology.relay_route(dst, False) for dst in others)


def _seconds_per_bit(topology: Topology, routes: Iterable[Sequence[int]]) -> float:
    """Return the time that the busiest link needs for one bit on each route [s]."""
    loads = Counter(itertools.chain.from_iterable(routes))
    return max((load / topology.links[link].bandwidth for link, load in loads.items()), default=0.0)
