"""The advice on CUDA packages, for installations that consist of their metadata."""

from __future__ import annotations

from importlib import metadata

import msgspec
import pytest

from psgdsim.real.doctor.examine import HostReport
from psgdsim.real.doctor.facts import collect_facts
from psgdsim.real.doctor.findings import diagnose
from psgdsim.real.launchers import cuda_packages, devices
from psgdsim.runs.gpu_check.checks import check_packages
from psgdsim.scenario.cluster.hosts import Host

FILES = {
    "nccl": "nvidia/nccl/lib/libnccl.so.2",
    "cudnn": "nvidia/cudnn/lib/libcudnn.so.9",
    "cublas": "nvidia/cublas/lib/libcublas.so.12",
}
MIXED = ["jax_cuda12_plugin", "jax-cuda12-pjrt", "nvidia-cublas-cu12"]
MIXED += [f"nvidia-{library}-cu{cuda}" for library in ("nccl", "cudnn") for cuda in (12, 13)]
CLASHING = ["nvidia-cudnn-cu12", "nvidia-cudnn-cu13", "nvidia-nccl-cu12", "nvidia-nccl-cu13"]
REPAIR = f'pip uninstall -y jax-cuda12-pjrt jax-cuda12-plugin {" ".join(CLASHING)} && pip install torch "jax[cuda13]"'


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that replaces the installed packages; `torch` is its CUDA version, or `cpu`."""

    def write(name, requirement=""):
        folder = tmp_path / f"{name.replace('-', '_')}-1.dist-info"
        folder.mkdir()
        (folder / "METADATA").write_text(f"Name: {name}\nVersion: 1\nRequires-Dist: filelock\n{requirement}")
        files = ["nvidia/__init__.py", *(file for library, file in FILES.items() if library in name)]
        (folder / "RECORD").write_text("".join(f"{file},,\n" for file in files))
        for file in files:
            (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / file).touch()

    def install(*names, torch=None):
        for name in names:
            write(name)
        if torch is not None:
            write(
                "torch", f'Requires-Dist: nvidia-nccl-cu{torch}==2.3; platform_system == "Linux"\n' * (torch != "cpu")
            )
        found = list(metadata.distributions(path=[str(tmp_path)]))
        monkeypatch.setattr(metadata, "distributions", lambda: found)

    return install


@pytest.mark.parametrize(("torch", "cuda"), [(None, 13), ("cpu", 13), (12, 12), (13, 13)])
def test_jax_is_advised_with_the_cuda_of_pytorch(install, torch, cuda):
    install(torch=torch)
    assert devices.advice_for_jax() == f'run `pip install "jax[cuda{cuda}]"`'


@pytest.mark.parametrize(("torch", "removal"), [(None, ""), ("cpu", "pip uninstall -y torch && ")])
def test_a_cpu_build_of_pytorch_is_removed_first(install, torch, removal):
    install(torch=torch)
    assert devices.advice_for_torch() == f'run `{removal}pip install "torch>=2.11" "jax[cuda13]"`'


def test_an_installed_jax_is_not_advised_again(install, monkeypatch):
    install("jax_cuda13_plugin")
    monkeypatch.setenv("JAX_PLATFORMS", "cpu")
    assert devices.advice_for_jax() == "unset JAX_PLATFORMS"
    monkeypatch.setenv("JAX_PLATFORMS", "cuda")
    assert "the driver" in devices.advice_for_jax()


def test_packages_with_libraries_of_their_own_do_not_clash(install):
    install("nvidia-cublas-cu12", "nvidia-nccl-cu13", "nvidia-cudnn-cu13", torch=13)
    assert cuda_packages.clashing_packages() == []
    assert check_packages().status == "works"


@pytest.mark.parametrize("num_gpus", [0, 2])
def test_doctor_finds_two_versions_in_one_folder(install, num_gpus):
    install(*MIXED, torch=13)
    facts = msgspec.structs.replace(collect_facts(), num_gpus=num_gpus)
    [found] = diagnose([HostReport(Host(name="a", address="a"), facts=facts)], facts, 0)
    assert found.what.startswith(f"{', '.join(CLASHING)} overwrite each other")
    assert (found.advice, found.is_serious) == (f"run `{REPAIR}` there", num_gpus > 0)
    assert check_packages()[1:] == ("fails", found.what, f"run `{REPAIR}`")


def test_a_repair_keeps_the_cuda_12_of_an_older_pytorch(install):
    install("jax-cuda13-plugin", "jax-cuda12-plugin", torch=12)
    assert (
        cuda_packages.repair_command(["a", "b"])
        == 'pip uninstall -y jax-cuda13-plugin a b && pip install torch "jax[cuda12]"'
    )
