"""The list of GPU trials, and the comparison of GPU results with CPU results."""

from __future__ import annotations

import importlib.util
import tempfile
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final, Literal, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import jax, np
from psgdsim.base.system.limits import num_cores
from psgdsim.base.types import Params
from psgdsim.real.launchers import cuda_packages, devices
from psgdsim.runs.gpu_check.trials import WORLD_SIZE, GpuTrial, TrainedParams, UnusableDeviceError, train

TOLERANCE: Final = 1e-3
"""The largest difference from the CPU that rounding explains, relative to the largest parameter."""

MAX_PARALLEL_TRIALS: Final = 4


class GpuCheckResult(NamedTuple):
    """The result of one check.

    Attributes:
        name: the name of the check.
        status: the result in one word.
        detail: the devices and the difference from the CPU, or else the cause.
        advice: the fix; empty if there is nothing to do.
    """

    name: str
    status: Literal["works", "differs", "fails", "skipped"]
    detail: str
    advice: str = ""

    @property
    def is_problem(self) -> bool:
        """Whether the check was made, and has not passed."""
        return self.status in ("differs", "fails")


def check_packages() -> GpuCheckResult:
    """Check that no CUDA packages have overwritten each other."""
    clashing = cuda_packages.clashing_packages()
    if not clashing:
        return GpuCheckResult("CUDA packages", "works", "none overwrites another")
    advice = f"run `{cuda_packages.repair_command(clashing)}`"
    return GpuCheckResult("CUDA packages", "fails", cuda_packages.describe_clash(clashing), advice)


def device_trials(device: str, engine: str) -> list[GpuTrial]:
    """Return the trials of both libraries: simulated, in real mode, and with an engine; then the collectives."""
    setups = dict.fromkeys([("sim", "tcp"), ("real", "tcp"), ("real", engine)])
    models = [GpuTrial(library, mode, device, backend) for mode, backend in setups for library in ("jax", "PyTorch")]
    return [*models, GpuTrial("collectives", "real", device, engine)]


def check_trials(trials: list[GpuTrial], num_gpus: int) -> Iterator[GpuCheckResult]:
    """Run trials in parallel, and yield the results in order.

    A simulation on the CPU is the reference for all of a library's trials, because real mode has the same bits there.
    """
    skipped = {trial: verdict for trial in trials if (verdict := _skip_result(trial, num_gpus))}
    with tempfile.TemporaryDirectory(prefix="psgdsim-") as folder:
        pool = ThreadPoolExecutor(min(MAX_PARALLEL_TRIALS, num_cores()))
        try:
            wanted = [needed for trial in trials if trial not in skipped for needed in (_reference_trial(trial), trial)]
            runs = {
                needed: pool.submit(train, needed, Path(folder, "-".join(needed))) for needed in dict.fromkeys(wanted)
            }
            for trial in trials:
                yield skipped.get(trial) or _trial_result(trial, runs[trial], runs[_reference_trial(trial)])
        finally:
            pool.shutdown(cancel_futures=True)


def _reference_trial(trial: GpuTrial) -> GpuTrial:
    return GpuTrial(trial.library, "sim", "cpu") if trial.trains else trial


def _skip_result(trial: GpuTrial, num_gpus: int) -> GpuCheckResult | None:
    needs_torch = trial.library == "PyTorch" or trial.engine != "tcp"
    if needs_torch and importlib.util.find_spec("torch") is None:
        return GpuCheckResult(trial.name, "skipped", "PyTorch is not installed", devices.advice_for_torch())
    if trial.engine == "nccl" and num_gpus < WORLD_SIZE:
        return GpuCheckResult(
            trial.name, "skipped", f"NCCL needs a GPU for each of {WORLD_SIZE} ranks; there is {num_gpus}"
        )
    return None


def _trial_result(trial: GpuTrial, run: Future[TrainedParams], reference: Future[TrainedParams]) -> GpuCheckResult:
    try:
        expected = reference.result() if trial.trains else None
    except PsgdsimError as error:
        return GpuCheckResult(trial.name, "fails", f"even on the CPU: {error}", "install psgdsim in a new environment")
    try:
        return compare(trial, run.result(), expected)
    except PsgdsimError as error:
        library = trial.library if isinstance(error, UnusableDeviceError) else None
        return GpuCheckResult(trial.name, "fails", str(error), _failure_advice(trial, library))


def compare(trial: GpuTrial, actual: TrainedParams, expected: TrainedParams | None) -> GpuCheckResult:
    """Return the result of a completed trial; a trial without a reference is self-checking."""
    if trial.device != "cpu" and "cpu" in actual.devices:
        return GpuCheckResult(trial.name, "fails", "it has computed on the CPU", _failure_advice(trial, "jax"))
    where = ", ".join(actual.devices)
    if expected is None:
        return GpuCheckResult(trial.name, "works", f"on {where}, exact at odd lengths")
    difference = _relative_difference(actual.params, expected.params)
    if difference <= TOLERANCE:
        return GpuCheckResult(trial.name, "works", f"on {where}, within {difference:.1g} of the CPU")
    advice = f"expected at most {TOLERANCE:g}; do not trust such runs, and try another GPU or driver"
    return GpuCheckResult(trial.name, "differs", f"by {difference:.2g} from the CPU, on {where}", advice)


def _relative_difference(params: Params, expected: Params) -> float:
    """Return the largest difference relative to the largest expected parameter; NaN if a parameter is."""
    actual, reference = (
        np.concatenate([np.ravel(leaf) for leaf in jax.tree.leaves(tree)]) for tree in (params, expected)
    )
    return float(np.abs(actual - reference).max() / np.abs(reference).max())


def _failure_advice(trial: GpuTrial, library_without_gpu: str | None) -> str:
    """Return the likeliest fix for a trial that has failed."""
    if cuda_packages.clashing_packages():
        return "repair the CUDA packages first"
    if library_without_gpu is not None:
        return devices.advice_for_torch() if library_without_gpu == "PyTorch" else devices.advice_for_jax()
    if trial.engine == "nccl":
        return "NCCL_DEBUG=INFO makes NCCL say more; real.collectives: tcp does without it"
    return "check with nvidia-smi that the GPU has free memory, and that the driver fits the packages' CUDA version"
