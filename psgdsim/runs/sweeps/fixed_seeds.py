"""The seeds of single parts, such as `graph_seed`, that stay the same while a sweep varies the scenario's seed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from psgdsim.scenario import Scenario
from psgdsim.scenario.reading.user_parts import all_part_specs


def fixed_seed_notes(scenarios: Sequence[Scenario]) -> Iterator[str]:
    """Yield a note for each fixed seed, because the spread over the runs omits that randomness."""
    if len({scenario.seed for scenario in scenarios}) < 2:
        return
    seeds: defaultdict[str, set[int]] = defaultdict(set)
    for scenario in scenarios:
        for name, seed in _seeds_of_parts(scenario):
            seeds[name].add(seed)
    for name, (seed, *others) in seeds.items():
        if not others:
            yield f"the {name} is {seed} in all runs, so their spread leaves out what it draws; sweep it to vary that"


def _seeds_of_parts(scenario: Scenario) -> Iterator[tuple[str, int]]:
    for spec in all_part_specs(scenario):
        for key, value in spec.parameters.items():
            is_seed = key.rpartition("_")[2] == "seed" and isinstance(value, int)
            if is_seed and not (spec is scenario.strategy and key in spec.build().needs.idle_keys):
                yield f"{key} of {spec.kind}", value
