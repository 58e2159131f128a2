"""Ranks started by mpirun, srun or torchrun: the environment gives this task's rank and the rendezvous address.

The first task is the coordinator and runs its rank as a child process; the other tasks are ranks. The ranks rendezvous
like manually started workers.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import struct
import sys
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.real.launchers import launch
from psgdsim.real.launchers.ssh import is_local_address

CONNECT_TIMEOUT: Final = 600.0
"""How long a task waits for the first task, which reads the data before listening [s]."""

_FIRST_PORT, _NUM_PORTS = 10_000, 20_000
"""Between the ports of well-known services and the ephemeral ports that systems assign."""

_MPI_VARIABLES: Final = (
    ("OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_SIZE"),
    ("MV2_COMM_WORLD_RANK", "MV2_COMM_WORLD_SIZE", "MV2_COMM_WORLD_LOCAL_RANK", "MV2_COMM_WORLD_LOCAL_SIZE"),
    ("PMI_RANK", "PMI_SIZE", "MPI_LOCALRANKID", "MPI_LOCALNRANKS"),
    ("PMI_RANK", "PMI_SIZE", "PMI_LOCAL_RANK", "PMI_LOCAL_SIZE"),
)
"""Rank, size, local rank and local size: of Open MPI, MVAPICH, Hydra (MPICH, Intel MPI) and Cray's PALS."""

_MPI_JOBS: Final = ("OMPI_MCA_ess_base_jobid", "PMIX_NAMESPACE", "MPIRUN_ID", "I_MPI_HYDRA_UUID", "PALS_APID")
SCHEDULER_JOBS: Final = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID", "JOB_ID")

_FIRST_SPECIAL_STEP: Final = 0xFFFFFFF0
"""Slurm numbers the steps of batch scripts and of salloc's shell from here on."""


@dataclass(frozen=True)
class LauncherGroup:
    """The tasks that an external launcher has started together, and this process's position in the group.

    Attributes:
        launcher: the name of the launcher.
        rank: the rank of this task.
        size: the number of tasks.
        local_rank: the rank of this task within its machine.
        local_size: the number of tasks on this machine.
        host: the machine of the first task.
        port: the port on which the first task listens.
    """

    launcher: str
    rank: int
    size: int
    local_rank: int
    local_size: int
    host: str
    port: int

    @property
    def is_local(self) -> bool:
        """Whether all tasks are on one machine."""
        return self.local_size == self.size

    def settings(self, num_ranks: int) -> list[str]:
        """Return the overrides of the scenario's `real` section for this group.

        Raises:
            ScenarioError: the number of tasks is not `num_ranks`, or the first task is not on `host`.
        """
        if num_ranks != self.size:
            raise ScenarioError(
                f"{self.launcher} has started {self.size} processes; the scenario has {num_ranks} ranks, servers "
                f"included: start {num_ranks}, or change world_size"
            )
        if not self.is_local and _is_remote_host(self.host):
            raise ScenarioError(
                f"rank 0 is not on {self.host}: set MASTER_ADDR to the name of its machine, for all ranks"
            )
        host = "127.0.0.1" if self.is_local else "0.0.0.0"  # noqa: S104 - the token keeps strangers out
        return ["real.processes=manual", f"real.host={host}", f"real.port={self.port}"]


def _is_remote_host(host: str) -> bool:
    """Return whether a name is known to be another machine's; a pod's own name may not be known yet."""
    if is_local_address(host) or host.partition(".")[0] == socket.gethostname():
        return False
    try:
        socket.getaddrinfo(host, 0)
    except (OSError, UnicodeError):
        sys.stderr.write(f"the name {host} is not known yet; the other ranks wait for it for {CONNECT_TIMEOUT:g} s\n")
        return False
    return True


def find_group(variables: Mapping[str, str]) -> LauncherGroup | None:
    """Return the group that the environment describes; None unless this is one of several tasks of one step.

    The shell of a batch script has variables of Slurm, too, but is a separate task.

    Raises:
        ScenarioError: a variable is not valid, or the tasks cannot locate the first task.
    """
    # A launcher may itself be started by another one, whose variables its tasks inherit: the innermost comes first.
    inner = [_read_torchrun] if "TORCHELASTIC_RUN_ID" in variables else []
    readers = [*inner, _read_mpirun, _read_torchrun, _read_srun, _read_pmi]
    group = next(filter(None, (read(variables) for read in readers)), None)
    if group is None or group.size < 2:
        return None
    if group.is_local:
        return replace(group, host="127.0.0.1")  # the first then listens nowhere else
    if not group.host:
        raise ScenarioError(
            f"{group.launcher} does not say where rank 0 is: set MASTER_ADDR to the name of its machine, for all ranks"
        )
    return group


def _read_int(variables: Mapping[str, str], name: str, default: int, valid: range = range(2**31)) -> int:
    text = variables.get(name, str(default))
    if not text.isdecimal() or int(text) not in valid:
        raise ScenarioError(f"{name} in the environment: expected a number of {valid[0]} to {valid[-1]}; got {text!r}")
    return int(text)


def _read_mpirun(variables: Mapping[str, str]) -> LauncherGroup | None:
    names = next((names for names in _MPI_VARIABLES if {*names[:3]} <= variables.keys()), None)
    return None if names is None else _mpi_group(variables, names)


def _read_pmi(variables: Mapping[str, str]) -> LauncherGroup | None:
    """Read a launcher that only gives rank and size; srun sets these variables too, and says more."""
    names = _MPI_VARIABLES[-1]
    return _mpi_group(variables, names) if {*names[:2]} <= variables.keys() else None


def _mpi_group(variables: Mapping[str, str], names: tuple[str, ...]) -> LauncherGroup:
    rank, size, local_rank, local_size = (
        _read_int(variables, name, default) for name, default in zip(names, (0, 1, 0, 1), strict=True)
    )
    caller = re.search(r"tcp://([\d.]+)", variables.get("OMPI_MCA_orte_hnp_uri", ""))  # up to Open MPI 4
    caller = caller or re.fullmatch(r"(?:prterun|mpirun|mpiexec)-(.+)-\d+@\d+", variables.get("PMIX_NAMESPACE", ""))
    first = caller[1] if caller else first_node(variables.get("SLURM_JOB_NODELIST", ""))
    job = next((variables[name] for name in _MPI_JOBS if name in variables), None)
    if job is None:
        job = " ".join(variables.get(name, "") for name in SCHEDULER_JOBS)
        job += _hydra_proxy(variables) if local_size == size else ""
    host = variables.get("MASTER_ADDR", first)
    return LauncherGroup("mpirun", rank, size, local_rank, local_size, host, _rendezvous_port(variables, job))


def _hydra_proxy(variables: Mapping[str, str]) -> str:
    """Identify the process that has started the tasks of this machine: Hydra jobs have no name."""
    with (
        contextlib.suppress(AttributeError, KeyError, OSError, ValueError),  # only Linux says who made a socket
        socket.fromfd(int(variables["PMI_FD"]), socket.AF_UNIX, socket.SOCK_STREAM) as sock,
    ):
        return str(struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])
    return variables.get("PMI_PORT", "")


def _read_torchrun(variables: Mapping[str, str]) -> LauncherGroup | None:
    """Read torch's variables, also set by scripts and Kubernetes operators; a job index may replace RANK."""
    name = next((name for name in ("RANK", "JOB_COMPLETION_INDEX") if name in variables), None)
    if name is None or not {"WORLD_SIZE", "MASTER_ADDR"} <= variables.keys():
        return None
    rank = _read_int(variables, name, 0)
    size = _read_int(variables, "WORLD_SIZE", 1)
    first = variables["MASTER_ADDR"]
    step = _read_srun(variables)
    place = (step.local_rank, step.local_size) if step is not None and step.size == size else (0, 1)
    local_rank, local_size = (
        _read_int(variables, "LOCAL_RANK", place[0]),
        _read_int(variables, "LOCAL_WORLD_SIZE", place[1]),
    )
    port = _rendezvous_port(variables, first) if step is None else step.port
    if variables.get("TORCHELASTIC_USE_AGENT_STORE") == "True":  # torchrun holds that port, and another job the next
        lowest = variables.get(launch.PORTS_VARIABLE, "").partition("..")[0]
        port = int(lowest) if lowest.isdecimal() and int(lowest) != port else _rendezvous_port({}, f"torchrun {port}")
    return LauncherGroup("torchrun", rank, size, local_rank, local_size, first, port)


def is_in_step(variables: Mapping[str, str]) -> bool:
    """Return whether `srun` has started this process, and not a batch script or the shell of `salloc`."""
    return _read_int(variables, "SLURM_STEP_ID", _FIRST_SPECIAL_STEP, range(2**32)) < _FIRST_SPECIAL_STEP


def _is_slurm_shell(variables: Mapping[str, str]) -> bool:
    """Return whether this process was typed into the shell of `srun --pty`, whose other tasks run nothing.

    The tasks of an srun that is typed there inherit the shell's variables, but have no terminal.
    """
    if _read_int(variables, "SLURM_STEP_ID", 0, range(2**32)) >= _FIRST_SPECIAL_STEP:
        return True
    task = variables.get("SLURM_TASK_PID", "")
    if "SLURM_PTY_PORT" not in variables or variables["SLURM_PROCID"] != "0" or task == str(os.getpid()):
        return False
    try:
        return str(Path(f"/proc/{task}/fd/0").readlink()).startswith("/dev/pts/")
    except OSError:
        return True


def _read_srun(variables: Mapping[str, str]) -> LauncherGroup | None:
    if not {"SLURM_PROCID", "SLURM_STEP_NUM_TASKS"} <= variables.keys():
        return None
    if _is_slurm_shell(variables):
        return LauncherGroup("srun", 0, 1, 0, 1, "", _rendezvous_port(variables, ""))
    rank, size, local_rank, num_nodes = (
        _read_int(variables, name, default)
        for name, default in (
            ("SLURM_PROCID", 0),
            ("SLURM_STEP_NUM_TASKS", 1),
            ("SLURM_LOCALID", 0),
            ("SLURM_STEP_NUM_NODES", 1),
        )
    )
    first = variables.get("MASTER_ADDR", first_node(variables.get("SLURM_STEP_NODELIST", "")))
    port = _rendezvous_port(variables, f"{variables.get('SLURM_JOB_ID')}.{variables.get('SLURM_STEP_ID')}")
    counts = tasks_per_node(variables.get("SLURM_STEP_TASKS_PER_NODE", ""))
    node = _read_int(variables, "SLURM_NODEID", 0)
    local_size = counts[node] if node < len(counts) else -(-size // num_nodes)
    return LauncherGroup("srun", rank, size, local_rank, local_size, first, port)


def tasks_per_node(counts: str) -> list[int]:
    """Return the number of tasks on each machine, given a list in Slurm's notation.

    Example:
        >>> tasks_per_node("4,2(x2)")
        [4, 2, 2]
    """
    return [int(count) for count, times in re.findall(r"(\d+)(?:\(x(\d+)\))?", counts) for _ in range(int(times or 1))]


def _rendezvous_port(variables: Mapping[str, str], job: str) -> int:
    """Return the first task's port: `MASTER_PORT`, or else a port derived from the job's name."""
    return _read_int(variables, "MASTER_PORT", _FIRST_PORT + zlib.crc32(job.encode()) % _NUM_PORTS, range(1, 2**16))


def first_node(names: str) -> str:
    """Return the first machine of a list in Slurm's notation.

    Example:
        >>> first_node("node[07-09,12],gpu1"), first_node("gpu1,gpu2")
        ('node07', 'gpu1')
    """
    match = re.match(r"([^,\[]*)(?:\[(\d+)[^\]]*\]([^,]*))?", names)
    return "".join(part or "" for part in match.groups()) if match else ""
