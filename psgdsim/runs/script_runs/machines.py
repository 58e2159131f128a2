"""The environment variables that specify the machine, devices and network of a script's ranks."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.system.interfaces import LOOPBACK_INTERFACE
from psgdsim.real.launchers.survey import MachineSurvey
from psgdsim.scenario.cluster.hosts import Host

LOOPBACK_VARIABLES: Final = {
    "MASTER_ADDR": "127.0.0.1",
    "GLOO_SOCKET_IFNAME": LOOPBACK_INTERFACE,
    "NCCL_SOCKET_IFNAME": LOOPBACK_INTERFACE,
}
"""The variables that keep all connections within one machine."""


def torchrun_variables(
    node: int, num_nodes: int, local_rank: int, per_node: int, preset: Container[str]
) -> dict[str, str]:
    """Return the node variables that `torchrun` would set; `preset` names the variables already set."""
    numbers = {
        "GROUP_RANK": node,
        "GROUP_WORLD_SIZE": num_nodes,
        "LOCAL_RANK": local_rank,
        "LOCAL_WORLD_SIZE": per_node,
    }
    if per_node > 1 and "OMP_NUM_THREADS" not in preset:
        numbers["OMP_NUM_THREADS"] = 1
    return {name: str(value) for name, value in numbers.items()}


def rank_variables(places: Sequence[Host], surveys: Mapping[str, MachineSurvey], network: str) -> list[dict[str, str]]:
    """Return the variables of each rank.

    Args:
        places: the machine of each rank.
        surveys: the survey of each machine, keyed by name, in rank order.
        network: the interface that the ranks are to use, or the address of rank 0; empty to find out.
    """
    networks = network_variables(surveys, network)
    variables = {}
    for node, (name, survey) in enumerate(surveys.items()):
        residents = [rank for rank, host in enumerate(places) if host.name == name]
        for local_rank, rank in enumerate(residents):
            place = torchrun_variables(node, len(surveys), local_rank, len(residents), survey.kept)
            variables[rank] = place | networks[name] | _gpu_variables(survey.gpus, local_rank) | survey.kept
    return [variables[rank] for rank in range(len(places))]


def _gpu_variables(gpus: Sequence[str], local_rank: int) -> dict[str, str]:
    """Expose all listed GPUs of the machine to a rank, because a script picks a GPU by `LOCAL_RANK`."""
    if not gpus:
        return {}
    visible = dict.fromkeys(filter(None, gpus)) if gpus[local_rank % len(gpus)] else {}
    return {"CUDA_VISIBLE_DEVICES": ",".join(visible)}


# --- the network --------------------------------------------------------------------------------------------------


def network_variables(surveys: Mapping[str, MachineSurvey], network: str) -> dict[str, dict[str, str]]:
    """Return each machine's variables: the rendezvous address (on the first machine) and gloo's interface."""
    if len(surveys) == 1:
        return {name: dict(LOOPBACK_VARIABLES) for name in surveys}
    callers = [survey.caller for survey in surveys.values()]
    addresses = {name: _choose_address(name, survey, network, callers) for name, survey in surveys.items()}
    first = next(iter(surveys))
    if network and network not in (addresses[first], surveys[first].interfaces[addresses[first]]):
        raise PsgdsimError(
            f"real.host: expected {_describe_interfaces(first, surveys[first])}, or its address; got {network!r}"
        )
    return {
        name: {"MASTER_ADDR": addresses[first], "GLOO_SOCKET_IFNAME": survey.interfaces[addresses[name]]}
        for name, survey in surveys.items()
    }


def _choose_address(name: str, survey: MachineSurvey, network: str, callers: Sequence[str]) -> str:
    """Return a machine's address: the user's choice, else ssh's, the host name's, or the only address."""
    by_interface = {interface: address for address, interface in survey.interfaces.items()}
    chosen = [network, survey.kept.get("GLOO_SOCKET_IFNAME", "").partition(",")[0]]
    only = list(survey.interfaces) if len(survey.interfaces) == 1 else []
    preferred = [by_interface.get(choice, choice) for choice in chosen]
    for address in [*preferred, survey.called, *callers, survey.named, *only]:
        if address in survey.interfaces:
            return address
    raise PsgdsimError(
        f"real.host: required, to tell how the machines reach each other: {_describe_interfaces(name, survey)}"
    )


def _describe_interfaces(name: str, survey: MachineSurvey) -> str:
    return f"an interface of {name} ({', '.join(survey.interfaces.values()) or 'it has only the loopback'})"
