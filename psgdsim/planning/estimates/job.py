"""The job that all rows of an estimate share, from options or from a scenario."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from psgdsim.data.synthetic import MAX_SAMPLES
from psgdsim.planning.estimates.arguments import argument_error
from psgdsim.planning.estimates.cluster import GpuCluster
from psgdsim.planning.estimates.models import EstimateModel, sized_model_of_task
from psgdsim.planning.estimates.stragglers import RandomStragglers
from psgdsim.planning.estimates.work import WorkOptions, read_work
from psgdsim.planning.sites import island_size
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.flops import tokens_per_step
from psgdsim.scenario.building.network import MIN_WAN_LATENCY
from psgdsim.scenario.examples import examples
from psgdsim.scenario.experiment import Experiment, build, build_network
from psgdsim.scenario.load import Source, read_with_data
from psgdsim.scenario.schema import TIME_KEYS
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.yaml.writer import write_flow

_COPIED_KEYS: Final = (TIME_KEYS - {"changes"}) | {
    *("name", "seed", "world_size", "model", "batch_size", "global_batch_size", "optimizer", "strategy", "codec"),
    *("data", "plugins", "execution"),
}
_DISTURBANCES: Final = ("faults", "changes", "checkpoint")
_HARDWARE_KEYS: Final = ("hosts", "topology", "network")


@dataclass(frozen=True)
class EstimateJob:
    """A model without values, and the machines that train it.

    Attributes:
        title: a short description.
        keys: the job's scenario, as plain data.
        tokens: the tokens per step on all workers; None if the samples are not text.
        accumulation: the micro-batches of a step.
        site_size: the number of workers per site; with unequal sites, their greatest common divisor.
        assumptions: the assumptions in words, by scenario key.
        has_own_method: whether the user has chosen the strategy or the codec.
        cluster: the machines, if described by options.
        open_settings: those of `accumulation` and `recompute` that each row chooses so that it fits.
        is_measured: whether the compute time is that of an island's whole step, of a model that may be anything.
        recomputes: whether the compute time includes recomputed activations.
        stragglers: the GPUs that are slow at random, if any.
        has_failures: whether the rows include the cost of the scenario's crashes.
    """

    title: str
    keys: Mapping[str, Any]
    tokens: int | None
    accumulation: int
    site_size: int
    assumptions: Mapping[str, str]
    has_own_method: bool
    cluster: GpuCluster | None = None
    open_settings: frozenset[str] = frozenset()
    is_measured: bool = False
    recomputes: bool = False
    stragglers: RandomStragglers | None = None
    has_failures: bool = False


def is_scenario(model: object) -> bool:
    """Return whether the first argument of an estimate is a scenario."""
    if isinstance(model, str | os.PathLike):
        return Path(model).suffix.lower() in (".yaml", ".yml") or str(model) in examples()
    return isinstance(model, Mapping | Scenario)


def job_from_options(
    subject: EstimateModel, cluster: GpuCluster, options: WorkOptions, overrides: Sequence[str], more: Mapping[str, Any]
) -> EstimateJob:
    """Return the job of a model on a cluster; `more` has further keys that the overrides may change."""
    work = read_work(subject, cluster, options)
    keys = {"name": subject.name, "model": subject.keys, **work.keys, **cluster.keys(work.speeds), **more}
    resolved, written = read_with_keys(keys | {"max_steps": 1}, overrides)
    if resolved.model.build().facts.has_values:
        raise argument_error(
            "overrides", f"expected the model 'sized'; got {resolved.model.kind!r}, which needs a scenario"
        )
    changed = [key for key in written if written[key] != keys.get(key)]
    stated = {"model": subject.description, **cluster.assumptions()}
    stated |= {key: _format_setting(written[key]) for key in changed if key not in ("max_steps", "compute", *more)}
    is_as_described = not {*changed} & {"world_size", *_HARDWARE_KEYS}
    task = build(resolved, is_timed=False).task
    is_measured = options.step_time is not None
    return EstimateJob(
        f"{subject.name} on {f'{resolved.world_size:,} GPUs' if 'world_size' in changed else cluster.title()}",
        written,
        (work.context and work.context * task.global_rows) if is_measured else tokens_per_step(resolved, task),
        keys["strategy"]["accumulation"],
        _site_size(resolved) if "world_size" in changed else math.gcd(*(site.gpus for site in cluster.sites)),
        stated | _ignored_keys_note(resolved, counted=more),
        has_own_method="strategy" in changed or "codec" in changed,
        cluster=cluster if is_as_described else None,
        open_settings=_open_settings(options, resolved, overrides),
        is_measured=is_measured,
        recomputes=resolved.compute.build().recomputes,
    )


def _open_settings(options: WorkOptions, resolved: Scenario, overrides: Sequence[str]) -> frozenset[str]:
    """Return the settings that the user has left open; with a given time of a step, their cost is unknown."""
    if resolved.compute.kind != "flops":
        return frozenset()
    unset = (name for name in ("accumulation", "recompute") if getattr(options, name) is None)
    return frozenset(name for name in unset if not any(name in override for override in overrides))


def job_from_scenario(source: Source, overrides: Sequence[str]) -> EstimateJob:
    """Return the job of a scenario; a model with values is replaced by its shapes."""
    resolved, written = read_with_keys(source, overrides)
    refuse_script(resolved)
    experiment = build(resolved, time.perf_counter)
    keys = {key: value for key, value in written.items() if key in _COPIED_KEYS and value is not None}
    keys["max_steps"] = 1
    if experiment.task.model.facts.has_values:
        keys |= _sized_model_keys(experiment, keys)
    keys["model"] = {"dtype": "float32"} | keys["model"]
    stated: dict[str, str] = {key: _format_setting(keys[key]) for key in ("model", *_HARDWARE_KEYS) if key in keys}
    stated.setdefault("network", f"The TCP preset {experiment.network.tcp}, as in a run of the scenario.")
    title = f"{resolved.name} on {resolved.world_size:,} workers"
    tokens = tokens_per_step(resolved, experiment.task)
    stated |= _ignored_keys_note(resolved)
    return EstimateJob(
        title,
        keys,
        tokens,
        experiment.task.accumulation,
        _site_size(resolved),
        stated,
        has_own_method=True,
        recomputes=resolved.compute.build().recomputes,
    )


def _sized_model_keys(experiment: Experiment, keys: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys that replace a trained model by the transmitted arrays, with the same compute time."""
    num_samples = max(experiment.task.dataset.epoch_samples, experiment.task.global_rows)  # some steps take them all
    optimizer = keys.get("optimizer") or experiment.scenario.optimizer.document()
    return {
        "model": sized_model_of_task(experiment.clock_task),
        "data": {"kind": "none", "num_samples": min(num_samples, MAX_SAMPLES)},
        "compute": experiment.scenario.compute.document(),
        "optimizer": {key: value for key, value in optimizer.items() if key not in ("groups", "schedule")},
    }


def _site_size(resolved: Scenario) -> int:
    """Return the number of workers per site; all workers if the network has no level above the machines."""
    size = island_size(resolved)
    return (
        size if size > resolved.hosts.ranks_per_host or (size > 1 and long_latency(resolved)) else resolved.world_size
    )


def long_latency(resolved: Scenario) -> float | None:
    """Return the latency from the first worker to the last [s]; None if both are in one data centre."""
    topology = build_network(resolved)
    latency = topology.latency(topology.route(topology.host_of(0), topology.host_of(resolved.world_size - 1)))
    return latency if latency >= MIN_WAN_LATENCY else None


def read_with_keys(source: Source, overrides: Sequence[str]) -> tuple[Scenario, dict[str, Any]]:
    """Return a scenario, and its keys without defaults."""
    # Any override makes the text that of the data, whose paths no longer depend on the file's folder.
    resolved, data = read_with_data(source, [*overrides, "sweep=null"])
    return resolved, {key: value for key, value in data.items() if key != "sweep"}


def _format_setting(value: Any) -> str:
    if isinstance(value, Mapping):
        value = {key: item for key, item in value.items() if key not in ("blocks", "links") and item is not None}
    return write_flow(value)


def _ignored_keys_note(resolved: Scenario, counted: Collection[str] = ()) -> dict[str, str]:
    keys = [key for key in _DISTURBANCES if getattr(resolved, key) and key not in counted]
    return (
        {"ignored": f"{', '.join(keys)}: a step is timed undisturbed. Run a row's scenario with them."} if keys else {}
    )
