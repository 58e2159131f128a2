"""real.groups: which rank of which group the environment of mpirun, torchrun and srun says this process is."""

import os
import socket

import pytest
from harness.marks import needs_linux

from psgdsim.base.errors import ScenarioError
from psgdsim.real.launchers.external import find_group
from psgdsim.real.worker.launched import _rank_environment

MPIRUN = {
    "OMPI_COMM_WORLD_RANK": "3",
    "OMPI_COMM_WORLD_SIZE": "8",
    "OMPI_COMM_WORLD_LOCAL_RANK": "1",
    "OMPI_COMM_WORLD_LOCAL_SIZE": "2",
    "OMPI_MCA_ess_base_jobid": "1583349761",
    "OMPI_MCA_orte_hnp_uri": "1583349760.0;tcp://192.0.2.2:38237;tcp6://[fd00::2]:57171",
}
HYDRA = {"PMI_RANK": "3", "PMI_SIZE": "8", "MPI_LOCALRANKID": "1", "MPI_LOCALNRANKS": "2"}
TORCHRUN = {"RANK": "3", "WORLD_SIZE": "8", "LOCAL_RANK": "1", "LOCAL_WORLD_SIZE": "2", "MASTER_PORT": "29500"}
SRUN = {
    "SLURM_JOB_ID": "17",
    "SLURM_STEP_ID": "0",
    "SLURM_PROCID": "3",
    "SLURM_STEP_NUM_TASKS": "8",
    "SLURM_STEP_NUM_NODES": "4",
    "SLURM_LOCALID": "1",
    "SLURM_STEP_NODELIST": "node[02-04,7]",
}


@pytest.mark.parametrize(
    ("variables", "launcher", "host"),
    [
        (MPIRUN, "mpirun", "192.0.2.2"),
        ({**MPIRUN, "MASTER_ADDR": "node1"}, "mpirun", "node1"),
        ({**TORCHRUN, "MASTER_ADDR": "node1"}, "torchrun", "node1"),
        (SRUN, "srun", "node02"),
        ({**SRUN, "PMI_RANK": "3", "PMI_SIZE": "8"}, "srun", "node02"),
        ({**SRUN, "RANK": "3", "WORLD_SIZE": "8", "MASTER_ADDR": "node1"}, "torchrun", "node1"),
        ({**SRUN, "SLURM_PROCID": "1", **HYDRA, "SLURM_JOB_NODELIST": "n[1-4]"}, "mpirun", "n1"),
    ],
)
def test_rank_and_world_size_are_read_from_launcher_variables(variables, launcher, host):
    group = find_group(variables)
    assert (group.launcher, group.rank, group.size, group.local_rank, group.local_size, group.host) == (
        *(launcher, 3, 8, 1, 2, host),
    )
    assert not group.is_local


def test_all_tasks_of_a_job_agree_on_a_port_and_jobs_differ():
    ports = [find_group({**SRUN, **other}).port for other in ({}, {"SLURM_PROCID": "0"}, {"SLURM_JOB_ID": "18"})]
    assert ports[0] == ports[1] != ports[2]
    assert find_group({**SRUN, "MASTER_PORT": "5000"}).port == 5000


def test_the_port_that_torchrun_needs_itself_is_left_to_it():
    variables = {**TORCHRUN, "MASTER_ADDR": "node1"}
    assert find_group(variables).port == 29500
    variables["TORCHELASTIC_USE_AGENT_STORE"] = "True"
    ports = {find_group({**variables, "MASTER_PORT": str(port)}).port for port in range(29500, 29510)}
    assert len(ports.difference(range(29400, 29600))) == 10, "other jobs of torchrun take the next ports"
    assert find_group({**variables, "PSGDSIM_PORTS": "5000..5010"}).port == 5000


def test_jobs_of_open_mpi_5_are_told_apart():
    fifth = {name: value for name, value in MPIRUN.items() if "MCA" not in name}
    one, other = (find_group({**fifth, "PMIX_NAMESPACE": f"prterun-gpu-01-{job}@1"}) for job in (71, 72))
    assert (one.host, one.port != other.port) == ("gpu-01", True)


def test_tasks_that_cannot_know_the_first_are_refused():
    with pytest.raises(ScenarioError, match="mpirun does not say where rank 0 is: set MASTER_ADDR"):
        find_group(HYDRA)


def test_a_name_that_is_not_known_yet_is_no_reason_to_refuse(monkeypatch, capsys):
    def unknown(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert find_group({**TORCHRUN, "MASTER_ADDR": "job-0.job"}).settings(8)
    assert "job-0.job is not known yet" in capsys.readouterr().err


def test_an_srun_typed_into_an_interactive_shell_is_a_group():
    inherited = {**SRUN, "SLURM_PTY_PORT": "4000"}
    assert find_group(inherited).rank == 3
    assert find_group({**inherited, "SLURM_PROCID": "0", "SLURM_TASK_PID": str(os.getpid())}).rank == 0


@pytest.mark.parametrize(
    "variables",
    [
        {},
        {"SLURM_JOB_ID": "17", "SLURM_PROCID": "0", "SLURM_NTASKS": "8"},  # the shell of a batch script
        {**SRUN, "SLURM_STEP_NUM_TASKS": "1"},
        {**SRUN, "SLURM_PROCID": "0", "SLURM_PTY_PORT": "4000"},
        {**SRUN, "SLURM_PROCID": "0", "SLURM_STEP_ID": "4294967290"},
        {**MPIRUN, "OMPI_COMM_WORLD_SIZE": "1"},
    ],
)
def test_a_process_of_its_own_has_no_group(variables):
    assert find_group(variables) is None


def test_a_group_on_one_machine_stays_on_it():
    group = find_group({**MPIRUN, "OMPI_COMM_WORLD_LOCAL_SIZE": "8"})
    assert group.settings(8) == ["real.processes=manual", "real.host=127.0.0.1", f"real.port={group.port}"]
    with pytest.raises(ScenarioError, match="mpirun has started 8 processes; the scenario has 9 ranks"):
        group.settings(9)


def test_the_first_task_must_be_where_the_others_look_for_it(monkeypatch):
    monkeypatch.setattr("psgdsim.real.launchers.external.is_local_address", lambda host: False)
    with pytest.raises(ScenarioError, match=r"rank 0 is not on 192.0.2.2: set MASTER_ADDR"):
        find_group(MPIRUN).settings(8)


def test_tasks_of_one_machine_meet_on_loopback_whatever_it_is_called():
    assert find_group({**TORCHRUN, "LOCAL_WORLD_SIZE": "8", "MASTER_ADDR": "node1"}).host == "127.0.0.1"


@pytest.mark.parametrize(("name", "value"), [("RANK", "first"), ("MASTER_PORT", "70000")])
def test_a_variable_that_is_not_valid_is_named(name, value):
    with pytest.raises(ScenarioError, match=f"{name} in the environment: expected a number .*; got '{value}'"):
        find_group({**TORCHRUN, "MASTER_ADDR": "node1", name: value})


@pytest.mark.parametrize(("gpus", "own", "share"), [("4,5,6,7", "7", None), ("4,5", "5", "0.450"), ("4", None, None)])
def test_the_tasks_of_a_machine_share_out_its_gpus(monkeypatch, gpus, own, share):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", gpus)
    monkeypatch.delenv("JAX_PLATFORMS", raising=False)
    uneven = {"SLURM_STEP_TASKS_PER_NODE": "1(x2),4,2", "SLURM_NODEID": "2", "SLURM_LOCALID": "3"}
    found = _rank_environment(find_group(SRUN | uneven))
    assert (found.get("CUDA_VISIBLE_DEVICES"), found.get("XLA_CLIENT_MEM_FRACTION")) == (own, share)


@needs_linux("the maker of a socket")
def test_jobs_of_hydra_on_one_machine_are_told_apart():
    alone = {**HYDRA, "MPI_LOCALRANKID": "3", "MPI_LOCALNRANKS": "8"}
    first, second = socket.socketpair()
    with first, second:
        of_one_proxy = {find_group({**alone, "PMI_FD": str(end.fileno())}).port for end in (first, second)}
    others = {find_group({**alone, "PMI_PORT": f"node:{port}"}).port for port in (4000, 4001)}
    assert (len(of_one_proxy), len(others)) == (1, 2)
