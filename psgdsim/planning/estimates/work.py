"""The work of a step, from the options: its batch, and the time in which each site computes it."""

from __future__ import annotations

import math
import re
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.units import TIME
from psgdsim.planning.estimates.arguments import (
    argument_error,
    option_name,
    read_by_site,
    read_positive_int,
    read_positive_quantity,
    split_by_site,
)
from psgdsim.planning.estimates.cluster import GpuCluster
from psgdsim.planning.estimates.models import EstimateModel
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec

DEFAULT_CONTEXT: Final = 4096
DEFAULT_TOKENS: Final = 16_384
"""The tokens of a GPU in a step by default, and in a micro-batch where the memory does not decide that."""

MAX_ACCUMULATION: Final = 256
"""A batch that needs more micro-batches was probably given in tokens, and would take hours to simulate."""


class WorkOptions(NamedTuple):
    """The arguments of `estimate` that describe the work of a step; None for a default."""

    context: int | None = None
    batch_size: int | None = None
    global_batch_size: int | None = None
    accumulation: int | None = None
    recompute: bool | None = None
    mfu: float | None = None
    step_time: object = None
    lora: int | None = None


class StepWork(NamedTuple):
    """The work of a step.

    Attributes:
        keys: the scenario's batch, strategy and compute.
        speeds: how fast each site computes, relative to the first.
        context: the tokens of a sample; None if a measured step leaves that open.
    """

    keys: dict[str, Any]
    speeds: list[float]
    context: int | None


def read_work(model: EstimateModel, cluster: GpuCluster, options: WorkOptions) -> StepWork:
    """Return the work that the options describe, or raise `ScenarioError`."""
    context = read_positive_int("context", options.context, min(DEFAULT_CONTEXT, model.context or DEFAULT_CONTEXT))
    batch = _batch_keys(options, cluster.world_size, max(1, DEFAULT_TOKENS // context))
    mfu = _read_mfu(options.mfu)
    if not isinstance(options.recompute, bool | None):
        raise argument_error("recompute", f"expected True, False or None; got {format_value(options.recompute)}")
    compute = {"kind": "flops", **cluster.sites[0].gpu.flops_keys(mfu, cluster.memory), "context": context}
    if options.step_time is not None:
        return _measured_work(batch, compute, cluster, options)
    if options.recompute:
        compute["recompute"] = True
    rates = [site.gpu.rate(mfu) for site in cluster.sites]
    return StepWork(batch | {"compute": compute}, [rate / rates[0] for rate in rates], context)


def _measured_work(batch: dict[str, Any], flops: dict[str, Any], cluster: GpuCluster, options: WorkOptions) -> StepWork:
    """Return the work of a measured step; its device only times the codecs."""
    for name in ("mfu", "recompute"):
        if getattr(options, name) is not None:
            raise argument_error(name, f"expected none beside {option_name('step_time')}, which includes it")
    stated = read_by_site("step_time", options.step_time, len(cluster.sites))
    if len(split_by_site("step_time", options.step_time)) == 1 < len({site.gpu.rate(None) for site in cluster.sites}):
        raise argument_error("step_time", "expected one for each site, because their GPUs differ; got one")
    times = [read_positive_quantity("step_time", _without_per_step(value), TIME) for value in stated]
    gpu = read_spec(FAMILIES["compute"], flops).build().device
    device = gpu.model_dump(mode="json", exclude_none=True, exclude={"name"})  # the time is not counted on it
    compute = {"kind": "constant", "time": TIME.format(times[0]), "device": device}
    has_batch = options.batch_size is not None or options.global_batch_size is not None
    batch["strategy"]["accumulation"] = options.accumulation or 1
    return StepWork(
        batch | {"compute": compute}, [times[0] / seconds for seconds in times], options.context if has_batch else None
    )


def _without_per_step(value: object) -> object:
    """Drop the end of a time such as `2.5s/it`, as progress bars print it."""
    return re.sub(r"\s*/\s*(it|step)$", "", value) if isinstance(value, str) else value


def _read_mfu(mfu: object) -> float | None:
    if mfu is None or (isinstance(mfu, int | float) and 0 < mfu <= 1):
        return mfu
    raise argument_error("mfu", f"expected a fraction of the peak, such as 0.45; got {format_value(mfu)}")


def _batch_keys(options: WorkOptions, gpus: int, at_once: int) -> dict[str, Any]:
    batch, rows = _read_batch_size(options, gpus, at_once)
    accumulation = read_positive_int("accumulation", options.accumulation, math.ceil(rows / at_once))
    if options.accumulation is None and options.step_time is None and accumulation > MAX_ACCUMULATION:
        [(key, size)] = batch.items()
        raise argument_error(
            key, f"expected sequences, not tokens; got {size:,}. If it is meant, give {option_name('accumulation')}"
        )
    if accumulation > rows:
        raise argument_error(
            "accumulation", f"expected at most the sequences per GPU and step, {rows}; got {accumulation}"
        )
    return {**batch, "strategy": {"kind": "all_reduce", "accumulation": accumulation}}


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
