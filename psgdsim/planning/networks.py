"""A plan's notes on the network: the sites, the chosen algorithms, and TCP on long links."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.planning.algorithms import may_choose_algorithm, needs_broadcast
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.search import MethodSearch
from psgdsim.planning.sites import ranks_by_site, site_sizes
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import build_network
from psgdsim.scenario.yaml.writer import write_flow


def network_notes(search: MethodSearch, scenario_index: int) -> Iterator[str]:
    """Yield the notes on the network; `scenario_index` is the axis index closest to the scenario's value."""
    yield from site_notes(search.trials.scenario(search.variants[0], scenario_index))
    yield from _algorithm_notes(search)


def site_notes(scenario: Scenario) -> Iterator[str]:
    """Yield the sites of a network, or why the plan cannot use them."""
    sites = ranks_by_site(scenario)
    order = [rank for site in sites for rank in site]
    if order != sorted(order):
        problem = f"the hosts form {len(sites)} clusters, but no groups or islands fit them"
        yield Diagnostic(
            "placement",
            f"warning: {problem}, because a cluster's ranks are not neighbours; {_reordering_advice(scenario, order)}",
        )
    elif sizes := site_sizes(scenario) or tuple(map(len, sites)):
        listed = sizes[:1] if len({*sizes}) == 1 else sizes
        islands = "" if len(listed) == 1 else f"; islands must be equal, so they would have {math.gcd(*sizes)}"
        yield f"the network has {len(sizes)} sites of {', '.join(map(str, listed))} workers{islands}"


def _reordering_advice(scenario: Scenario, order: Sequence[int]) -> str:
    """Return advice on how to list the hosts so that the ranks are in `order`."""
    topology = build_network(scenario)
    names = dict.fromkeys(topology.hosts[topology.host_of(rank)] for rank in order)
    if scenario.topology.kind != "custom":
        return f"reorder the topology's lists and matrices so that near hosts follow each other: {', '.join(names)}"
    listed = dict.fromkeys([*names, *scenario.topology.parameters["hosts"]])
    return f"in topology, write hosts: {write_flow([*listed])}"


def _algorithm_notes(search: MethodSearch) -> Iterator[str]:
    trials = search.trials
    choices: dict[str, dict[str, str]] = {}
    for variant in _best_variants(search):
        names = [trials.exchange(variant, index).name for index in search.indices]
        resolved = trials.scenario(variant, 0)
        why = ""
        if not may_choose_algorithm(variant, resolved):
            why = " (from the scenario)"
        elif needs_broadcast(resolved):
            why = ", to encode only once,"
        if all(names):
            choices.setdefault(variant.method, {})[variant.detail] = _describe_algorithms(trials.axis, names) + why
    users: dict[str, list[str]] = {}
    for method, details in choices.items():
        alike = {"": next(iter(details.values()))} if len({*details.values()}) == 1 else details
        for detail, choice in alike.items():
            users.setdefault(choice, []).append(f"{method} ({detail})" if detail else method)
    if users:
        uses = (f"{choice} for {', '.join(names)}" for choice, names in users.items())
        yield f"all-reduce algorithms: {'; '.join(uses)}"


def _best_variants(search: MethodSearch) -> list[MethodVariant]:
    """Return each variant that is a method's best at any axis value."""
    methods = {variant.method for variant in search.variants}
    best = {arm.variant for method in methods for i in search.indices if (arm := search.best(method, i))}
    return [variant for variant in search.variants if variant in best]


def _describe_algorithms(axis: PlanAxis, names: Sequence[str]) -> str:
    """Name the most frequent algorithm, and the axis values that use other algorithms."""
    usual = max(names, key=names.count)
    others = [
        name + axis.at(index for index, other in enumerate(names) if other == name)
        for name in dict.fromkeys(names)
        if name != usual
    ]
    return f"{usual} ({' and '.join(others)})" if others else usual
