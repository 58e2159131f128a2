"""The job that all rows of an estimate share, from options or from a scenario."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.data.synthetic import MAX_SAMPLES
from psgdsim.planning.estimates.arguments import argument_error, option_name, read_positive_int
from psgdsim.planning.estimates.cluster import GpuCluster
from psgdsim.planning.estimates.models import EstimateModel, sized_model_of_task
from psgdsim.planning.sites import island_size
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.flops import tokens_per_step
from psgdsim.scenario.examples import examples
from psgdsim.scenario.experiment import Experiment, build, build_network
from psgdsim.scenario.load import Source, read_with_data
from psgdsim.scenario.schema import TIME_KEYS
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.warnings.long_links import MIN_WAN_ROUND_TRIP, longest_route
from psgdsim.scenario.yaml.writer import write_flow

DEFAULT_CONTEXT: Final = 4096
MICRO_BATCH_TOKENS: Final = 16_384
"""The tokens that a GPU computes at once, by default."""

MAX_ACCUMULATION: Final = 256
"""A batch that needs more micro-batches was probably given in tokens, and would take hours to simulate."""

_COPIED_KEYS: Final = (TIME_KEYS - {"changes"}) | {
    *("name", "seed", "world_size", "model", "batch_size", "global_batch_size", "optimizer", "strategy", "codec"),
    *("data", "plugins", "execution"),
}
_DISTURBANCES: Final = ("faults", "changes", "checkpoint")
_HARDWARE_KEYS: Final = ("hosts", "topology", "network")


class WorkOptions(NamedTuple):
    """The arguments of `estimate` that describe the work of a step; None for a default."""

    context: int | None = None
    batch_size: int | None = None
    global_batch_size: int | None = None
    accumulation: int | None = None
    mfu: float | None = None


@dataclass(frozen=True)
class EstimateJob:
    """A model without values, and the machines that train it.

    Attributes:
        title: a short description.
        keys: the job's scenario, as plain data.
        tokens: the tokens per step on all workers; None if the samples are not text.
        accumulation: the micro-batches of a step.
        site_size: the number of workers per site.
        assumptions: the assumptions in words, by scenario key.
        has_own_method: whether the user has chosen the strategy or the codec.
        cluster: the machines, if described by options.
    """

    title: str
    keys: Mapping[str, Any]
    tokens: int | None
    accumulation: int
    site_size: int
    assumptions: Mapping[str, str]
    has_own_method: bool
    cluster: GpuCluster | None = None


def is_scenario(model: object) -> bool:
    """Return whether the first argument of an estimate is a scenario."""
    if isinstance(model, str | os.PathLike):
        return Path(model).suffix.lower() in (".yaml", ".yml") or str(model) in examples()
    return isinstance(model, Mapping | Scenario)


def job_from_options(
    subject: EstimateModel, cluster: GpuCluster, work: WorkOptions, overrides: Sequence[str]
) -> EstimateJob:
    """Return the job of a model on a cluster."""
    keys = {"name": subject.name, "model": subject.keys, **_workload_keys(subject, cluster, work), **cluster.keys()}
    resolved, written = read_with_keys(keys | {"max_steps": 1}, overrides)
    if resolved.model.build().has_values:
        raise argument_error(
            "overrides", f"expected the model 'sized'; got {resolved.model.kind!r}, which needs a scenario"
        )
    changed = [key for key in written if written[key] != keys.get(key)]
    stated = {"model": subject.description, **cluster.assumptions()}
    stated |= {key: _format_setting(written[key]) for key in changed if key not in ("max_steps", "compute")}
    is_as_described = not {*changed} & {"world_size", *_HARDWARE_KEYS}
    return EstimateJob(
        f"{subject.name} on {f'{resolved.world_size:,} GPUs' if 'world_size' in changed else cluster.title()}",
        written,
        tokens_per_step(resolved, build(resolved, is_timed=False).task),
        keys["strategy"]["accumulation"],
        _site_size(resolved) if "world_size" in changed else cluster.gpus,
        stated | _ignored_keys_note(resolved),
        has_own_method="strategy" in changed or "codec" in changed,
        cluster=cluster if is_as_described else None,
    )


def _workload_keys(subject: EstimateModel, cluster: GpuCluster, options: WorkOptions) -> dict[str, Any]:
    context = read_positive_int("context", options.context, min(DEFAULT_CONTEXT, subject.context or DEFAULT_CONTEXT))
    at_once = max(1, MICRO_BATCH_TOKENS // context)
    batch, rows = _read_batch_size(options, cluster.sites * cluster.gpus, at_once)
    accumulation = read_positive_int("accumulation", options.accumulation, math.ceil(rows / at_once))
    if options.accumulation is None and accumulation > MAX_ACCUMULATION:
        [(key, size)] = batch.items()
        raise argument_error(
            key, f"expected sequences, not tokens; got {size:,}. If it is meant, give {option_name('accumulation')}"
        )
    if accumulation > rows:
        raise argument_error(
            "accumulation", f"expected at most the sequences per GPU and step, {rows}; got {accumulation}"
        )
    compute: dict[str, Any] = {"kind": "flops", "device": cluster.device, "context": context}
    if options.mfu is not None:
        if not (isinstance(options.mfu, int | float) and 0 < options.mfu <= 1):
            raise argument_error(
                "mfu", f"expected a fraction of the peak, such as 0.45; got {format_value(options.mfu)}"
            )
        compute["utilisation"] = options.mfu
    return {**batch, "strategy": {"kind": "all_reduce", "accumulation": accumulation}, "compute": compute}


def _read_batch_size(options: WorkOptions, gpus: int, default: int) -> tuple[dict[str, int], int]:
    """Return the scenario's key for the batch, and the fewest sequences of a GPU."""
    if options.global_batch_size is None:
        rows = read_positive_int("batch_size", options.batch_size, default)
        return {"batch_size": rows}, rows
    if options.batch_size is not None:
        raise argument_error("global_batch_size", f"expected either it or {option_name('batch_size')}; got both")
    total = read_positive_int("global_batch_size", options.global_batch_size, gpus)
    if total < gpus:
        raise argument_error("global_batch_size", f"expected at least one sequence per GPU, {gpus}; got {total}")
    return {"global_batch_size": total}, total // gpus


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
    stated.setdefault("network", "No TCP window, as in the scenario.")
    if route := longest_route(resolved):
        stated["network"] = f"Warning: {route.warning}."
    title = f"{resolved.name} on {resolved.world_size:,} workers"
    tokens = tokens_per_step(resolved, experiment.task)
    stated |= _ignored_keys_note(resolved)
    return EstimateJob(
        title, keys, tokens, experiment.task.accumulation, _site_size(resolved), stated, has_own_method=True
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
    return latency if 2 * latency >= MIN_WAN_ROUND_TRIP else None


def read_with_keys(source: Source, overrides: Sequence[str]) -> tuple[Scenario, dict[str, Any]]:
    """Return a scenario, and its keys without defaults."""
    # Any override makes the text that of the data, whose paths no longer depend on the file's folder.
    resolved, data = read_with_data(source, [*overrides, "sweep=null"])
    return resolved, {key: value for key, value in data.items() if key != "sweep"}


def _format_setting(value: Any) -> str:
    if isinstance(value, Mapping):
        value = {key: item for key, item in value.items() if key not in ("blocks", "links") and item is not None}
    return write_flow(value)


def _ignored_keys_note(resolved: Scenario) -> dict[str, str]:
    keys = [key for key in _DISTURBANCES if getattr(resolved, key)]
    return (
        {"ignored": f"{', '.join(keys)}: a step is timed undisturbed. Run a row's scenario with them."} if keys else {}
    )
