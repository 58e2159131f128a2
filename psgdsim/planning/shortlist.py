"""The methods that a plan tries unless the scenario has a sweep, before they inherit anything from it."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from psgdsim.planning.large_models import limits_of
from psgdsim.planning.libraries import longest_delay
from psgdsim.scenario import Scenario
from psgdsim.strategies.base import Strategy

FRAGMENTS: Final = 4
"""The fragments of streaming DiLoCo; all of its periods are multiples of it."""

SIGNED_RATE: Final = 0.003
"""DeMo's first learning rate, unless the scenario's optimizer is one like Adam."""

PER_SITE: Final = "DiLoCo per site"
"""The method whose workers are islands, one per site; it is tried only if the network has sites."""

_ALL_REDUCE: Final = {"kind": "all_reduce"}
_IDENTITY: Final = {"kind": "identity"}


class Entry(NamedTuple):
    """A variant of a method; `more` has its changes besides the strategy and the codec."""

    method: str
    strategy: Mapping[str, Any] = _ALL_REDUCE
    codec: Mapping[str, Any] = _IDENTITY
    detail: str = ""
    is_reserve: bool = False
    more: Mapping[str, Any] = {}


ONE_STEP: Final = Entry("one-step local SGD", {"kind": "local_sgd", "period": 1})
"""The baseline for a model whose own training code rules out all-reduce."""


def entries(base: Scenario) -> list[Entry]:
    """Return the shortlist for a scenario; the first entry is the baseline."""
    return list(_federated(base) if is_federated(base) else _usual(base))


def is_federated(base: Scenario) -> bool:
    """Whether a scenario's workers are clients that train on their own data, which rules out the other methods."""
    strategy: Strategy = base.strategy.build()
    return strategy.steps.has_epochs


def _usual(base: Scenario) -> Iterator[Entry]:
    limits = limits_of(base)

    def periods(*values: int, first: tuple[int, ...] = (8, 32), unit: int = 1) -> Iterator[tuple[int, str, bool]]:
        for value in limits.periods or values:
            period = unit * math.ceil(value / unit)
            yield period, f"period {period}", value not in (limits.periods[:1] or first)

    yield Entry("all-reduce")
    if limits.gains_from_float16:
        yield Entry("float16", codec={"kind": "cast", "dtype": "float16"})
    yield Entry("8-bit all-reduce", _ALL_REDUCE | {"algorithm": "direct"}, _quantised(8))
    for rank in (16, 4, 1):
        yield Entry("PowerSGD", _ALL_REDUCE, _with_feedback("power_sgd", rank=rank), f"rank {rank}", rank != 4)
    yield from _top_k("top-k", _ALL_REDUCE, 0.01)
    for method, kind in (("local SGD", "local_sgd"), ("DiLoCo", "diloco"), (PER_SITE, "diloco")):
        for period, detail, is_reserve in periods(2, 8, 32, 128):
            yield Entry(method, {"kind": kind, "period": period}, _IDENTITY, detail, is_reserve)
    for period, detail, is_reserve in periods(4, 8, 32, 128, first=(8,), unit=FRAGMENTS):
        yield Entry("streaming DiLoCo", _streaming(period), _IDENTITY, detail, is_reserve)
    for period, detail, is_reserve in periods(4, 8, 32, 128, unit=FRAGMENTS):
        yield Entry(
            "4-bit streaming DiLoCo", _streaming(period) | {"algorithm": "direct"}, _quantised(4), detail, is_reserve
        )
    for period, detail, is_reserve in periods(2, 8, 32, 128, first=(8,)):
        yield Entry("SparseLoCo", {"kind": "sparse_loco", "period": period}, _IDENTITY, detail, is_reserve)
    yield from _demo(base, limits.chunk)
    yield Entry("asynchronous server", {"kind": "parameter_server", "sync": "async"})
    yield Entry("gossip", {"kind": "sgp"})


def _quantised(bits: int) -> dict[str, Any]:
    return {"kind": "block_quantize", "bits": bits, "block_size": 256}


def _with_feedback(kind: str, **parameters: Any) -> dict[str, Any]:
    return {"kind": "error_feedback", "codec": {"kind": kind, **parameters}}


def _top_k(method: str, strategy: Mapping[str, Any], first: float) -> Iterator[Entry]:
    for ratio in (0.1, 0.01, 0.001):
        yield Entry(method, strategy, _with_feedback("top_k", ratio=ratio), f"ratio {ratio}", ratio != first)


def _streaming(period: int) -> dict[str, Any]:
    delay = longest_delay(period, FRAGMENTS)
    return {"kind": "streaming_diloco", "period": period, "fragments": FRAGMENTS, "delay": delay}


def _demo(base: Scenario, chunk: int) -> Iterator[Entry]:
    """DeMo steps by signs, so it takes plain SGD at a learning rate that suits Adam."""
    own = base.optimizer.document()
    built = base.optimizer.build()
    optimizer = {"kind": "sgd", "learning_rate": SIGNED_RATE}
    if "schedule" in own:
        optimizer["schedule"] = own["schedule"]
    if built.is_like_adam:
        optimizer |= {"learning_rate": built.learning_rate, "groups": own["groups"]}
    for share in (32, 128, 512):
        strategy = {"kind": "demo", "k": chunk**2 // share, "chunk": chunk}
        yield Entry("DeMo", strategy, _IDENTITY, f"k {strategy['k']}", share != 128, {"optimizer": optimizer})


def _federated(base: Scenario) -> Iterator[Entry]:
    fedavg = {"kind": "fedavg"}
    # A user's strategy need not have these keys.
    own = {"local_epochs": 1, "client_fraction": 1.0, **base.strategy.parameters}
    key = "local_steps" if own.get("local_steps") else "local_epochs"

    def work(method: str, amount: int, *, is_reserve: bool = False) -> Entry:
        return Entry(method, fedavg | {key: amount}, _IDENTITY, f"{key.replace('_', ' ')} {amount}", is_reserve)

    yield Entry("FedAvg", fedavg)
    yield from (work("more local work", times * own[key], is_reserve=times > 4) for times in (4, 16))
    if own[key] > 1:
        yield work("less local work", max(1, own[key] // 4))
    yield Entry("FedProx", fedavg | {"proximal": 0.01})
    yield Entry("FedAvgM", fedavg | {"server_optimizer": {"kind": "momentum", "learning_rate": 1.0}})
    adam = {"kind": "adam", "learning_rate": 0.01, "b2": 0.99, "eps": 0.001}  # Reddi et al., arXiv 2003.00295
    yield Entry("FedAdam", fedavg | {"server_optimizer": adam})
    size = max(1, round(own["client_fraction"] * base.world_size / 2))
    yield Entry("FedBuff", {"kind": "fedbuff", "buffer_size": size}, detail=f"buffer {size}")
    yield Entry("8-bit FedAvg", fedavg, _quantised(8))
    yield from _top_k("top-k FedAvg", fedavg, 0.1)
