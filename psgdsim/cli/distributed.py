"""`psgdsim run --distributed`: the processes that srun, mpirun or torchrun has started simulate one run together."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import Final

import typer

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.log import logger
from psgdsim.cli.launched import refuse_launched_script

OPEN_PORTS_WARNING: Final = (
    "--distributed: jax opens ports on all interfaces, without authentication or encryption; use it only in a trusted "
    "network"
)


def join(file: Path, mode: str, changes: list[str], out: Path | None, stack: contextlib.ExitStack) -> None:
    """Join the other processes. The first returns and writes the run folder; the others exit here after the run."""
    from psgdsim import scenario
    from psgdsim.real.launchers.devices import prepare, usable_gpus
    from psgdsim.real.launchers.external import find_group
    from psgdsim.real.net.tcp import format_address
    from psgdsim.runs import preflight
    from psgdsim.scenario.experiment import build
    from psgdsim.sim.run import run_sim
    from psgdsim.sim.values import processes

    if mode != "sim":
        raise ScenarioError("--distributed: expected --mode sim; in real mode each process is a rank without it")
    group = find_group(os.environ)
    if group is None:
        raise ScenarioError("--distributed: expected several processes of srun, mpirun or torchrun; this one is alone")
    refuse_launched_script(file, group.launcher)
    resolved = scenario.load(file, changes)
    preflight.check(resolved, "sim", out)  # fail early, before other processes wait for this one
    if group.rank == 0 and not group.is_local:
        logger.warning(OPEN_PORTS_WARNING)
    prepare(resolved, is_real=False)
    own_gpu = [group.local_rank] if 1 < group.local_size <= len(usable_gpus()) else None
    stack.enter_context(
        processes.process_group(format_address(group.host, group.port), group.rank, group.size, own_gpu)
    )
    if group.rank > 0:
        experiment = build(resolved, clock=time.perf_counter, is_timed=True)
        with contextlib.suppress(ScenarioError):  # the first process reports the error
            run_sim(experiment)
        raise typer.Exit
