"""The CUDA packages of jax and PyTorch: find packages to install, and installed packages that clash.

NVIDIA's packages of NCCL, cuDNN and NVSHMEM have the CUDA version in the package name, but not in the folder name. pip
installs both versions without a warning, and the files of the later install win.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from importlib import metadata
from typing import Final

DEFAULT_CUDA: Final = "13"
"""The CUDA version of PyTorch's default build, since PyTorch 2.11."""

_VERSIONED: Final = re.compile(r"nvidia-[a-z-]+-cu(\d+)")


def _installed_packages() -> dict[str, metadata.Distribution]:
    """Return the installed packages by normalized name; among duplicates, the package that Python imports."""
    packages = reversed(list(metadata.distributions()))
    return {str(package.name).lower().replace("_", "-"): package for package in packages}


def jax_plugin_packages() -> list[str]:
    """Return the installed packages of jax's CUDA plugins."""
    return sorted(name for name in _installed_packages() if name.startswith("jax-cuda"))


def torch_cuda_version() -> str | None:
    """Return the major CUDA version of the installed PyTorch; None without PyTorch, or for a CPU build."""
    torch = _installed_packages().get("torch")
    requirements = [] if torch is None else torch.requires or []
    return next((match[1] for match in map(_VERSIONED.match, requirements) if match), None)


def jax_install_command() -> str:
    """Return the command that installs jax for the CUDA version that PyTorch has, or would get."""
    return f'pip install "jax[cuda{torch_cuda_version() or DEFAULT_CUDA}]"'


def torch_install_command() -> str:
    """Return the command that installs PyTorch with CUDA, in place of a CPU build."""
    removal = "pip uninstall -y torch && " if "torch" in _installed_packages() else ""
    return f'{removal}pip install "torch>=2.11" "jax[cuda{DEFAULT_CUDA}]"'


def clashing_packages() -> list[str]:
    """Return the NVIDIA packages that have written a library to the same file as another one."""
    owners = defaultdict(set)
    for name, package in _installed_packages().items():
        if _VERSIONED.fullmatch(name):
            for file in package.files or ():
                if ".so" in file.suffixes:
                    owners[str(package.locate_file(file))].add(name)
    return sorted({name for names in owners.values() if len(names) > 1 for name in names})


def describe_clash(packages: Sequence[str]) -> str:
    """Describe the problem with the packages that `clashing_packages` has found."""
    return f"{', '.join(packages)} overwrite each other, so jax or PyTorch gets the libraries of another CUDA version"


def repair_command(packages: Sequence[str]) -> str:
    """Return the command that leaves only PyTorch's CUDA version of the clashing packages.

    All clashing packages are removed first, because removing one version also deletes the files of the other.
    """
    cuda = torch_cuda_version()
    prefix = f"jax-cuda{cuda or DEFAULT_CUDA}-"
    plugins = [name for name in jax_plugin_packages() if not name.startswith(prefix)]
    wanted = f'"jax[cuda{DEFAULT_CUDA}]"' if cuda is None else f'torch "jax[cuda{cuda}]"'
    return f"pip uninstall -y {' '.join([*plugins, *packages])} && pip install {wanted}"
