"""Spread the workers of a simulated PyTorch model over several GPUs, with a process for each.

A fork cannot use the GPUs of its parent, and threads would share the random generators. So each process builds the
scenario again, as a rank of a real run does, and sees one GPU. This module is also each process's entry point.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from functools import partial

from psgdsim import scenario
from psgdsim.base.output.log import logger, warn
from psgdsim.base.system.platforms import IS_LINUX
from psgdsim.base.system.processes import start_module
from psgdsim.base.xla import plugins
from psgdsim.models.host import PROCESSES_VARIABLE
from psgdsim.real.launchers.devices import visible_gpus
from psgdsim.runs.importing import why_not_importable
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.reading.objects import scenario_objects
from psgdsim.scenario.reading.user_parts import with_all_plugins
from psgdsim.sim.values.fork_pool import requested_processes
from psgdsim.sim.values.fork_worker import serve


def enable_gpu_processes(experiment: Experiment) -> None:
    """Let a simulation start processes for a model on a GPU, if `PSGDSIM_TORCH_PROCESSES` asks for several."""
    host = experiment.task.model.host
    if not IS_LINUX or host is None or not host.device.startswith("cuda") or not (gpus := visible_gpus()):
        return
    requested = requested_processes()
    need = "" if plugins.default_platform() == "cpu" else " with JAX_PLATFORMS=cpu"
    if requested is None and len(gpus) > 1:
        logger.info(f"model: one of {len(gpus)} GPUs computes; {PROCESSES_VARIABLE}={len(gpus)}{need} uses all")
    if requested is None or requested == 1:
        return
    if need:
        warn("device-choice", f"model: {PROCESSES_VARIABLE} works only{need}; one GPU computes")
        return
    if (reason := why_not_importable(scenario_objects(experiment.scenario), [experiment.scenario])) is not None:
        warn("device-choice", f"model: {PROCESSES_VARIABLE} needs other processes, but {reason}; one GPU computes")
        return
    logger.info(f"model: up to {requested} processes compute, on the GPUs {', '.join(gpus[:requested])}")
    host.start_process = partial(_start_process, scenario.dump(with_all_plugins(experiment.scenario)), gpus)


def _start_process(text: str, gpus: Sequence[str], number: int, files: Sequence[int]) -> subprocess.Popen[str]:
    variables = {"CUDA_VISIBLE_DEVICES": gpus[number % len(gpus)], "JAX_PLATFORMS": "cpu"}
    process = start_module(__name__, *files, variables=variables, pass_fds=files, stdout=None, process_group=0)
    assert process.stdin is not None
    with process.stdin:
        process.stdin.write(text)
    return process


def _main() -> None:
    host = build(scenario.loads(sys.stdin.read()), is_timed=False).task.model.host
    assert host is not None
    serve(host.compute, [int(file) for file in sys.argv[1:]])


if __name__ == "__main__":
    _main()
