"""The rows of an estimate: each usual method, set up as one would for the job's network."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.units import SIZE
from psgdsim.core.backward import FORWARD_SHARE
from psgdsim.planning.estimates.arguments import option, read_whole, refused
from psgdsim.planning.estimates.job import Job, as_written, long_latency
from psgdsim.planning.libraries import longest_delay
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec
from psgdsim.strategies.base import Strategy

OWN: Final = "your scenario"
EXACT: Final = ("DDP", "FSDP", "HSDP")
"""The methods that compute what one large GPU would."""

BUCKET: Final = 25 * 2**20
"""The default of PyTorch's DDP [byte]."""

RANK: Final = 4
"""That of the language model in the PowerSGD paper (arXiv 1905.13727)."""

PERIOD: Final = 100
FRAGMENTS: Final = 4
DELAY: Final = 2
"""The period of Streaming DiLoCo (arXiv 2501.18512), whose delays are 1 to 5 steps."""

SPARSE_PERIOD: Final = 15
"""That of SparseLoCo (arXiv 2508.15706)."""

ROOM: Final = 0.5
"""The share of a GPU's memory that a default island may fill with the model's state."""

_NCCL: Final = {"channels": 2, "chunk": "1 MiB"}


class Method(NamedTuple):
    """A strategy with its codec.

    Attributes:
        unfit: why it makes no sense for the job, if so.
    """

    name: str
    strategy: Mapping[str, Any]
    codec: Mapping[str, Any] | None = None
    unfit: str | None = None

    @property
    def slug(self) -> str:
        """Its name in files and arguments."""
        return slug_of(self.name)

    def keys(self, job: Job) -> dict[str, Any]:
        """Return its scenario. Unless the job has a type, shards have FSDP's mixed precision."""
        model = dict(job.keys["model"])
        model.setdefault("dtype", "bfloat16" if self.strategy.get("shard") else "float32")
        name = f"{job.keys['name'][:52]}-{self.slug}"
        keys = {**job.keys, "name": name, "model": model, "strategy": dict(self.strategy), "codec": self.codec}
        return {key: value for key, value in keys.items() if value not in (None, {})}


def changed(method: Method, job: Job, overrides: Sequence[str]) -> Method:
    """Return a method with the user's changes to its strategy and its codec."""
    _, keys = as_written(method.keys(job), overrides)
    return _of_user(f"{method.name}, changed", keys)


def _of_user(name: str, keys: Mapping[str, Any]) -> Method:
    strategy: Strategy = read_spec(FAMILIES["strategies"], keys["strategy"]).build()
    is_comparable = strategy.is_lock_step and not strategy.steps.has_epochs
    unfit = None if is_comparable else "its step is not one batch of each worker; run it and compare the throughput"
    return Method(name, keys["strategy"], keys.get("codec"), unfit)


def slug_of(name: str) -> str:
    """Return a method's name in lower case, with underscores."""
    return re.sub(r"\W+", "_", name.lower())


def chosen(methods: Sequence[Method], name: str, argument: str) -> Method:
    """Return the method of a name that the user gave."""
    for method in methods:
        if method.slug.replace("_", "") == slug_of(str(name)).replace("_", ""):
            return method
    raise refused(argument, f"expected one of {', '.join(each.slug for each in methods)}; got {shown(name)}")


class Shortlist:
    """The methods for a job; `experiment` is the job with plain all-reduce, and the rest is as in `estimate`."""

    def __init__(self, job: Job, experiment: Experiment, island: int | None, period: int | None) -> None:
        self._job = job
        self._experiment = experiment
        self._workers = experiment.world_size
        self._site = job.site
        self._island = read_whole("island", island, self._usual_island())
        if self._workers % self._island:
            raise refused("island", f"expected a divisor of the number of GPUs, {self._workers}; got {island}")
        self._period = read_whole("period", period, PERIOD)
        self._sparse_period = read_whole("period", period, SPARSE_PERIOD)
        self._fragments = _fragments(self._period)
        self._delay = min(DELAY, longest_delay(self._period, self._fragments))
        self._bucket = SIZE.format(self._bucket_size())

    def methods(self) -> list[Method]:
        """Return all methods, in the order of the table."""
        methods = [*self._whole(), *self._sharded(), *self._local()]
        if self._workers == 1:
            methods[1:] = [each._replace(unfit="one GPU sends nothing") for each in methods[1:]]
        accumulation = self._job.accumulation
        if accumulation > 1:
            methods = [each._replace(strategy={**each.strategy, "accumulation": accumulation}) for each in methods]
        if self._job.has_own_method:
            methods.append(_of_user(OWN, self._job.keys))
        return methods

    def _whole(self) -> Iterator[Method]:
        at_once = self._all_reduce(**self._sum(1))
        in_buckets = at_once | {"bucket_size": self._bucket}
        has_16_bits = self._job.keys["model"].get("dtype", "float32") != "float32"
        yield Method("DDP", in_buckets)
        unfit = "the model already has 16 bits" if has_16_bits else None
        yield Method("DDP, 16 bits", in_buckets, {"kind": "cast", "dtype": "bfloat16"}, unfit=unfit)
        codec = {"kind": "error_feedback", "codec": {"kind": "power_sgd", "rank": RANK}}
        yield Method("PowerSGD", at_once, codec)

    def _sharded(self) -> Iterator[Method]:
        yield Method("FSDP", self._all_reduce(shard={"stage": 3}, **_NCCL))
        hybrid = self._all_reduce(**self._between_islands())
        yield Method("HSDP", hybrid, unfit=self._without_islands)
        codec = {"kind": "block_quantize", "bits": 8, "block_size": 256}
        yield Method(
            "HSDP, 8 bits", hybrid | {"algorithm": hybrid.get("algorithm", "direct")}, codec, self._without_islands
        )

    def _local(self) -> Iterator[Method]:
        rounds = {"period": self._period, **self._between_islands()}
        strategies = {
            "DiLoCo": {"kind": "diloco", **rounds},
            "streaming DiLoCo": {
                "kind": "streaming_diloco",
                "fragments": self._fragments,
                "delay": self._delay,
                **rounds,
            },
            "SparseLoCo": {"kind": "sparse_loco", "period": self._sparse_period, "shard": rounds["shard"]},
        }
        for name, strategy in strategies.items():
            yield Method(name, strategy, unfit=self._without_islands)

    def _all_reduce(self, **keys: Any) -> dict[str, Any]:
        own = self._job.keys["strategy"]
        return {"kind": "all_reduce", **keys} | ({"round_time": own["round_time"]} if own.get("round_time") else {})

    def _between_islands(self) -> dict[str, Any]:
        return {"shard": {"stage": 3, "group": self._island}, **self._sum(self._island), **_NCCL}

    def _sum(self, group: int) -> dict[str, Any]:
        """Return the keys of a sum among groups of this size: within the sites first, or else NCCL's ring."""
        if group < self._site < self._workers and self._site % group == 0:
            return {"algorithm": "hierarchical", "group_size": self._site // group}
        return {} if self._experiment.scenario.network.has_queues else dict(_NCCL)

    @property
    def _without_islands(self) -> str | None:
        return f"all GPUs form one island ({option('island')})" if self._island == self._workers else None

    def _usual_island(self) -> int:
        """Return a site; in a single site, the fewest machines with room for the model, or GPUs in a single machine."""
        if self._site < self._workers:
            return self._site
        per_machine = self._experiment.scenario.hosts.ranks_per_host
        unit = per_machine if per_machine < self._workers else 1
        device = self._experiment.compute.device
        room = ROOM * (device.memory if device and device.memory else math.inf)
        sizes = (num for num in range(unit, self._workers, unit) if self._workers % num == 0)
        return next((num for num in sizes if self._experiment.memory.total <= num * room), self._workers)

    def _bucket_size(self) -> float:
        """Return DDP's default, or on long links the size at which overlap and latency balance [byte].

        Of n buckets, each waits for the latencies L of a ring, and the first for an n-th of the backward pass B.
        That is least for n = sqrt(B / L).
        """
        if (latency := long_latency(self._experiment.scenario)) is None:
            return BUCKET
        near = self._site if self._site < self._workers else self._experiment.scenario.hosts.ranks_per_host
        ring = 2 * max(1, self._workers // near - 1) * latency
        num = max(1.0, math.sqrt((1 - FORWARD_SHARE) * compute_seconds(self._experiment) / ring))
        return max(BUCKET, float(f"{self._experiment.memory.gradients / num:.2g}"))

    def assumptions(self, names: Collection[str]) -> dict[str, str]:
        """Return the settings in words, as far as they concern the methods with these names."""
        users = {"DDP": [*self._whole()], "shards": [*self._sharded(), *self._local()], "rounds": [*self._local()]}
        return {key: text for key, text in self._settings().items() if any(each.name in names for each in users[key])}

    def _settings(self) -> dict[str, str]:
        dtype = self._job.keys["model"].get("dtype")
        how = "within each site first" if "algorithm" in self._sum(1) else "in a ring"
        return {
            "DDP": f"Sums {dtype or 'float32'} {how}, in buckets of {self._bucket}. PowerSGD has rank {RANK}, and "
            "one bucket.",
            "shards": f"Sharded methods send {dtype or 'bfloat16'}, unless they compress it. FSDP divides the model "
            f"among all GPUs, and the rest within islands of {self._island:,} ({option('island')}). Between islands, "
            "sums use rings; 8 bits and SparseLoCo go all-to-all, which suffers less from latency.",
            "rounds": f"DiLoCo has {self._period} local steps, and SparseLoCo {self._sparse_period} "
            f"({option('period')}), of which it sends 3.1 % in 2 bits. Streaming overlaps each of {self._fragments} "
            f"fragments with {self._delay} steps.",
        }


def _fragments(period: int) -> int:
    """Return the divisor of a period that is closest to `FRAGMENTS`, because torchft needs one."""
    divisors = (num for num in range(2 * FRAGMENTS, 0, -1) if period % num == 0)
    return min(divisors, key=lambda num: abs(num - FRAGMENTS))


def compute_seconds(experiment: Experiment) -> float:
    """Return the mean time of a worker's gradient [s]."""
    return experiment.compute.mean * experiment.task.global_rows / experiment.world_size / experiment.compute_rows
