"""real.launchers.devices: the environment that tells each rank of a machine what to compute on."""

import jax
import pytest

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError
from psgdsim.real.launchers import devices
from psgdsim.real.launchers.devices import DETERMINISTIC_OPS_FLAG, NO_AUTOTUNE_FLAG, device_environments
from psgdsim.runs.sweeps.executors import use_executor

SHARE = "XLA_CLIENT_MEM_FRACTION"


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch):
    for name in ("JAX_PLATFORMS", "JAX_PLATFORM_NAME", "CUDA_VISIBLE_DEVICES", "XLA_FLAGS", SHARE):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.delenv("XLA_PYTHON_CLIENT_PREALLOCATE", raising=False)


def test_ranks_take_the_devices_in_turn_and_share_memory(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1,2,3")
    found = device_environments(["cuda:0", "cuda:3"], 3)
    assert [each["CUDA_VISIBLE_DEVICES"] for each in found] == ["0", "3", "0"]
    assert [each.get(SHARE) for each in found] == ["0.450", None, "0.450"]
    monkeypatch.setenv(devices.DEVICE_VARIABLE, found[1][devices.DEVICE_VARIABLE])
    devices.check("gpu")
    with pytest.raises(PsgdsimError, match="jax cannot use cuda:3 here and takes the cpu"):
        devices.check("cpu")


@pytest.mark.parametrize("name", [SHARE, "XLA_PYTHON_CLIENT_MEM_FRACTION"])
def test_the_users_memory_share_stays(monkeypatch, name):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    monkeypatch.setenv(name, "0.3")
    assert not [key for each in device_environments([], 2) for key in each if "FRACTION" in key]


def test_a_gpu_that_is_not_there_is_named(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    with pytest.raises(PsgdsimError, match=r"no cuda:2 there .*valid: cuda:0, cuda:1.*see devices in the hosts file"):
        device_environments(["cuda:0", "cuda:2"], 2)


def test_cuda_0_is_the_first_gpu_that_a_scheduler_gave(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "GPU-ab,5")
    assert [each["CUDA_VISIBLE_DEVICES"] for each in device_environments(["cuda:0", "cuda:5"], 2)] == ["GPU-ab", "5"]


def test_a_rank_on_the_cpu_sees_no_gpu_also_after_jax_was_imported(monkeypatch):
    (found,) = device_environments(["cpu"], 1)
    assert (found["JAX_PLATFORMS"], found["CUDA_VISIBLE_DEVICES"]) == ("cpu", "")
    updates = []
    monkeypatch.setattr(devices.os, "environ", {})
    monkeypatch.setattr(jax.config, "update", lambda *pair: updates.append(pair))
    devices.apply(found)
    assert updates == [("jax_platforms", "cpu")]


@pytest.mark.parametrize(("visible", "chosen"), [("2,5", ["2", "5", "2"]), ("GPU-ab", ["GPU-ab"] * 3)])
def test_visible_gpus_are_dealt_out_and_must_be_used(monkeypatch, visible, chosen):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    found = device_environments([], 3)
    assert [each["CUDA_VISIBLE_DEVICES"] for each in found] == chosen
    assert all(each[devices.DEVICE_VARIABLE] for each in found)
    with pytest.raises(PsgdsimError, match="set JAX_PLATFORMS=cpu"):
        devices.check("cpu")


@pytest.mark.parametrize(
    "variables",
    [
        {"CUDA_VISIBLE_DEVICES": "-1,0"},
        {"CUDA_VISIBLE_DEVICES": "NoDevFiles"},
        {"CUDA_VISIBLE_DEVICES": "0", "JAX_PLATFORMS": "cpu"},
    ],
)
def test_without_gpus_jax_decides(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert device_environments([], 2, [DETERMINISTIC_OPS_FLAG]) == [{"XLA_PYTHON_CLIENT_PREALLOCATE": "false"}] * 2
    devices.check("cpu")


@pytest.mark.parametrize("has_cuda", [False, True])
def test_the_gpus_of_a_container_are_numbered_from_0(monkeypatch, tmp_path, has_cuda):
    for name in ("nvidia3", "nvidia10", "nvidia2", "nvidiactl", "nvidia-uvm"):
        (tmp_path / name).touch()
    monkeypatch.setattr(devices, "Path", lambda _: tmp_path)
    monkeypatch.setattr(devices, "has_cuda", lambda: has_cuda)
    assert devices.usable_gpus() == ["0", "1", "2"]
    assert bool(device_environments([], 1)[0][devices.DEVICE_VARIABLE]) == has_cuda, "the plain install uses the CPU"


@pytest.mark.parametrize(
    ("change", "real", "simulated"),
    [
        (
            "strategy={kind: coded_shuffle, redundancy: 2}",
            [NO_AUTOTUNE_FLAG, DETERMINISTIC_OPS_FLAG],
            [NO_AUTOTUNE_FLAG, DETERMINISTIC_OPS_FLAG],
        ),
        ("real.replicas=exact", [NO_AUTOTUNE_FLAG, DETERMINISTIC_OPS_FLAG], []),
        ("strategy={kind: all_reduce}", [], []),
        ("strategy={kind: d_psgd}", [], []),
    ],
)
def test_equal_bits_are_asked_for_where_they_are_needed(tiny, change, real, simulated):
    resolved = scenario.read(tiny, ["world_size=3", "batch_size=2", change])
    assert [devices.kernel_flags(resolved, is_real=each) for each in (True, False)] == [real, simulated]


def test_the_users_flags_stay(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    monkeypatch.setenv("XLA_FLAGS", "--xla_gpu_autotune_level=4")
    (found,) = device_environments(None, 1, [NO_AUTOTUNE_FLAG, DETERMINISTIC_OPS_FLAG])
    assert found["XLA_FLAGS"] == f"--xla_gpu_autotune_level=4 {DETERMINISTIC_OPS_FLAG}"


def test_sweep_workers_take_the_gpus_in_turn(monkeypatch, tiny, tmp_path):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    job = type("Job", (), {"resolved": scenario.read(tiny, [])})
    with use_executor("local") as executor, (tmp_path / "lock").open("w") as lock:
        found = [worker._variables_for(job, "sim") for worker in [executor.make_worker(lock) for _ in range(3)]]
    assert [(each["CUDA_VISIBLE_DEVICES"], each.get(SHARE)) for each in found] == [
        ("0", "0.450"),
        ("1", None),
        ("0", "0.450"),
    ]
