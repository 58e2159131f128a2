"""A plan's notes on the network: the sites, the chosen algorithms, and TCP on long links."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.planning.algorithms import is_open, needs_broadcast
from psgdsim.planning.axis import Axis
from psgdsim.planning.methods import Variant
from psgdsim.planning.search import Search
from psgdsim.planning.sites import clusters, sites_of
from psgdsim.planning.tcp import about_tcp
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import network
from psgdsim.scenario.yaml.writer import write_flow


def about_network(search: Search, own: int) -> Iterator[str]:
    """Yield the notes on the network; `scenario_index` is the axis index closest to the scenario's value."""
    yield from about_tcp(search)
    yield from about_sites(search.trials.scenario(search.variants[0], own))
    yield from _algorithms(search)


def about_sites(scenario: Scenario) -> Iterator[str]:
    """Yield the sites of a network, or why the plan cannot use them."""
    sites = clusters(scenario)
    order = [rank for site in sites for rank in site]
    if order != sorted(order):
        problem = f"the hosts form {len(sites)} clusters, but no groups or islands fit them"
        yield Diagnostic(
            "placement",
            f"warning: {problem}, because a cluster's ranks are not neighbours; {_reordering(scenario, order)}",
        )
    elif sizes := sites_of(scenario) or tuple(map(len, sites)):
        each = sizes[:1] if len({*sizes}) == 1 else sizes
        islands = "" if len(each) == 1 else f"; islands must be equal, so they would have {math.gcd(*sizes)}"
        yield f"the network has {len(sizes)} sites of {', '.join(map(str, each))} workers{islands}"


def _reordering(scenario: Scenario, order: Sequence[int]) -> str:
    """Return advice on how to list the hosts so that the ranks are in `order`."""
    topology = network(scenario).build(scenario.num_ranks)
    names = dict.fromkeys(topology.hosts[topology.host_of(rank)] for rank in order)
    if scenario.topology.kind != "custom":
        return f"reorder the topology's lists and matrices so that near hosts follow each other: {', '.join(names)}"
    listed = dict.fromkeys([*names, *scenario.topology.parameters["hosts"]])
    return f"in topology, write hosts: {write_flow([*listed])}"


def _algorithms(search: Search) -> Iterator[str]:
    trials = search.trials
    choices: dict[str, dict[str, str]] = {}
    for variant in _named(search):
        names = [trials.exchange(variant, index).name for index in search.indices]
        own = trials.scenario(variant, 0)
        why = ""
        if not is_open(variant, own):
            why = " (from the scenario)"
        elif needs_broadcast(own):
            why = ", to encode only once,"
        if all(names):
            choices.setdefault(variant.method, {})[variant.detail] = _over(trials.axis, names) + why
    users: dict[str, list[str]] = {}
    for method, details in choices.items():
        alike = {"": next(iter(details.values()))} if len({*details.values()}) == 1 else details
        for detail, choice in alike.items():
            users.setdefault(choice, []).append(f"{method} ({detail})" if detail else method)
    if users:
        uses = (f"{choice} for {', '.join(names)}" for choice, names in users.items())
        yield f"all-reduce algorithms: {'; '.join(uses)}"


def _named(search: Search) -> list[Variant]:
    """Return the variants that are the best of their method somewhere."""
    methods = {variant.method for variant in search.variants}
    best = {arm.variant for method in methods for i in search.indices if (arm := search.best(method, i))}
    return [variant for variant in search.variants if variant in best]


def _over(axis: Axis, names: Sequence[str]) -> str:
    """Name the most frequent algorithm, and the axis values that use other algorithms."""
    usual = max(names, key=names.count)
    others = [
        name + axis.at(index for index, each in enumerate(names) if each == name)
        for name in dict.fromkeys(names)
        if name != usual
    ]
    return f"{usual} ({' and '.join(others)})" if others else usual
