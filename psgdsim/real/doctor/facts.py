"""The facts that a machine reports about itself. Nothing here initializes a device."""

from __future__ import annotations

import os
import platform
import socket
from contextlib import suppress
from importlib import metadata

import msgspec

from psgdsim._version import __version__
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.system import machine, signals
from psgdsim.base.system.limits import num_cores
from psgdsim.data.reading.files import search_folders
from psgdsim.data.vision.mnist import SYSTEM_FOLDERS
from psgdsim.real.launchers import cuda_packages
from psgdsim.real.launchers.devices import has_cuda, usable_gpus

LOAD_SECONDS = 5.0
"""Data that is still loading after this time is assumed to be present and large [s]."""

_LIBRARIES = ("jax", "jaxlib", "numpy")


class Facts(msgspec.Struct, tag=True):
    """The facts that a machine reports about itself.

    Attributes:
        machine: the host name.
        identity: a unique identifier of the machine.
        versions: the versions of psgdsim, Python and libraries, by name; missing libraries are left out.
        num_cores: CPU cores that this process may use.
        num_gpus: NVIDIA GPUs that this process may use.
        can_use_gpus: whether jax has the prerequisites for using the GPUs.
        datasets: data sets whose files are there.
        caller: the client address of the ssh connection; empty without ssh.
        own_address: the server address of that connection.
        gpus: CUDA's names of the GPUs.
        clashing: the CUDA packages that have overwritten each other's libraries.
        cuda_command: the command that repairs the clashing packages, or else installs jax with CUDA.
    """

    machine: str
    identity: str
    versions: dict[str, str]
    num_cores: int
    num_gpus: int
    can_use_gpus: bool
    datasets: list[str]
    caller: str = ""
    own_address: str = ""
    gpus: list[str] = []
    clashing: list[str] = []
    cuda_command: str = ""


def collect_facts() -> Facts:
    """Return the facts of this machine."""
    caller, _, own_address, *_ = [*os.environ.get("SSH_CONNECTION", "").split(), "", "", ""]
    clashing = cuda_packages.clashing_packages()
    return Facts(
        machine=socket.gethostname(),
        identity=machine.identity(),
        versions={"psgdsim": __version__, "Python": platform.python_version(), **_library_versions()},
        num_cores=num_cores(),
        num_gpus=len(usable_gpus()),
        can_use_gpus=has_cuda(),
        datasets=[name for name in SYSTEM_FOLDERS if _has_files(name)],
        caller=caller,
        own_address=own_address,
        gpus=usable_gpus(),
        clashing=clashing,
        cuda_command=cuda_packages.repair_command(clashing) if clashing else cuda_packages.jax_install_command(),
    )


def _library_versions() -> dict[str, str]:
    versions = {}
    for name in _LIBRARIES:
        with suppress(metadata.PackageNotFoundError):
            versions[name] = metadata.version(name)
    return versions


def _has_files(dataset: str) -> bool:
    return any(
        True for folder in search_folders(dataset, *SYSTEM_FOLDERS[dataset]) for _ in folder.glob("*-images-idx3-*")
    )


def scenario_load_error(text: str) -> str:
    """Return why a scenario cannot start on this machine (a plugin, a data file); empty on success."""
    from psgdsim import scenario
    from psgdsim.scenario.building.model import load_data
    from psgdsim.scenario.site_keys import has_differing_data

    try:
        resolved = scenario.loads(text)
        with signals.time_limit(LOAD_SECONDS):  # a thread that kept reading would distort the measurements
            if not (resolved.data.sites or has_differing_data(resolved)):  # an error would quote a site's samples
                load_data(resolved)
    except PsgdsimError as error:
        return str(error)
    return ""
