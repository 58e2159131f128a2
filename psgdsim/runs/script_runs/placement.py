"""Place a script's ranks: on this machine, on emulated links, on a hosts file's machines, or on Slurm's nodes."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.diagnostics import Diagnostic, no_effect, with_code
from psgdsim.base.output.log import logger
from psgdsim.real import inputs
from psgdsim.real.launchers import agent, namespaces, ssh
from psgdsim.real.launchers.agent_pool import AgentLogin, await_surveys, connected_agents, local_login
from psgdsim.real.launchers.survey import MachineSurvey, SurveyRequest
from psgdsim.runs.script_runs import allocation
from psgdsim.runs.script_runs.machines import LOOPBACK_VARIABLES, rank_variables, torchrun_variables
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster import placement
from psgdsim.scenario.cluster.hosts import Host, HostsFile
from psgdsim.scenario.experiment import placed_topology
from psgdsim.scenario.fields import RealMode
from psgdsim.scenario.script import script_section
from psgdsim.scripts.processes import PlaceRank, RankPlacement

NOT_PACED_NOTE: Final = "real.emulate: the links are the scenario's, but a script computes at this machine's own speed"
NOT_RESERVED_NOTE: Final = "--hosts ray: Ray reserves no cores or GPUs for a script's ranks"


_ONLY_SOCKETS: Final = {
    "GLOO_SOCKET_IFNAME": "eth0",
    "NCCL_SOCKET_IFNAME": "eth0",
    "NCCL_P2P_DISABLE": "1",
    "NCCL_SHM_DISABLE": "1",
    "NCCL_IB_DISABLE": "1",
}
"""Within one machine, NCCL would bypass emulated links."""

LoginCommand = Callable[[Host, str], Sequence[str]]
"""Returns the command that runs a module on a machine, after reading the result of `ssh.encode_environment`."""


def place_ranks(
    scenario: Scenario, mode: Mode, machines: HostsFile | None, closing: ExitStack, notes: list[Diagnostic]
) -> PlaceRank:
    """Start the agents of a run, which end with `closing`; add the warnings about the placement to `notes`.

    Raises:
        PsgdsimError: a machine cannot run the script, or the links cannot be made.
    """
    if mode == "sim":
        return _place_locally(scenario, closing)
    if machines is not None:
        return _place_on_hosts(scenario, placement.place_ranks(scenario, machines), _ssh_command, closing, notes)
    is_emulated = scenario.real.emulate == "kernel"
    if not is_emulated and (nodes := allocation.rank_hosts(os.environ, scenario.world_size)):
        return _place_on_hosts(scenario, nodes, allocation.srun_command, closing, notes)
    if scenario.real.host != RealMode().host:
        notes.append(no_effect("real.host", "on a script whose ranks are all on this machine"))
    if is_emulated:
        return _place_in_namespaces(scenario, closing, notes)
    return _place_locally(scenario, closing)


def _place_locally(scenario: Scenario, closing: ExitStack) -> PlaceRank:
    clients = closing.enter_context(connected_agents([local_login()]))
    _check_surveys({}, await_surveys(clients))
    [client] = clients.values()
    per_node = script_section(scenario).nproc_per_node or scenario.world_size

    def place_rank(rank: int) -> RankPlacement:
        node, local_rank = divmod(rank, per_node)
        variables = torchrun_variables(node, scenario.world_size // per_node, local_rank, per_node, os.environ)
        return RankPlacement(client, variables | LOOPBACK_VARIABLES, is_local=True)

    return place_rank


def _place_in_namespaces(scenario: Scenario, closing: ExitStack, notes: list[Diagnostic]) -> PlaceRank:
    """Place each rank in a network namespace of this machine; the scenario's links join the namespaces."""
    from psgdsim.runs.emulation.kernel_links import KernelLinks, process_address

    notes.append(Diagnostic("emulation-differs", NOT_PACED_NOTE))
    topology = placed_topology(scenario).build(scenario.world_size)

    def on_late(text: str) -> None:
        notes.append(Diagnostic("emulation-too-slow", f"this machine does not keep up: the links were {text}"))

    links = KernelLinks(topology, scenario.world_size, closing, on_late)
    place_locally = _place_locally(scenario, closing)

    def place_rank(rank: int) -> RankPlacement:
        local = place_locally(rank)
        namespace = links.variables(rank)[namespaces.NAMESPACE_VARIABLE]
        variables = {**local.variables, **_ONLY_SOCKETS, "MASTER_ADDR": str(process_address(0))}
        return local._replace(variables=variables, wrapper=["-m", namespaces.__name__, namespace, sys.executable])

    return place_rank


def _place_on_hosts(
    scenario: Scenario, places: Sequence[Host], command: LoginCommand, closing: ExitStack, notes: list[Diagnostic]
) -> PlaceRank:
    """Place the ranks on machines, after verifying that every machine has the same script as this machine."""
    script = script_section(scenario)
    expected = inputs.expected_script_digests(scenario)
    logins = []
    for host in {host.name: host for host in places}.values():
        request = SurveyRequest(script.model_dump(include={"path", "module", "args"}), list(expected), host.devices)
        logins.append(
            AgentLogin(host, command(host, agent.__name__), ssh.encode_environment(host.environment), None, request)
        )
    clients = closing.enter_context(connected_agents(logins))
    surveys = await_surveys(clients)
    notes += _check_surveys(expected, surveys)
    notes += with_code("placement", _placement_notes(places, script.nproc_per_node))
    is_chosen = scenario.real.host not in (RealMode().host, "0.0.0.0", "::")  # noqa: S104 - these name no address
    variables = rank_variables(places, surveys, scenario.real.host if is_chosen else "")
    return lambda rank: RankPlacement(clients[places[rank].name], variables[rank])


def _ssh_command(host: Host, module: str) -> list[str]:
    """Return a login that ends if the machine is silent for a minute, because a script sends no heartbeats."""
    return ssh.login_command(host, module, is_here=ssh.is_this_machine(host), options=["ServerAliveInterval=15"])


def _check_surveys(expected: inputs.InputDigests, surveys: Mapping[str, MachineSurvey]) -> list[Diagnostic]:
    """Raise `PsgdsimError` if a machine has a problem or other code; return warnings about other files that differ."""
    errors = []
    warnings = []
    for machine, survey in surveys.items():
        if survey.problem:
            errors.append(f"{machine}: {survey.problem}")
        for mismatch in inputs.find_mismatches(expected, survey.digests):
            if mismatch.is_code:
                errors.append(mismatch.message(machine))
            else:
                warnings.append(Diagnostic("different-input", mismatch.message(machine)))
                logger.info(warnings[-1])  # at once, because the run may take days
    if errors:
        raise PsgdsimError("\n".join(errors))
    return warnings


def _placement_notes(places: Sequence[Host], per_node: int | None) -> Iterator[str]:
    if per_node is not None and set(Counter(host.name for host in places).values()) != {per_node}:
        yield f"script.nproc_per_node: the script is told of the ranks that its machines have, instead of {per_node}"
    if any(host.ray_node for host in places):
        yield NOT_RESERVED_NOTE
