"""The rows of an estimate: each usual method, with typical settings for the job's network."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.units import SIZE
from psgdsim.core.backward import FORWARD_SHARE
from psgdsim.planning.candidates import DDP_BUCKET_NBYTES
from psgdsim.planning.estimates.arguments import argument_error, option_name, read_period, read_positive_int
from psgdsim.planning.estimates.job import EstimateJob, long_latency, read_with_keys
from psgdsim.planning.estimates.micro_batches import StepSetting
from psgdsim.planning.libraries import library_algorithms
from psgdsim.scenario.building.device_memory import device_memory
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.catalogue.entry import Keys, Placement
from psgdsim.strategies.catalogue.methods import METHODS, POWER_SGD_RANK

USER_METHOD: Final = "your scenario"

_ROWS: Final = {entry.estimate.name or entry.title: (entry, entry.estimate) for entry in METHODS if entry.estimate}

EXACT_METHODS: Final = [name for name, (_, settings) in _ROWS.items() if settings.is_exact]
"""The methods that give the same result as one large GPU."""


MAX_MEMORY_SHARE: Final = 0.5
"""The share of a GPU's memory that a default island may fill with the model's state."""

_NCCL: Final = {"channels": 2, "chunk": "1 MiB"}
_INHERITED_SHARD_KEYS: Final = ("param_dtype", "reduce_dtype")


class EstimateMethod(NamedTuple):
    """A strategy with its codec.

    Attributes:
        unfit: the reason why the method does not suit the job, or None.
        has_own_accumulation: whether the user has set the micro-batches of this row alone.
    """

    name: str
    strategy: Mapping[str, Any]
    codec: Mapping[str, Any] | None = None
    unfit: str | None = None
    has_own_accumulation: bool = False

    @property
    def slug(self) -> str:
        """The method's name in files and arguments."""
        return method_slug(self.name)

    def keys(self, job: EstimateJob, setting: StepSetting | None = None) -> dict[str, Any]:
        """Return the method's scenario, with the job's micro-batches and recomputation or those of `setting`."""
        name = f"{job.keys['name'][:52]}-{self.slug}"
        keys = {**job.keys, "name": name, "strategy": dict(self.strategy), "codec": self.codec}
        if "dtype" not in keys["model"]:
            keys |= _mixed_precision_keys(keys)
        if setting is not None and (setting.accumulation > 1 or "accumulation" in self.strategy):
            keys["strategy"]["accumulation"] = setting.accumulation
        if setting is not None and setting.recomputes and not job.recomputes:
            keys["compute"] = keys["compute"] | {"recompute": True}
        return {key: value for key, value in keys.items() if value not in (None, {})}


def _mixed_precision_keys(keys: Mapping[str, Any]) -> dict[str, Any]:
    """Return PyTorch's usual types: trained parameters are stored in float32, and frozen and gathered in 16 bits.

    Source: DDP and `MixedPrecisionPolicy(param_dtype=torch.bfloat16)` of PyTorch 2.13, Accelerate 1.16, and
    `local_sgd.py` of torchft at 73dafea4.
    """
    model, strategy = dict(keys["model"]), dict(keys["strategy"])
    if model.get("lora") or model.get("trainable"):
        model.setdefault("frozen_dtype", "bfloat16")
    if shard := strategy.get("shard"):
        strategy["shard"] = {**shard, "param_dtype": shard.get("param_dtype", "bfloat16")}
    return {"model": model, "strategy": strategy}


def override_method(method: EstimateMethod, job: EstimateJob, overrides: Sequence[str]) -> EstimateMethod:
    """Return a method with the user's changes to the strategy and the codec."""
    resolved, keys = read_with_keys(method.keys(job), overrides)
    if "shard" in keys["strategy"] and library_algorithms(resolved) == ("direct",):
        keys["strategy"] = {"algorithm": "direct"} | keys["strategy"]  # torchft's; `auto` would broadcast
    is_stated = any("accumulation" in override for override in overrides)
    return _user_method(f"{method.name}, changed", keys)._replace(has_own_accumulation=is_stated)


def _user_method(name: str, keys: Mapping[str, Any]) -> EstimateMethod:
    strategy: Strategy = read_spec(FAMILIES["strategies"], keys["strategy"]).build()
    is_comparable = strategy.is_lock_step and not strategy.steps.has_epochs
    unfit = None if is_comparable else "its step is not one batch of each worker; run it and compare the throughput"
    return EstimateMethod(name, keys["strategy"], keys.get("codec"), unfit)


def method_slug(name: str) -> str:
    """Return a method's name in lower case, with underscores."""
    return re.sub(r"\W+", "_", name.lower())


def find_method(methods: Sequence[EstimateMethod], name: str, argument: str) -> EstimateMethod:
    """Return the method of a name that the user gave."""
    for method in methods:
        presets = _ROWS[method.name][0].presets if method.name in _ROWS else {}
        spellings = [
            method.slug,
            *(preset for names in presets if method.slug in names.split() for preset in names.split()),
        ]
        if method_slug(str(name)).replace("_", "") in (spelling.replace("_", "") for spelling in spellings):
            return method
    raise argument_error(
        argument, f"expected one of {', '.join(entry.slug for entry in methods)}; got {format_value(name)}"
    )


class MethodShortlist:
    """The methods for a job; `experiment` is the job with plain all-reduce, and the rest is as in `estimate`."""

    def __init__(self, job: EstimateJob, experiment: Experiment, island: int | None, period: int | None) -> None:
        self._job = job
        self._experiment = experiment
        self._workers = experiment.world_size
        self._site = job.site_size
        self._island = read_positive_int("island", island, self._default_island_size())
        if self._workers % self._island:
            raise argument_error("island", f"expected a divisor of the number of GPUs, {self._workers}; got {island}")
        self._period = read_period(period)
        self._bucket = SIZE.format(self._bucket_size())

    def methods(self) -> list[EstimateMethod]:
        """Return all methods, in the order of the table."""
        methods = [self._build_method(name) for name in _ROWS]
        if self._workers == 1:
            methods[1:] = [entry._replace(unfit="one GPU sends nothing") for entry in methods[1:]]
        accumulation = self._job.accumulation
        if accumulation > 1:
            methods = [entry._replace(strategy={**entry.strategy, "accumulation": accumulation}) for entry in methods]
        if self._job.has_own_method:
            methods.append(_user_method(USER_METHOD, self._job.keys))
        return methods

    def _build_method(self, name: str) -> EstimateMethod:
        """Return a method of the catalogue, set up for the job."""
        entry, settings = _ROWS[name]
        strategy = {"kind": entry.strategy["kind"]}
        if settings.period:
            period = self._period or settings.period
            strategy |= {**settings.period_keys(period), "period": period}
        strategy |= self._placement_keys(settings.placement)
        round_time = self._job.keys["strategy"].get("round_time")
        if round_time and strategy["kind"] == "all_reduce":
            strategy["round_time"] = round_time
        if settings.placement == "buckets":
            strategy["bucket_size"] = self._bucket
        for key, value in entry.strategy.items():
            strategy.setdefault(key, value)  # an algorithm that follows the sites beats the method's own
        codec = settings.codec or entry.codec
        return EstimateMethod(name, strategy, codec, self._unfit_reason(strategy, codec))

    def _placement_keys(self, placement: Placement) -> Keys:
        own = self._job.keys["strategy"].get("shard") or {}
        shard = {"stage": 3} | {key: own[key] for key in _INHERITED_SHARD_KEYS if key in own}
        islands = {"shard": shard | {"group": self._island} | ({"collectives": False} if self._job.is_measured else {})}
        match placement:
            case "buckets" | "one bucket":
                return self._all_reduce_keys(1)
            case "shards":
                return {"shard": shard, **_NCCL}
            case "islands":
                return {**islands, **self._all_reduce_keys(self._island), **_NCCL}
            case "islands without sum":
                return islands

    def _unfit_reason(self, strategy: Keys, codec: Keys | None) -> str | None:
        if strategy.get("shard", {}).get("group") == self._workers:
            return f"all GPUs form one island ({option_name('island')})"
        if codec and codec["kind"] == "cast" and self._job.keys["model"].get("dtype", "float32") != "float32":
            return "the model already has 16 bits"
        return None

    def _all_reduce_keys(self, group: int) -> dict[str, Any]:
        """Return the keys of a sum among groups of this size: within the sites first, or else NCCL's ring."""
        if group < self._site < self._workers and self._site % group == 0:
            return {"algorithm": "hierarchical", "group_size": self._site // group}
        return {} if self._experiment.scenario.network.has_queues else dict(_NCCL)

    def _default_island_size(self) -> int:
        """Return the GPUs per island: a site, or else the fewest machines (in one machine, GPUs) with room."""
        if self._site < self._workers:
            return self._site
        per_machine = self._experiment.scenario.hosts.ranks_per_host
        unit = per_machine if per_machine < self._workers else 1
        device = self._experiment.compute.device
        room = MAX_MEMORY_SHARE * (device.memory if device and device.memory else math.inf)
        sizes = (num for num in range(unit, self._workers, unit) if self._workers % num == 0)
        experiment = self._experiment  # an island has an optimizer, even if the scenario's own workers have none
        state = device_memory(experiment.clock_task, experiment.strategy.models.shard, experiment.world_size)
        return next((num for num in sizes if state.total <= num * room), self._workers)

    def _bucket_size(self) -> float:
        """Return DDP's default, or on long links the size at which overlap and latency balance [byte].

        Of n buckets, each waits for the latencies L of a ring, and the first for an n-th of the backward pass B.
        That is least for n = sqrt(B / L).
        """
        if (latency := long_latency(self._experiment.scenario)) is None:
            return DDP_BUCKET_NBYTES
        near = self._site if self._site < self._workers else self._experiment.scenario.hosts.ranks_per_host
        ring = 2 * max(1, self._workers // near - 1) * latency
        num = max(1.0, math.sqrt((1 - FORWARD_SHARE) * compute_seconds(self._experiment) / ring))
        return max(DDP_BUCKET_NBYTES, float(f"{self._experiment.memory.gradients / num:.2g}"))

    def assumptions(self, names: Collection[str]) -> dict[str, str]:
        """Return descriptions of the settings that apply to the named methods."""
        strategies = [self._build_method(name).strategy for name in names if name in _ROWS]
        is_used = {
            "DDP": any("shard" not in strategy for strategy in strategies),
            "shards": any("shard" in strategy for strategy in strategies),
            "rounds": any("period" in strategy for strategy in strategies),
        }
        return {topic: text for topic, text in self._describe_settings().items() if is_used[topic]}

    def _describe_settings(self) -> dict[str, str]:
        dtype = self._job.keys["model"].get("dtype")
        how = "within each site first" if "algorithm" in self._all_reduce_keys(1) else "in a ring"
        diloco, streaming, sparse = (
            self._build_method(name).strategy for name in ("DiLoCo", "streaming DiLoCo", "SparseLoCo")
        )
        gathered = diloco["shard"].get("param_dtype") or dtype or "bfloat16"
        summed = diloco["shard"].get("reduce_dtype") or gathered
        return {
            "DDP": f"Sums {dtype or 'float32'} {how}, in buckets of {self._bucket}. PowerSGD has rank "
            f"{POWER_SGD_RANK}, and one bucket.",
            "shards": f"FSDP divides the model among all GPUs, and the rest within islands of {self._island:,} "
            f"({option_name('island')}). They gather {gathered} and sum {summed} (strategy.shard). Between islands, "
            "sums use rings; 8 bits and SparseLoCo go all-to-all, which suffers less from latency.",
            "rounds": f"DiLoCo has {diloco['period']} local steps, and SparseLoCo {sparse['period']} "
            f"({option_name('period')}), of which it sends 3.1 % in 2 bits. DiLoCo sends the stored "
            f"{dtype or 'float32'}, as torchft does. Streaming overlaps each of "
            f"{streaming['fragments']} fragments with {streaming['delay']} steps.",
        }


def compute_seconds(experiment: Experiment) -> float:
    """Return the mean time of a worker's gradient [s]."""
    return experiment.compute.mean * experiment.task.global_rows / experiment.world_size / experiment.compute_rows
