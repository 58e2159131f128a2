"""What a plan says about its network: the sites, the algorithms that it chose, and TCP on long links."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from psgdsim.planning.algorithms import is_open, needs_broadcast
from psgdsim.planning.axis import Axis
from psgdsim.planning.methods import Variant
from psgdsim.planning.search import Search
from psgdsim.planning.sites import island_size, sites_of
from psgdsim.scenario import Scenario
from psgdsim.scenario.warnings.long_links import WITHOUT_TCP, longest_route


def about_network(search: Search, own: int) -> Iterator[str]:
    """Yield the notes on the network; `own` is the index of the value that is closest to the scenario's."""
    yield from _tcp(search)
    scenario = search.trials.scenario(search.variants[0], own)
    if sizes := sites_of(scenario):
        each = sizes[:1] if len({*sizes}) == 1 else sizes
        yield f"the network has {len(sizes)} sites of {', '.join(map(str, each))} workers{_islands(scenario, sizes)}"
    yield from _algorithms(search)


def _islands(scenario: Scenario, sizes: Sequence[int]) -> str:
    size = island_size(scenario)
    return "" if size == max(sizes) else f"; islands must be equal, so they would have {size}"


def _tcp(search: Search) -> Iterator[str]:
    """Yield the choice about TCP if a route is long; it is a warning if the baseline sends enough for it to matter."""
    trials, baseline = search.trials, search.variants[0]
    scenarios = [trials.scenario(baseline, index) for index in search.indices]
    routes = {index: route for index, each in enumerate(scenarios) if (route := longest_route(each))}
    if not routes:
        if all(each.network.tcp_model is not None for each in scenarios):
            yield "all times include the scenario's network.tcp"
        return
    runs = [each.run for trial, each in trials.progress.items() if each.length and each.run and trial.place in routes]
    matters = any(line.startswith(WITHOUT_TCP) for run in runs for line in run.summary.get("remarks", ()))
    choice = f"the plan keeps the scenario's network, which has no TCP window on its long links{trials.axis.at(routes)}"
    worst = max(routes.values(), key=lambda route: route.bandwidth * route.round_trip)
    yield f"warning: {choice}. {worst.warning}" if matters else f"{choice}; see network.tcp"


def _algorithms(search: Search) -> Iterator[str]:
    trials = search.trials
    choices: dict[str, dict[str, str]] = {}
    for variant in _named(search):
        names = [trials.exchange(variant, index).name for index in search.indices]
        own = trials.scenario(variant, 0)
        why = " as written" if not is_open(variant, own) else ", to encode only once," * needs_broadcast(own)
        if all(names):
            choices.setdefault(variant.method, {})[variant.detail] = _over(trials.axis, names) + why
    users: dict[str, list[str]] = {}
    for method, details in choices.items():
        alike = {"": next(iter(details.values()))} if len({*details.values()}) == 1 else details
        for detail, choice in alike.items():
            users.setdefault(choice, []).append(f"{method} ({detail})" if detail else method)
    if users:
        yield f"algorithms: {'; '.join(f'{choice} for ' + ', '.join(names) for choice, names in users.items())}"


def _named(search: Search) -> list[Variant]:
    """Return the variants that are the best of their method somewhere."""
    methods = {variant.method for variant in search.variants}
    best = {arm.variant for method in methods for i in search.indices if (arm := search.best(method, i))}
    return [variant for variant in search.variants if variant in best]


def _over(axis: Axis, names: Sequence[str]) -> str:
    """Name the most frequent algorithm, and where there is another."""
    usual = max(names, key=names.count)
    others = [
        name + axis.at(index for index, each in enumerate(names) if each == name)
        for name in dict.fromkeys(names)
        if name != usual
    ]
    return f"{usual} ({' and '.join(others)})" if others else usual
