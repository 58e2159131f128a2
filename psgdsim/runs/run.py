"""The entry point for both modes: run a scenario and write a run folder."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

from psgdsim import scenario
from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.base.output.log import logger
from psgdsim.base.system.streams import occupy_standard_streams
from psgdsim.base.xla.heap import keep_freed_memory
from psgdsim.core.trace import ProgressCallback
from psgdsim.models.base import Model
from psgdsim.runs import fork_guard, preflight
from psgdsim.runs.console import console
from psgdsim.runs.execute import execute, prepare
from psgdsim.runs.folder import RunStart
from psgdsim.runs.importing import require_importable, require_unchanged_modules
from psgdsim.runs.results import StoredRun
from psgdsim.runs.tracking.background import track_in_background
from psgdsim.runs.tracking.trackers import check as check_trackers
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.objects import DataOrSamples, SourceWithObjects, scenario_objects
from psgdsim.scenario.reading.overrides import Overrides, to_assignments


@pins_digests
def run(
    source: Scenario | Mapping[str, Any] | str | os.PathLike[str],
    *,
    model: Model | None = None,
    data: DataOrSamples | None = None,
    mode: Mode = "sim",
    out: str | os.PathLike[str] | None = None,
    overrides: Overrides = (),
    seed: int | None = None,
    quiet: bool = False,
    progress: ProgressCallback | bool | None = None,
    announce: Callable[[str], None] | None = None,
    stage: Callable[[str], None] | None = None,
    track: str | Sequence[str] = (),
    hosts: str | os.PathLike[str] | HostsFile | None = None,
    check: bool = True,
    reuse: bool = True,
) -> StoredRun:
    """Run a scenario and write its run folder.

    Args:
        source: a scenario, the path of a scenario file, or a mapping with a file's content.
        model: takes the place of the scenario's model, whose `weights`, `trainable` and `lora` stay. Real mode needs
            a model that other processes can import: a top-level name of a module, or of a script with a `__main__`
            guard.
        data: likewise for the scenario's data, whose `partition` stays. It may also be arrays `(X, y)`, a pandas data
            frame with its target as `(frame, "column")` or `(frame, y)`, or two such pairs, to train and to test.
            These are saved in `runs/data`, and read as a `table`, or as `images` if `X` has more than two axes.
        mode: `sim`, simulated; `real`, as processes connected by TCP.
        out: the run folder; by default a new folder, `runs/NAME-MODE-TIMESTAMP`. No file is ever overwritten.
        overrides: changes of settings, such as `{"strategy.redundancy": 3}` or `["strategy.redundancy=3"]`.
        seed: replaces the scenario's seed.
        quiet: whether to show nothing; by default messages and warnings go to standard error.
        progress: whether to show a line of progress, by default on a terminal and in a notebook; or a function
            `progress(time, step, last_step, loss, nbytes)`, called after every step of the first counting rank.
        announce: a function that gets the messages instead of standard error, and the run folder if `out` is not given.
        stage: called with the name of each stage, such as `compiling`.
        track: experiment trackers to feed during the run: `tensorboard`, `mlflow`, `wandb`, or a list of such names.
        hosts: a file with the machines on which the ranks of real mode are started by ssh; by default this machine.
        check: whether to raise an error if the run fails; the run folder is written either way. A signal always raises.
        reuse: whether to return the completed simulation in `out`, if the fingerprints match. With the user's code, the
            first updates and a small evaluation are repeated after the run, and must come out the same at a reuse.
            With `reuse`, an interrupted or failed run in `out` moves to `OUT-unfinished`, and the run starts again.
            So does a simulation from before a corrected result, which moves to `OUT-outdated`.

    Returns:
        The run, read from its folder.

    Raises:
        ScenarioError: the scenario is not valid, or needs emulation in real mode; nothing was started or written.
        PsgdsimError: the run failed.
        KeyboardInterrupt: Ctrl-C has stopped the run; see `Interrupted`, also for SIGTERM.

    Example:
        >>> import psgdsim, tempfile
        >>> tiny = {"name": "tiny", "world_size": 2, "batch_size": 1, "max_steps": 3,
        ...         "model": {"kind": "quadratic", "dim": 2}, "data": {"kind": "none"},
        ...         "optimizer": {"kind": "sgd", "learning_rate": 0.1}, "strategy": {"kind": "all_reduce"},
        ...         "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us"}}
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     psgdsim.run(tiny, out=folder + "/run").summary["steps"]
        3
    """
    if mode not in ("sim", "real"):
        raise PsgdsimError(f"mode: expected 'sim' or 'real'; got {mode!r}")
    if mode == "sim":
        keep_freed_memory(keeps_large=False)  # before the run's first thread
    changes = [*to_assignments(overrides), *([] if seed is None else [f"seed={seed}"])]
    with console(quiet=quiet, announce=announce, progress=progress, stage=stage) as callbacks:
        full_source = SourceWithObjects.of_call(source, model, data)
        resolved, written = scenario.read_as_written(full_source, changes)
        full_source.log_interpretations()
        trackers = check_trackers(track)
        if reuse and out is not None and (finished := _reuse_or_clear(resolved, mode, Path(out), hosts)):
            if track:
                logger.info("a reused run is not sent to trackers; with another out=, it runs again and is tracked")
            return raise_if_failed(replace(finished, _objects=scenario_objects(resolved)), check=check)
        folder, machines = preflight.check(resolved, mode, out, hosts)
        _prepare_for_children(resolved, mode)
        start = RunStart(written, warnings=tuple(full_source.notes))

        def run_here() -> StoredRun:
            with prepare(resolved, mode, start, machines, callbacks.stage) as prepared:
                return execute(prepared, folder, start, callbacks.progress, is_named=out is not None)

        is_delegated = mode == "sim" and fork_guard.is_needed()  # to another process, which claims the folder
        claim = nullcontext() if is_delegated else preflight.claim_run_folder(folder)
        with claim, track_in_background(folder, trackers):
            if is_delegated:
                result = fork_guard.simulate(resolved, start, folder, callbacks.progress, callbacks.stage)
            elif reuse and mode == "sim" and out is not None:
                from psgdsim.runs.reuse import run_with_probe

                result = run_with_probe(resolved, run_here)
            else:
                result = run_here()
    return raise_if_failed(replace(result, _objects=scenario_objects(resolved)), check=check)


def _reuse_or_clear(
    resolved: Scenario, mode: Mode, out: Path, hosts: str | os.PathLike[str] | HostsFile | None
) -> StoredRun | None:
    """Return the finished simulation in a folder if it can be reused; move an outdated or unfinished run aside."""
    from psgdsim.runs import reuse

    may_reuse = mode == "sim" and hosts is None
    if may_reuse and (finished := reuse.finished_run(resolved, out)):
        return finished
    if may_reuse and (outdated := reuse.outdated_run(resolved, out)):
        preflight.check(resolved, mode, None, hosts)  # a call that is refused must move nothing
        reuse.move_outdated_aside(outdated)
    if reuse.unfinished_run(out):
        preflight.check(resolved, mode, None, hosts)
        reuse.move_attempt_aside(out)
    return None


def _prepare_for_children(resolved: Scenario, mode: Mode) -> None:
    """Ensure that child processes get valid standard streams, and can import the scenario's objects."""
    occupy_standard_streams()
    if mode == "real":
        require_importable(scenario_objects(resolved), [resolved], "real mode")
        if resolved.real.processes == "local":
            require_unchanged_modules(resolved, "real mode")
    elif fork_guard.is_needed():
        need = "a run in a fork that has used jax"
        require_importable(scenario_objects(resolved), [resolved], need)
        require_unchanged_modules(resolved, need)


def raise_if_failed(result: StoredRun, *, check: bool) -> StoredRun:
    """Return a result, or raise the run's error: always after a signal, and otherwise if `check` is set."""
    error = result.error
    if isinstance(error, Interrupted):
        error.run = result
    elif error is None or not check:
        return result
    error.add_note(f"partial results are in {result.folder}")
    raise error
