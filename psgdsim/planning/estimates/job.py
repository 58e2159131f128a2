"""The job that all rows of an estimate share, from options or from a scenario."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.errors import shown
from psgdsim.data.synthetic import MAX_SAMPLES
from psgdsim.planning.estimates.arguments import option, read_whole, refused
from psgdsim.planning.estimates.cluster import Cluster
from psgdsim.planning.estimates.models import Subject, like_trained
from psgdsim.planning.sites import island_size
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.flops import tokens_per_step
from psgdsim.scenario.examples import examples
from psgdsim.scenario.experiment import Experiment, build, network
from psgdsim.scenario.load import Source
from psgdsim.scenario.schema import TIME_KEYS
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.warnings.long_links import NEAR, longest_route
from psgdsim.scenario.yaml.reader import parse
from psgdsim.scenario.yaml.writer import write_flow

CONTEXT: Final = 4096
MICRO_BATCH: Final = 16_384
"""The tokens that a GPU computes at once, by default."""

MAX_ACCUMULATION: Final = 256
"""A batch that needs more micro-batches was probably given in tokens, and would take hours to simulate."""

_KEPT: Final = (TIME_KEYS - {"changes"}) | {
    *("name", "seed", "world_size", "model", "batch_size", "global_batch_size", "optimizer", "strategy", "codec"),
    *("data", "plugins", "execution"),
}
_DISTURBANCES: Final = ("faults", "changes", "checkpoint")
_MACHINES: Final = ("hosts", "topology", "network")


class WorkOptions(NamedTuple):
    """The arguments of `estimate` that describe the work of a step; None for a default."""

    context: int | None = None
    batch_size: int | None = None
    global_batch_size: int | None = None
    accumulation: int | None = None
    mfu: float | None = None


@dataclass(frozen=True)
class Job:
    """A model without values, and the machines that train it.

    Attributes:
        title: a short description.
        keys: the job's scenario, as plain data.
        tokens: the tokens per step on all workers; None if the samples are not text.
        accumulation: the micro-batches of a step.
        site_size: the number of workers per site.
        assumptions: the assumptions in words, by scenario key.
        has_own_method: whether the user has chosen the strategy or the codec.
        cluster: the machines, if options describe them.
    """

    title: str
    keys: Mapping[str, Any]
    tokens: int | None
    accumulation: int
    site: int
    assumptions: Mapping[str, str]
    has_own_method: bool
    cluster: Cluster | None = None


def is_scenario(model: object) -> bool:
    """Return whether the first argument of an estimate is a scenario."""
    if isinstance(model, str | os.PathLike):
        return Path(model).suffix.lower() in (".yaml", ".yml") or str(model) in examples()
    return isinstance(model, Mapping | Scenario)


def job_of_options(subject: Subject, cluster: Cluster, work: WorkOptions, overrides: Sequence[str]) -> Job:
    """Return the job of a model on a cluster."""
    keys = {"name": subject.name, "model": subject.keys, **_work(subject, cluster, work), **cluster.keys()}
    found, written = as_written(keys | {"max_steps": 1}, overrides)
    if found.model.build().has_values:
        raise refused("overrides", f"expected the model 'sized'; got {found.model.kind!r}, which needs a scenario")
    changed = [key for key in written if written[key] != keys.get(key)]
    stated = {"model": subject.line, **cluster.assumptions()}
    stated |= {key: _as_text(written[key]) for key in changed if key not in ("max_steps", "compute")}
    is_as_described = not {*changed} & {"world_size", *_MACHINES}
    return Job(
        f"{subject.name} on {f'{found.world_size:,} GPUs' if 'world_size' in changed else cluster.title()}",
        written,
        tokens_per_step(found, build(found, is_timed=False).task),
        keys["strategy"]["accumulation"],
        _site(found) if "world_size" in changed else cluster.gpus,
        stated | _left_out(found),
        has_own_method="strategy" in changed or "codec" in changed,
        cluster=cluster if is_as_described else None,
    )


def _work(subject: Subject, cluster: Cluster, given: WorkOptions) -> dict[str, Any]:
    context = read_whole("context", given.context, min(CONTEXT, subject.context or CONTEXT))
    at_once = max(1, MICRO_BATCH // context)
    batch, rows = _batch(given, cluster.sites * cluster.gpus, at_once)
    accumulation = read_whole("accumulation", given.accumulation, math.ceil(rows / at_once))
    if given.accumulation is None and accumulation > MAX_ACCUMULATION:
        [(key, size)] = batch.items()
        raise refused(
            key, f"expected sequences, not tokens; got {size:,}. If it is meant, give {option('accumulation')}"
        )
    if accumulation > rows:
        raise refused("accumulation", f"expected at most the sequences per GPU and step, {rows}; got {accumulation}")
    compute: dict[str, Any] = {"kind": "flops", "device": cluster.device, "context": context}
    if given.mfu is not None:
        if not (isinstance(given.mfu, int | float) and 0 < given.mfu <= 1):
            raise refused("mfu", f"expected a fraction of the peak, such as 0.45; got {shown(given.mfu)}")
        compute["utilisation"] = given.mfu
    return {**batch, "strategy": {"kind": "all_reduce", "accumulation": accumulation}, "compute": compute}


def _batch(given: WorkOptions, gpus: int, default: int) -> tuple[dict[str, int], int]:
    """Return the scenario's key for the batch, and the fewest sequences of a GPU."""
    if given.global_batch_size is None:
        rows = read_whole("batch_size", given.batch_size, default)
        return {"batch_size": rows}, rows
    if given.batch_size is not None:
        raise refused("global_batch_size", f"expected either it or {option('batch_size')}; got both")
    total = read_whole("global_batch_size", given.global_batch_size, gpus)
    if total < gpus:
        raise refused("global_batch_size", f"expected at least one sequence per GPU, {gpus}; got {total}")
    return {"global_batch_size": total}, total // gpus


def job_of_scenario(source: Source, overrides: Sequence[str]) -> Job:
    """Return the job of a scenario; a model with values is replaced by its shapes."""
    found, written = as_written(source, overrides)
    refuse_script(found)
    experiment = build(found, time.perf_counter)
    keys = {key: value for key, value in written.items() if key in _KEPT and value is not None}
    keys["max_steps"] = 1
    if experiment.task.model.facts.has_values:
        keys |= _without_values(experiment, keys)
    keys["model"] = {"dtype": "float32"} | keys["model"]
    stated = {key: _as_text(keys[key]) for key in ("model", *_MACHINES) if key in keys}
    stated.setdefault("network", "No TCP window, as in the scenario.")
    if route := longest_route(found):
        stated["network"] = f"Warning: {route.warning}."
    title = f"{found.name} on {found.world_size:,} workers"
    tokens = tokens_per_step(found, experiment.task)
    return Job(
        title, keys, tokens, experiment.task.accumulation, _site(found), stated | _left_out(found), has_own_method=True
    )


def _without_values(experiment: Experiment, keys: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys that replace a trained model by the arrays that it sends, with the same compute time."""
    num_samples = max(experiment.task.dataset.epoch_samples, experiment.task.global_rows)  # some steps take them all
    optimizer = keys.get("optimizer") or experiment.scenario.optimizer.document()
    return {
        "model": like_trained(experiment.clock_task),
        "data": {"kind": "none", "num_samples": min(num_samples, MAX_SAMPLES)},
        "compute": experiment.scenario.compute.document(),
        "optimizer": {key: value for key, value in optimizer.items() if key not in ("groups", "schedule")},
    }


def _site(found: Scenario) -> int:
    """Return the workers of a site; all of them if the network has no level above its machines."""
    size = island_size(found)
    return size if size > found.hosts.ranks_per_host or (size > 1 and long_latency(found)) else found.world_size


def long_latency(found: Scenario) -> float | None:
    """Return the latency from the first worker to the last [s]; None if they are within a data centre."""
    topology = network(found).build(found.num_ranks)
    latency = topology.latency(topology.route(topology.host_of(0), topology.host_of(found.world_size - 1)))
    return latency if 2 * latency >= NEAR else None


def as_written(source: Source, overrides: Sequence[str]) -> tuple[Scenario, dict[str, Any]]:
    """Return a scenario, and its keys without defaults."""
    # Any override makes the text that of the data, whose paths no longer depend on the file's folder.
    found, text = scenario.read_as_written(source, [*overrides, "sweep=null"])
    return found, {key: value for key, value in parse(text, "<scenario>").data.items() if key != "sweep"}


def _as_text(value: Any) -> str:
    if isinstance(value, Mapping):
        value = {key: each for key, each in value.items() if key not in ("blocks", "links") and each is not None}
    return write_flow(value)


def _left_out(found: Scenario) -> dict[str, str]:
    keys = [key for key in _DISTURBANCES if getattr(found, key)]
    return (
        {"ignored": f"{', '.join(keys)}: a step is timed undisturbed. Run a row's scenario with them."} if keys else {}
    )
