"""The nodes of a Slurm allocation as the machines of a script: `srun` takes the place of ssh."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.real.launchers import ssh
from psgdsim.real.launchers.external import is_in_step, tasks_per_node
from psgdsim.scenario.cluster.hosts import Host, expand_hostlist

_TASK_VARIABLES: Final = (
    "SLURM_NTASKS_PER_NODE",
    "SLURM_NTASKS_PER_GPU",
    "SLURM_GPUS",
    "SLURM_GPUS_PER_TASK",
    "SLURM_TRES_PER_TASK",
    "SLURM_LABELIO",
)
"""The variables from which `srun` would take settings that are meant for one step of all tasks."""

_SINGLE_TASK_FLAGS: Final = (
    "--nodes=1",
    "--ntasks=1",
    "--overlap",
    "--whole",
    "--cpu-bind=none",
    "--mpi=none",
    "--export=ALL",
)
"""Each agent is a step that sees all of the job's cores and GPUs on its node, as `torchrun` does."""


def rank_hosts(variables: Mapping[str, str], world_size: int) -> list[Host] | None:
    """Return each rank's node; None outside an allocation, inside a job step, or on a job's only node.

    Raises:
        ScenarioError: the job has several nodes but too few tasks.
    """
    names = expand_hostlist(variables.get("SLURM_JOB_NODELIST", ""))
    if not names or is_in_step(variables) or names == [variables.get("SLURMD_NODENAME")]:
        return None
    counts = tasks_per_node(variables.get("SLURM_TASKS_PER_NODE", ""))
    if sum(counts) <= len(names):  # one task for each node, as is usual for torchrun
        counts = [world_size // len(names) + (index < world_size % len(names)) for index in range(len(names))]
    if sum(counts) < world_size:
        raise ScenarioError(
            f"world_size: expected at most the {sum(counts)} tasks of this Slurm job; got {world_size}: "
            "ask for a task per rank, or for one per node"
        )
    return [Host(name=name) for name, count in zip(names, counts, strict=False) for _ in range(count)][:world_size]


def srun_command(host: Host, module: str) -> list[str]:
    """Return the command that runs a module on a node."""
    unset = [word for name in _TASK_VARIABLES for word in ("-u", name)]
    srun = ["srun", *_SINGLE_TASK_FLAGS, f"--nodelist={host.name}"]
    return ["env", *unset, *srun, "sh", "-c", ssh.shell_script(host, module)]
