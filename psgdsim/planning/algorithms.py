"""Choose a variant's fastest all-reduce algorithm at each axis value, by time-only simulation."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, get_args

from psgdsim.planning.libraries import library_algorithms
from psgdsim.planning.methods import Variant
from psgdsim.planning.sites import groupings
from psgdsim.planning.trials import Exchange, Trials
from psgdsim.scenario import Scenario
from psgdsim.scenario.spec import specs_in
from psgdsim.scenario.sweep import Setting
from psgdsim.strategies.common.averaging import Algorithm

AS_GOOD: Final = 1.02
"""An algorithm within this factor of the fastest step is good enough: each extra algorithm retrains the variant."""

MAX_PEERS: Final = 256
"""With more workers, algorithms with all-to-all traffic are not tried: a run would take too long."""

_GROUPED: Final = ("hierarchical", "leaders")
_ALL_TO_ALL: Final = ("broadcast", "direct")
_FOR_POWERS_OF_TWO: Final = ("recursive_doubling", "halving_doubling")
_OF_ONE_ALGORITHM: Final = ("group_size", "segments", "chunk", "channels")


def choose_exchanges(trials: Trials, variant: Variant, among: Collection[str] = ()) -> list[Exchange]:
    """Return a variant's all-reduce algorithm at each axis value.

    A non-empty `among` limits the algorithms that are timed, besides the variant's and its library's algorithms.
    """
    indices = range(len(trials.axis.values))
    scenarios = [trials.scenario(variant, index) for index in indices]
    first = scenarios[0]
    shipped = list(map(_shipped, scenarios))
    options: dict[str, Setting] = {algorithm_of(first): {}}
    if is_open(variant, first) and not needs_broadcast(first):
        others = {name: keys for each in scenarios for name, keys in _options(each) if name not in options}
        wanted = {*(among or others)}.union(*shipped)
        options |= {name: keys for name, keys in others.items() if name in wanted}
    elif first.timed_as is None or trials.period(variant) == 1:  # nothing reads the time of its step
        return [Exchange(algorithm_of(each)) for each in scenarios]
    seconds = {name: trials.step_times(variant, ((i, keys) for i in indices)) for name, keys in options.items()}
    chosen = [Exchange(name, options[name], seconds[name][i]) for i, name in enumerate(fewest_good(seconds))]
    return [
        _with_library(each, {name: seconds[name][i] for name in shipped[i] if name in seconds})
        for i, each in enumerate(chosen)
    ]


def _shipped(own: Scenario) -> tuple[str, ...]:
    """Return the options that stand for a library's algorithms; torchft sums between islands, not over all ranks."""
    names = library_algorithms(own)
    size = _replicas(own) // _shard_size(own)
    return (_in_groups("hierarchical", size),) if names and size > 1 else names


def _with_library(chosen: Exchange, seconds: Mapping[str, float]) -> Exchange:
    """Add the library's fastest algorithm and its delay to `chosen`, if that algorithm is notably slower."""
    least, name = min(((time, name) for name, time in seconds.items()), default=(math.inf, ""))
    if not AS_GOOD * chosen.seconds < least < math.inf:
        return chosen
    return chosen._replace(library_algorithm=name, library_delay=least - chosen.seconds)


def algorithm_of(own: Scenario) -> str:
    """Return the name of a scenario's algorithm; empty if its strategy has none."""
    return str(own.strategy.parameters.get("algorithm", ""))


def is_open(variant: Variant, own: Scenario) -> bool:
    """Whether the user has left the choice of a variant's algorithm to the plan."""
    return variant.has_default_algorithm or "algorithm" in own.strategy.chosen


def needs_broadcast(own: Scenario) -> bool:
    """Whether to keep `broadcast`: other algorithms re-encode means, known to be safe only for quantisers."""
    return algorithm_of(own) == "broadcast" and all(each.kind != "block_quantize" for each in specs_in(own.codec))


def fewest_good(seconds: Mapping[str, Sequence[float]]) -> list[str]:
    """Pick a near-fastest algorithm per axis value, using few distinct algorithms and preferring the first.

    Example:
        >>> fewest_good({"ring": [9.0, 2.0, 1.5], "tree": [20.0, 3.0, 1.0], "direct": [9.1, 1.5, 1.1]})
        ['direct', 'direct', 'tree']
    """
    limits = [AS_GOOD * min(times) for times in zip(*seconds.values(), strict=True)]
    chosen: dict[int, str] = {}
    while left := [i for i in range(len(limits)) if i not in chosen]:
        good = [(name, [i for i in left if times[i] <= limits[i]]) for name, times in seconds.items()]
        name, indices = max(good, key=lambda pair: len(pair[1]))
        chosen |= dict.fromkeys(indices, name)
    return [chosen[i] for i in range(len(limits))]


def _options(own: Scenario) -> Iterator[tuple[str, Setting]]:
    """Yield the name and the keys of each algorithm; `broadcast` is the last, because it sends the most."""
    cleared = {f"strategy.{key}": "null" for key in _OF_ONE_ALGORITHM if own.strategy.parameters.get(key)}
    for size in _group_sizes(own):
        for name in _GROUPED:
            keys = {"strategy.algorithm": name, "strategy.group_size": str(size)}
            yield _in_groups(name, size), cleared | keys
    skipped = {"auto", *_GROUPED, *(_ALL_TO_ALL if own.world_size > MAX_PEERS else ())}
    if own.faults and own.strategy.parameters.get("on_peer_loss") == "drop":  # they slow down once a worker is lost
        skipped.update(_FOR_POWERS_OF_TWO)
    if own.codec.build().reduction is not None:  # PowerSGD of each gradient is another method than that of their sum
        skipped.add("broadcast")
    for name in sorted(get_args(Algorithm), key="broadcast".__eq__):
        if name not in skipped:
            yield name, cleared | {"strategy.algorithm": name}


def _group_sizes(own: Scenario) -> list[int]:
    """Return the sizes that follow the network. With `shard`, an algorithm's members are whole groups of shards."""
    sizes = [_replicas(own), *(size for level in groupings(own) for size in (math.gcd(*level), level[0]))]
    return sorted({size // _shard_size(own) for size in sizes} - {0, 1}, reverse=True)


def _in_groups(algorithm: str, size: int) -> str:
    return f"{algorithm} in groups of {size}"


def _replicas(own: Scenario) -> int:
    return int(own.strategy.parameters.get("replicas") or 1)


def _shard_size(own: Scenario) -> int:
    shard = own.strategy.build().models.shard
    return 1 if shard is None else shard.group_size(own.world_size)
