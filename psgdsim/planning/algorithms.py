"""Choose a variant's fastest all-reduce algorithm at each axis value, by time-only simulation."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, get_args

from psgdsim.planning.libraries import library_algorithms
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.sites import group_sizes_by_level
from psgdsim.planning.trials import AlgorithmChoice, TrialRunner
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.device_memory import shard_group_size
from psgdsim.scenario.spec import iter_specs
from psgdsim.scenario.sweep import Setting
from psgdsim.strategies.common.averaging import AllReduceAlgorithm

SLOWDOWN_TOLERANCE: Final = 1.02
"""An algorithm within this factor of the fastest step is good enough: each extra algorithm retrains the variant."""

MAX_PEERS: Final = 256
"""With more workers, algorithms with all-to-all traffic are not tried: a run would take too long."""

_GROUPED: Final = ("hierarchical", "leaders")
_ALL_TO_ALL: Final = ("broadcast", "direct")
_FOR_POWERS_OF_TWO: Final = ("recursive_doubling", "halving_doubling")
_ALGORITHM_SPECIFIC_KEYS: Final = ("group_size", "segments", "chunk", "channels")


def choose_exchanges(trials: TrialRunner, variant: MethodVariant, among: Collection[str] = ()) -> list[AlgorithmChoice]:
    """Return a variant's all-reduce algorithm at each axis value.

    A non-empty `among` limits the algorithms that are timed, besides the variant's and its library's algorithms.
    """
    indices = range(len(trials.axis.values))
    scenarios = [trials.scenario(variant, index) for index in indices]
    first = scenarios[0]
    shipped = list(map(_library_options, scenarios))
    options: dict[str, Setting] = {algorithm_name(first): {}}
    if may_choose_algorithm(variant, first) and not needs_broadcast(first):
        others = {
            name: keys for scenario in scenarios for name, keys in _algorithm_options(scenario) if name not in options
        }
        wanted = {*(among or others)}.union(*shipped)
        options |= {name: keys for name, keys in others.items() if name in wanted}
    elif first.timed_as is None or trials.period(variant) == 1:  # nothing reads the time of its step
        return [AlgorithmChoice(algorithm_name(scenario)) for scenario in scenarios]
    seconds = {name: trials.step_times(variant, ((i, keys) for i in indices)) for name, keys in options.items()}
    chosen = [
        AlgorithmChoice(name, options[name], seconds[name][i]) for i, name in enumerate(pick_few_algorithms(seconds))
    ]
    return [
        _add_library_delay(choice, {name: seconds[name][i] for name in shipped[i] if name in seconds})
        for i, choice in enumerate(chosen)
    ]


def _library_options(scenario: Scenario) -> tuple[str, ...]:
    """Return the options that stand for a library's algorithms; torchft sums between islands, not over all ranks."""
    names = library_algorithms(scenario)
    size = _num_replicas(scenario) // shard_group_size(scenario)
    return (_grouped_name("hierarchical", size),) if names and size > 1 else names


def _add_library_delay(chosen: AlgorithmChoice, seconds: Mapping[str, float]) -> AlgorithmChoice:
    """Add the library's fastest algorithm and its delay to `chosen`, if that algorithm is notably slower."""
    least, name = min(((time, name) for name, time in seconds.items()), default=(math.inf, ""))
    if not SLOWDOWN_TOLERANCE * chosen.seconds < least < math.inf:
        return chosen
    return chosen._replace(library_algorithm=name, library_delay=least - chosen.seconds)


def algorithm_name(scenario: Scenario) -> str:
    """Return the name of a scenario's algorithm; empty if the strategy has none."""
    return str(scenario.strategy.parameters.get("algorithm", ""))


def may_choose_algorithm(variant: MethodVariant, scenario: Scenario) -> bool:
    """Whether the user has left the choice of a variant's algorithm to the plan."""
    return variant.has_default_algorithm or "algorithm" in scenario.strategy.chosen


def needs_broadcast(scenario: Scenario) -> bool:
    """Whether to keep `broadcast`: other algorithms re-encode means, known to be safe only for quantisers."""
    return algorithm_name(scenario) == "broadcast" and all(
        spec.kind != "block_quantize" for spec in iter_specs(scenario.codec)
    )


def pick_few_algorithms(seconds: Mapping[str, Sequence[float]]) -> list[str]:
    """Pick a near-fastest algorithm per axis value, using few distinct algorithms and preferring the first.

    Example:
        >>> pick_few_algorithms({"ring": [9.0, 2.0, 1.5], "tree": [20.0, 3.0, 1.0], "direct": [9.1, 1.5, 1.1]})
        ['direct', 'direct', 'tree']
    """
    limits = [SLOWDOWN_TOLERANCE * min(times) for times in zip(*seconds.values(), strict=True)]
    chosen: dict[int, str] = {}
    while left := [i for i in range(len(limits)) if i not in chosen]:
        good = [(name, [i for i in left if times[i] <= limits[i]]) for name, times in seconds.items()]
        name, indices = max(good, key=lambda pair: len(pair[1]))
        chosen |= dict.fromkeys(indices, name)
    return [chosen[i] for i in range(len(limits))]


def _algorithm_options(scenario: Scenario) -> Iterator[tuple[str, Setting]]:
    """Yield the name and the keys of each algorithm; `broadcast` is the last, because it sends the most."""
    cleared = {f"strategy.{key}": "null" for key in _ALGORITHM_SPECIFIC_KEYS if scenario.strategy.parameters.get(key)}
    for size in _group_sizes(scenario):
        for name in _GROUPED:
            keys = {"strategy.algorithm": name, "strategy.group_size": str(size)}
            yield _grouped_name(name, size), cleared | keys
    skipped = {"auto", *_GROUPED, *(_ALL_TO_ALL if scenario.world_size > MAX_PEERS else ())}
    if scenario.faults and scenario.strategy.parameters.get("on_peer_loss") == "drop":
        skipped.update(_FOR_POWERS_OF_TWO)  # they slow down once a worker is lost
    if scenario.codec.build().reduction is not None:
        skipped.add("broadcast")  # PowerSGD of each gradient is another method than that of their sum
    for name in sorted(get_args(AllReduceAlgorithm), key="broadcast".__eq__):
        if name not in skipped:
            yield name, cleared | {"strategy.algorithm": name}


def _group_sizes(scenario: Scenario) -> list[int]:
    """Return the sizes that follow the network. With `shard`, an algorithm's members are whole groups of shards."""
    sizes = [
        _num_replicas(scenario),
        *(size for level in group_sizes_by_level(scenario) for size in (math.gcd(*level), level[0])),
    ]
    return sorted({size // shard_group_size(scenario) for size in sizes} - {0, 1}, reverse=True)


def _grouped_name(algorithm: str, size: int) -> str:
    return f"{algorithm} in groups of {size}"


def _num_replicas(scenario: Scenario) -> int:
    return int(scenario.strategy.parameters.get("replicas") or 1)
