"""The placement of ranks on real machines, and the differences from the simulated network."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace

from psgdsim.base.errors import ScenarioError, name_hint
from psgdsim.scenario.cluster.hosts import Host, HostsFile
from psgdsim.scenario.experiment import build_network
from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.roles import SERVER, WORKER


def place_ranks(scenario: Scenario, hosts: HostsFile) -> tuple[Host, ...]:
    """Return the machine of each rank; the groups of `hierarchical` and `leaders` stay whole if there is room for that.

    Raises:
        ScenarioError: the ranks do not fit, or a machine stands for a host that the scenario has not.
    """
    if hosts.relay is not None and scenario.real.relay is not None:
        raise ScenarioError(f"real.relay: expected null, as {hosts.source} names {hosts.relay.name}; got local")
    if any(host.stands_for for host in hosts.hosts):
        hosts = replace(hosts, hosts=tuple(_resolve_stands_for(scenario, hosts)))
    reserved = [host for host in hosts.with_role(SERVER) for _ in range(host.num_slots)][: scenario.num_servers]
    general = replace(hosts, hosts=hosts.with_role(WORKER))
    count_note = "on hosts with the role worker" if hosts.has_roles else "servers included"
    places = general.place(scenario.num_ranks - len(reserved), count_note)
    if not hosts.is_pinned:
        places = _place_groups(scenario, general, scenario.num_servers - len(reserved)) or places
    return (*places, *reserved)


def ranks_fit(scenario: Scenario, hosts: HostsFile) -> bool:
    """Return whether `hosts` has room for the ranks of a scenario."""
    try:
        place_ranks(scenario, hosts)
    except ScenarioError:
        return False
    return True


def placement_warnings(scenario: Scenario, hosts: HostsFile) -> Iterator[str]:
    """Yield warnings about differences in placement that may make real times differ from simulated ones."""
    yield from (f"{hosts.source}: {guess}" for guess in hosts.guesses)
    real = [host.name for host in place_ranks(scenario, hosts)]
    simulated = list(map(build_network(scenario).by_host.host_of, range(scenario.num_ranks)))
    advice = "compare `hosts` in the scenario"
    if pair := _first_split_pair(real, simulated):
        yield (
            f"{hosts.source}: ranks {pair[0]} and {pair[1]} share {real[pair[0]]}, but no host in a simulation: "
            f"{advice}"
        )
    if pair := _first_split_pair(simulated, real):
        yield f"{hosts.source}: {_describe_split(pair, real)}, but on one host in a simulation: {advice}"
    size = _group_size(scenario)
    if pair := _first_split_pair([rank // size for rank in range(scenario.world_size)], real):
        yield (
            f"{hosts.source}: {_describe_split(pair, real)}, but in one group (strategy.group_size): give each machine "
            f"a multiple of {size} ranks"
        )


def _first_split_pair(here: Sequence[Hashable], there: Sequence[Hashable]) -> tuple[int, int] | None:
    """Return the first two ranks that have the same place in one list, but not in another."""
    firsts: dict[Hashable, int] = {}
    pairs = ((firsts.setdefault(where, rank), rank) for rank, where in enumerate(here))
    return next(((first, rank) for first, rank in pairs if there[first] != there[rank]), None)


def _describe_split(pair: tuple[int, int], names: Sequence[str]) -> str:
    return f"ranks {pair[0]} and {pair[1]} are on {names[pair[0]]} and {names[pair[1]]}"


def _group_size(scenario: Scenario) -> int:
    size = scenario.strategy.parameters.get("group_size")
    return size if isinstance(size, int) and size > 0 else 1


def _place_groups(scenario: Scenario, hosts: HostsFile, num_servers: int) -> tuple[Host, ...] | None:
    """Return the machine of each rank without splitting any group, or None; each server is one group."""
    size, num = _group_size(scenario), scenario.world_size
    room = [host.num_slots for host in hosts.hosts]
    places: list[Host] = []
    for needed in [min(size, num - first) for first in range(0, num, size)] + [1] * num_servers:
        index = next((index for index, left in enumerate(room) if left >= needed), None)
        if index is None:
            return None
        room[index] -= needed
        places += [hosts.hosts[index]] * needed
    return tuple(places)


def _resolve_stands_for(scenario: Scenario, hosts: HostsFile) -> Iterator[Host]:
    """Yield the machines; a machine with `stands_for` gets the ranks of the named simulated hosts."""
    network = build_network(scenario)
    taken = {rank: host.name for host in hosts.hosts if isinstance(host.ranks, tuple) for rank in host.ranks}
    for host in hosts.hosts:
        where = f"{hosts.source}: {host.name}: stands_for"
        for name in host.stands_for:
            if name not in network.hosts:
                raise ScenarioError(f"{where}: the scenario has no host {name!r}; {name_hint(name, network.hosts)}")
        ranks = [rank for rank in range(scenario.num_ranks) if network.hosts[network.host_of(rank)] in host.stands_for]
        for rank in ranks:
            if taken.setdefault(rank, host.name) != host.name:
                raise ScenarioError(f"{where}: rank {rank} lives on {taken[rank]!r} already")
        yield host.model_copy(update={"ranks": tuple(ranks)}) if host.stands_for else host
