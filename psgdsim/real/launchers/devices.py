"""The environment of every compute process: GPU assignment, memory share and deterministic kernels.

jax reads these variables once, at backend initialization.
"""

from __future__ import annotations

import itertools
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.xla import plugins
from psgdsim.real.launchers import cuda_packages

if TYPE_CHECKING:
    from psgdsim.models.base import Model
    from psgdsim.scenario import Scenario

MEMORY_SHARE: Final = 0.9
"""The fraction of a GPU's memory that all processes on the GPU may use together."""

DEVICE_VARIABLE: Final = "PSGDSIM_DEVICE"
"""Names the environment variable with the GPU that a rank must compute on; empty if the CPU is no error."""

NO_AUTOTUNE_FLAG: Final = "--xla_gpu_autotune_level=0"
"""Without this flag, each process times several kernels and takes the fastest, so processes may round differently."""

DETERMINISTIC_OPS_FLAG: Final = "--xla_gpu_exclude_nondeterministic_ops=true"
"""Without this flag, some kernels add in another order each time."""

_SHARE_VARIABLES: Final = ("XLA_CLIENT_MEM_FRACTION", "XLA_PYTHON_CLIENT_MEM_FRACTION")
"""The current name and the deprecated one; jaxlib turns CUDA off if both are set."""

_GPU_FILE: Final = re.compile(r"nvidia\d+")
_GPU_NAME: Final = re.compile(r"\d+|(?:GPU|MIG)-.+")
_SMI_TIMEOUT: Final = 20


def device_environments(
    devices: Sequence[str] | None, num_processes: int, flags: Sequence[str] = ()
) -> list[dict[str, str]]:
    """Return the variables to add to the environment of each process of this machine; the user's own values stay.

    Args:
        devices: the devices to use, in turn: `cpu`, `cuda:0`, ...; empty for all GPUs; None if a launcher or the user
            has chosen each process's device.
        num_processes: how many processes compute on this machine.
        flags: XLA flags for processes on a GPU (see `kernel_flags`).

    Raises:
        PsgdsimError: a GPU that is asked for does not exist.
    """
    available = usable_gpus()
    common = _common_variables(flags if available else ())
    names = [None if device == "cpu" else _resolve_gpu(device, available) for device in devices or ()]
    candidates: Sequence[str | None] = names or available
    if devices is None or not candidates:
        return [dict(common) for _ in range(num_processes)]
    chosen = [candidates[i % len(candidates)] for i in range(num_processes)]
    num_sharing = Counter(chosen)
    is_required = bool(devices) or "CUDA_VISIBLE_DEVICES" in os.environ or has_cuda()
    return [common | _device_variables(name, num_sharing[name], is_required=is_required) for name in chosen]


def _common_variables(flags: Sequence[str]) -> dict[str, str]:
    xla_flags, platforms = os.environ.get("XLA_FLAGS", ""), os.environ.get("JAX_PLATFORMS", "")
    variables = {"XLA_PYTHON_CLIENT_PREALLOCATE": os.environ.get("XLA_PYTHON_CLIENT_PREALLOCATE", "false")}
    missing = [flag for flag in flags if flag.partition("=")[0] not in xla_flags]
    if missing and (xla_flags.strip() or "--").startswith("--"):  # anything else is the name of a file of flags
        variables["XLA_FLAGS"] = " ".join([xla_flags, *missing]).strip()
    if platforms and "cpu" not in platforms.split(","):  # streamed data reaches a GPU through callbacks on the CPU
        variables["JAX_PLATFORMS"] = f"{platforms},cpu"
    return variables


def _resolve_gpu(device: str, available: Sequence[str]) -> str:
    """Return CUDA's name of `cuda:N`: the visible GPU with that number, or else the N-th visible one."""
    number = device.partition(":")[2]
    if number in available:
        return number
    if int(number) < len(available):
        return available[int(number)]
    valid = [f"cuda:{name if name.isdecimal() else i}" for i, name in enumerate(available)]
    raise PsgdsimError(f"no {device} there ({name_hint(device, valid)}); see devices in the hosts file")


def _device_variables(gpu: str | None, num_sharing: int, *, is_required: bool) -> dict[str, str]:
    if gpu is None:  # jax's CUDA plugin is loaded anyway, and its version check prints an error if it sees no GPU
        return {"JAX_PLATFORMS": "cpu", "CUDA_VISIBLE_DEVICES": "", "JAX_SKIP_CUDA_CONSTRAINTS_CHECK": "1"}
    variables = {"CUDA_VISIBLE_DEVICES": gpu, DEVICE_VARIABLE: f"cuda:{gpu}" if is_required else ""}
    if num_sharing > 1 and not any(os.environ.get(name) for name in _SHARE_VARIABLES):
        variables[_SHARE_VARIABLES[0]] = f"{MEMORY_SHARE / num_sharing:.3f}"
    return variables


def kernel_flags(scenario: Scenario, *, is_real: bool) -> list[str]:
    """Return the XLA flags for bitwise-equal results on GPUs, if required by the scenario."""
    strategy, real = scenario.strategy.build(), scenario.real
    if strategy.models.is_bitwise or (is_real and (real.replicas == "exact" or real.record is not None)):
        return [NO_AUTOTUNE_FLAG, DETERMINISTIC_OPS_FLAG]
    return []


def prepare(scenario: Scenario, *, is_real: bool) -> None:
    """Set up this process for a scenario; has no effect after jax's first computation."""
    apply(device_environments(None, 1, kernel_flags(scenario, is_real=is_real))[0])


def apply(variables: Mapping[str, str | None]) -> None:
    """Change the environment of this process, in which jax may have been imported already; None removes a variable."""
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    jax: Any = sys.modules.get("jax")
    if jax is not None and "JAX_PLATFORMS" in variables:  # jax reads this one when it is imported
        jax.config.update("jax_platforms", variables["JAX_PLATFORMS"])


def check(backend: str) -> None:
    """Raise `PsgdsimError` if this process was given a GPU and jax computes on the CPU."""
    device = os.environ.get(DEVICE_VARIABLE)
    if device is None and "CUDA_VISIBLE_DEVICES" in os.environ:
        device = next((f"cuda:{name}" for name in usable_gpus()), None)
    if device and backend == "cpu":
        advice = (
            "see jax's error in the rank's output" if has_cuda() else f"run `{cuda_packages.jax_install_command()}`"
        )
        raise PsgdsimError(
            f"jax cannot use {device} here and takes the cpu: {advice}; to compute on the CPU, set JAX_PLATFORMS=cpu"
        )


def has_cuda() -> bool:
    """Return whether jax's CUDA plugin is installed."""
    return bool(cuda_packages.jax_plugin_packages())


def mixed_device_warnings(model: Model) -> list[str]:
    """Return a warning if only one of PyTorch and jax computes on a GPU."""
    if model.host is None or model.own_round is not None:  # such a round has its optimizer in PyTorch
        return []
    device = model.host.device
    copies = "so the optimizer runs there, and the whole model is copied both ways for each call of PyTorch"
    if device.startswith("cuda") and plugins.default_platform() == "cpu":
        return [f"model: PyTorch computes on {device}, but jax on the CPU, {copies}: {advice_for_jax()}"]
    if device == "cpu" and plugins.default_platform() == "gpu":
        advice = f"{advice_for_torch()}; to compute on the CPU alone, set JAX_PLATFORMS=cpu"
        return [f"model: PyTorch computes on the CPU, but jax on a GPU, {copies}: {advice}"]
    return []


def advice_for_jax() -> str:
    """Return advice for when jax computes on the CPU of a machine with a GPU."""
    if not has_cuda():
        return f"run `{cuda_packages.jax_install_command()}`"
    if not _wants_gpus():
        return "unset JAX_PLATFORMS"
    return "check with nvidia-smi that the driver fits jax's CUDA version"


def advice_for_torch() -> str:
    """Return advice for when PyTorch computes on the CPU of a machine with a GPU."""
    if cuda_packages.torch_cuda_version() is None:
        return f"run `{cuda_packages.torch_install_command()}`"
    return "check the model's device, and with nvidia-smi that the driver fits PyTorch's CUDA version"


def usable_gpus() -> list[str]:
    """Return CUDA's names of the GPUs that this process may use, without starting any."""
    return visible_gpus() if _wants_gpus() else []


def _wants_gpus() -> bool:
    """Return whether the environment lets jax take a GPU."""
    platforms = os.environ.get("JAX_PLATFORMS") or os.environ.get("JAX_PLATFORM_NAME") or "cuda"
    return platforms.split(",")[0].strip().lower() in ("cuda", "gpu", "rocm")


def visible_gpus() -> list[str]:
    """Like `usable_gpus`, whatever jax is told to use."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    if visible is not None:  # CUDA stops at the first invalid name, such as -1 or Slurm's NoDevFiles
        return list(itertools.takewhile(_GPU_NAME.fullmatch, map(str.strip, visible.split(","))))
    # CUDA numbers the GPUs that it can open from 0; in a container the files keep the host's numbers.
    files = [path for path in Path("/dev").glob("nvidia*") if _GPU_FILE.fullmatch(path.name)]
    num = sum(os.access(path, os.R_OK | os.W_OK) for path in files) if files else _count_gpus_by_smi()
    return [str(number) for number in range(num)]


def _count_gpus_by_smi() -> int:
    """Count the GPUs of a system without device files, such as WSL2."""
    program = shutil.which("nvidia-smi")
    if program is None:
        return 0
    try:
        listed = subprocess.run([program, "-L"], capture_output=True, check=True, timeout=_SMI_TIMEOUT)  # noqa: S603
    except (OSError, subprocess.SubprocessError):
        return 0
    return sum(line.startswith(b"GPU ") for line in listed.stdout.splitlines())
