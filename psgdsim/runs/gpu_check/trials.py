"""Short runs in fresh processes, so that a crash or a hang in a driver ends only one trial.

This module is also the entry point of each trial process.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.errors import PsgdsimError, first_line
from psgdsim.base.lazy import jax
from psgdsim.base.system import signals
from psgdsim.base.system.lifetime import end_with_parent
from psgdsim.base.system.processes import start_module
from psgdsim.base.types import Params
from psgdsim.models.pytorch.tensors import torch
from psgdsim.real.launchers.devices import device_environments
from psgdsim.runs.results import load_run

TIMEOUT: Final = 180.0
"""A run that takes longer is taken to hang [s]."""

WORLD_SIZE: Final = 2

_PLUGIN: Final = f"{__package__}.torch_models"
_COLLECTIVES_PLUGIN: Final = f"{__package__}.every_collective"

_FULL_PRECISION: Final = {"JAX_DEFAULT_MATMUL_PRECISION": "highest", "NVIDIA_TF32_OVERRIDE": "0"}
"""TF32 has three digits, and would hide a small error."""

_SCENARIO_FILE: Final = "scenario.yaml"
_RUN_FOLDER: Final = "run"
_UNUSABLE_DEVICE_EXIT: Final = 69


class GpuTrial(NamedTuple):
    """A short run.

    Attributes:
        library: the library that computes the model; `collectives` tests every collective instead of training.
        mode: `sim` or `real`.
        device: `cpu` or `cuda`.
        engine: the scenario's `real.collectives`.
    """

    library: Literal["jax", "PyTorch", "collectives"]
    mode: str
    device: str
    engine: str = "tcp"

    @property
    def trains(self) -> bool:
        """Whether the trial trains a model, to be compared with the CPU's."""
        return self.library != "collectives"

    @property
    def name(self) -> str:
        """The trial's name in the doctor's table."""
        if not self.trains:
            return f"all collectives on {self.engine}"
        mode = "simulation" if self.mode == "sim" else "real mode"
        suffix = "" if self.engine == "tcp" else f" on {self.engine}"
        return f"{self.library}, {mode}{suffix}"

    def scenario(self) -> dict[str, Any]:
        """Return the content of the trial's scenario file."""
        jax_keys = {"model": {"kind": "cnn", "kernel_size": 3, "hidden": [32], "activation": "tanh"}}
        torch_keys = {"model": {"kind": f"{_PLUGIN}.on_{self.device}"}, "plugins": [_PLUGIN]}
        ops_keys = {"strategy": {"kind": "every_collective"}, "plugins": [_COLLECTIVES_PLUGIN], "max_steps": 1}
        parts: dict[str, Any] = {"jax": jax_keys, "PyTorch": torch_keys, "collectives": jax_keys | ops_keys}
        return {
            "name": "gpu-check",
            "world_size": WORLD_SIZE,
            "batch_size": 16,
            "max_steps": 10,
            "data": {"kind": "digits"},
            "optimizer": {"kind": "sgd", "learning_rate": 0.1},
            "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us"},
            "strategy": {"kind": "all_reduce"},
            **parts[self.library],
            **({} if self.engine == "tcp" else {"real": {"collectives": self.engine}}),
        }


class UnusableDeviceError(PsgdsimError):
    """A trial has failed, and its library cannot use the trial's device."""


class TrainedParams(NamedTuple):
    """The final parameters of a trial, and the devices used for training."""

    params: Params
    devices: list[str]


def train(trial: GpuTrial, folder: Path) -> TrainedParams:
    """Run a trial in a new folder.

    Raises:
        PsgdsimError: the trial has failed, crashed or hung; the message has the cause.
    """
    folder.mkdir()
    (folder / _SCENARIO_FILE).write_text(json.dumps(trial.scenario()), encoding="utf-8")
    variables = _FULL_PRECISION | (device_environments(["cpu"], 1)[0] if trial.device == "cpu" else {})
    log = folder / "output.txt"
    with log.open("wb") as output:  # a pipe would stay open as long as any rank lives
        streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        code = _wait_or_kill(
            start_module(__name__, folder, trial.library, trial.mode, trial.device, variables=variables, **streams)
        )
    if code:
        kind = UnusableDeviceError if code == _UNUSABLE_DEVICE_EXIT else PsgdsimError
        raise kind(_failure_cause(code, log.read_text(encoding="utf-8", errors="replace")))
    run = load_run(folder / _RUN_FOLDER)
    return TrainedParams(run.params, sorted(set(run.summary["devices"])))


def _wait_or_kill(process: subprocess.Popen[str]) -> int:
    """Return the exit code of a process; a hung process is killed, which also ends its ranks."""
    try:
        return process.wait(TIMEOUT)
    except subprocess.TimeoutExpired:
        raise PsgdsimError(f"it has not ended after {TIMEOUT:g} s") from None
    finally:
        process.kill()
        process.wait()


def _failure_cause(code: int, output: str) -> str:
    """Return the last line of a failed run's output, with the fatal signal, if any."""
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    death = [f"killed by {signals.signal_name(-code)}"] if code < 0 else []
    return "; ".join([*death, *lines[-1:]]) or f"exit code {code}"


def _can_use_gpu(library: str) -> bool:
    try:
        if library == "PyTorch":
            return bool(torch.empty(0, device="cuda").is_cuda)
        return bool(jax.default_backend() != "cpu")
    except Exception:  # each backend has its own
        return False


def _main(folder: Path, library: str, mode: Any, device: str) -> None:
    from psgdsim.runs.run import run

    end_with_parent()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # or the check would wait for it after Ctrl-C
    try:
        run(folder / _SCENARIO_FILE, mode=mode, out=folder / _RUN_FOLDER, quiet=True)
    except PsgdsimError as error:
        code = 1 if device == "cpu" or _can_use_gpu(library) else _UNUSABLE_DEVICE_EXIT
        sys.stderr.write(f"{first_line(error)}\n")
        sys.exit(code)


if __name__ == "__main__":
    _main(Path(sys.argv[1]), *sys.argv[2:])
