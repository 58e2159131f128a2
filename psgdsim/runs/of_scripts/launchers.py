"""Where the processes of a script are started."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

from psgdsim.runs.results.provenance import SLOW_LINKS
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster import placement
from psgdsim.scenario.cluster.hosts import Host, Hosts
from psgdsim.scenario.experiment import network
from psgdsim.scenario.fields import RealMode
from psgdsim.scenario.script import script_of
from psgdsim.scripts.processes import Launcher, OnThisMachine

NOT_PACED: Final = "real.emulate: the links are the scenario's, but a script computes at this machine's own speed"
NOT_RESERVED: Final = "--hosts ray: Ray reserves no cores or GPUs for a script's ranks"


@contextmanager
def launcher_for(scenario: Scenario, mode: Mode, machines: Hosts | None, notes: list[str]) -> Iterator[Launcher]:
    """Return the launcher of a run, for the length of a block; it adds to `notes` what the user should know.

    Raises:
        PsgdsimError: a machine cannot run the script, or the links cannot be made.
    """
    here = OnThisMachine(scenario.world_size, script_of(scenario).nproc_per_node or scenario.world_size)
    if mode == "sim":
        yield here
        return
    with ExitStack() as closing:
        if scenario.real.emulate == "kernel":
            launcher = _on_links(scenario, here, closing, notes)
        else:
            launcher = _on_machines(scenario, machines, notes) or here
        if scenario.real.host != RealMode().host and not launcher.is_remote:
            notes.append("real.host has no effect on a script whose ranks are all on this machine")
        yield launcher


def _on_links(scenario: Scenario, here: OnThisMachine, closing: ExitStack, notes: list[str]) -> Launcher:
    from psgdsim.runs.emulation.kernel_links import KernelLinks
    from psgdsim.runs.of_scripts.links import OnLinks

    def note_lateness(text: str) -> None:
        notes.append(f"{SLOW_LINKS} {text}")

    notes.append(NOT_PACED)
    topology = network(scenario).build(scenario.world_size)
    return OnLinks(here.world_size, here.per_node, KernelLinks(topology, scenario.world_size, closing, note_lateness))


def _on_machines(scenario: Scenario, machines: Hosts | None, notes: list[str]) -> Launcher | None:
    """Return the launcher for the hosts, or else for the nodes of a Slurm allocation; None if there is neither."""
    from psgdsim.runs.of_scripts import allocation
    from psgdsim.runs.of_scripts.machines import OnMachines, by_ssh

    places = placement.place(scenario, machines) if machines else allocation.places_in(os.environ, scenario.world_size)
    if places is None:
        return None
    notes += _on_places(places, script_of(scenario).nproc_per_node)
    is_chosen = scenario.real.host not in (RealMode().host, "0.0.0.0", "::")  # noqa: S104 - these name no address
    login = by_ssh if machines else allocation.by_srun
    return OnMachines(places, script_of(scenario), scenario.real.host if is_chosen else "", login)


def _on_places(places: Sequence[Host], per_node: int | None) -> Iterator[str]:
    if per_node is not None and set(Counter(host.name for host in places).values()) != {per_node}:
        yield f"script.nproc_per_node: the script is told of the ranks that its machines have, instead of {per_node}"
    if any(host.ray_node for host in places):
        yield NOT_RESERVED
