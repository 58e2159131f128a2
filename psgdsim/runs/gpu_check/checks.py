"""The list of GPU trials, and the comparison of their results with the CPU's."""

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
from psgdsim.runs.gpu_check.trials import WORLD_SIZE, Trained, Trial, train

TOLERANCE: Final = 1e-3
"""The largest difference from the CPU that rounding explains, relative to the largest parameter."""

MAX_AT_ONCE: Final = 4


class Verdict(NamedTuple):
    """The result of one check.

    Attributes:
        name: what was checked.
        status: its result in one word.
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


def check_packages() -> Verdict:
    """Check that no CUDA packages have overwritten each other."""
    clashing = cuda_packages.clashing()
    if not clashing:
        return Verdict("CUDA packages", "works", "none overwrites another")
    advice = f"run `{cuda_packages.repair(clashing)}`"
    return Verdict("CUDA packages", "fails", cuda_packages.describe_clash(clashing), advice)


def trials_on(device: str, engine: str) -> list[Trial]:
    """Return the trials of both libraries: simulated, in real mode, and with an engine; then the collectives."""
    ways = dict.fromkeys([("sim", "tcp"), ("real", "tcp"), ("real", engine)])
    models = [Trial(library, mode, device, each) for mode, each in ways for library in ("jax", "PyTorch")]
    return [*models, Trial("collectives", "real", device, engine)]


def check_trials(trials: list[Trial], num_gpus: int) -> Iterator[Verdict]:
    """Run trials side by side, and yield their verdicts in order.

    A simulation on the CPU is the reference for all of a library's trials, because real mode has the same bits there.
    """
    skipped = {trial: verdict for trial in trials if (verdict := _skipped(trial, num_gpus))}
    with tempfile.TemporaryDirectory(prefix="psgdsim-") as folder:
        pool = ThreadPoolExecutor(min(MAX_AT_ONCE, num_cores()))
        try:
            wanted = [each for trial in trials if trial not in skipped for each in (_reference(trial), trial)]
            runs = {each: pool.submit(train, each, Path(folder, "-".join(each))) for each in dict.fromkeys(wanted)}
            for trial in trials:
                yield skipped.get(trial) or _verdict(trial, runs[trial], runs[_reference(trial)])
        finally:
            pool.shutdown(cancel_futures=True)


def _reference(trial: Trial) -> Trial:
    return Trial(trial.library, "sim", "cpu") if trial.trains else trial


def _name(trial: Trial) -> str:
    if not trial.trains:
        return f"all collectives on {trial.engine}"
    mode = "simulation" if trial.mode == "sim" else "real mode"
    suffix = "" if trial.engine == "tcp" else f" on {trial.engine}"
    return f"{trial.library}, {mode}{suffix}"


def _skipped(trial: Trial, num_gpus: int) -> Verdict | None:
    needs_torch = trial.library == "PyTorch" or trial.engine != "tcp"
    if needs_torch and importlib.util.find_spec("torch") is None:
        return Verdict(_name(trial), "skipped", "PyTorch is not installed", devices.advice_for_torch())
    if trial.engine == "nccl" and num_gpus < WORLD_SIZE:
        return Verdict(_name(trial), "skipped", f"NCCL needs a GPU for each of {WORLD_SIZE} ranks; there is {num_gpus}")
    return None


def _verdict(trial: Trial, run: Future[Trained], reference: Future[Trained]) -> Verdict:
    try:
        expected = reference.result() if trial.trains else None
    except PsgdsimError as error:
        return Verdict(_name(trial), "fails", f"even on the CPU: {error}", "install psgdsim in a new environment")
    try:
        return compare(trial, run.result(), expected)
    except PsgdsimError as error:
        return Verdict(_name(trial), "fails", str(error), _advice(trial, str(error)))


def compare(trial: Trial, found: Trained, expected: Trained | None) -> Verdict:
    """Return the verdict on a trial that has completed; one without a reference has checked its own results."""
    if trial.device != "cpu" and "cpu" in found.devices:
        return Verdict(_name(trial), "fails", "it has computed on the CPU", _advice(trial, "jax cannot use"))
    where = ", ".join(found.devices)
    if expected is None:
        return Verdict(_name(trial), "works", f"on {where}, exact at odd lengths")
    difference = _difference(found.params, expected.params)
    if difference <= TOLERANCE:
        return Verdict(_name(trial), "works", f"on {where}, within {difference:.1g} of the CPU")
    advice = f"expected at most {TOLERANCE:g}; do not trust such runs, and try another GPU or driver"
    return Verdict(_name(trial), "differs", f"by {difference:.2g} from the CPU, on {where}", advice)


def _difference(params: Params, expected: Params) -> float:
    """Return the largest difference relative to the largest expected parameter; NaN if a parameter is."""
    one, other = (np.concatenate([np.ravel(leaf) for leaf in jax.tree.leaves(each)]) for each in (params, expected))
    return float(np.abs(one - other).max() / np.abs(other).max())


def _advice(trial: Trial, cause: str) -> str:
    """Return the likeliest fix for a trial that has failed."""
    if cuda_packages.clashing():
        return "repair the CUDA packages first"
    if "jax cannot use" in cause:
        return devices.advice_for_jax()
    if "PyTorch cannot use" in cause:
        return devices.advice_for_torch()
    if trial.engine == "nccl":
        return "NCCL_DEBUG=INFO makes NCCL say more; real.collectives: tcp does without it"
    return "check with nvidia-smi that the GPU has free memory, and that the driver fits the packages' CUDA version"
