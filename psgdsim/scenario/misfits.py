"""Parts that would run together, and quietly train something else than the scenario says."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from psgdsim.scenario.document import Path

if TYPE_CHECKING:
    from psgdsim.models.base import StateKept
    from psgdsim.scenario.schema import Scenario

KEEP_STATE: Final = ("identity", "cast", "layers")
"""Codecs that leave variances positive, or can be told to."""


def misfits(scenario: Scenario) -> Iterator[tuple[Path, str]]:
    """Yield for each problem the path to blame and the message."""
    optimizer, strategy = scenario.optimizer.build(), scenario.strategy.build()
    if optimizer.to_average is not None and not strategy.evaluates_average:
        yield (
            ("optimizer",),
            f"{scenario.optimizer.kind!r} is evaluated at an average in its state: expected a strategy that reports "
            f"it, such as all_reduce, coded_shuffle or gradient_coding; got {scenario.strategy.kind!r}",
        )
    if strategy.needs_sgd and scenario.optimizer.kind != "sgd":
        yield (
            ("optimizer",),
            f"expected sgd with strategy {scenario.strategy.kind!r}, which keeps its moments by itself; got "
            f"{scenario.optimizer.kind!r}",
        )
    if optimizer.is_structured and strategy.is_sharded:
        yield (
            ("optimizer",),
            f"{scenario.optimizer.kind!r} needs whole arrays: expected one server; got {strategy.num_servers}",
        )
    if scenario.model.build().has_shared_state:
        for reason in _against_sharing(scenario):
            yield ("model",), f"expected the state 'auto' or 'recomputed'; got 'shared', but {reason}"


def fitting_state(scenario: Scenario) -> StateKept:
    """Return what the state `auto` of a model stands for: what the strategy says, if no other part is in the way."""
    is_averaged = scenario.strategy.build().averages_state and scenario.codec.build().is_identity
    is_honest = all(fault.build().falsification is None for fault in scenario.faults)
    return "shared" if is_averaged and is_honest and not _against_sharing(scenario) else "recomputed"


def _against_sharing(scenario: Scenario) -> list[str]:
    """Return why a model's state cannot travel with its parameters."""
    optimizer, codec = scenario.optimizer, scenario.codec
    reasons = {
        "servers that each have a shard cannot tell it from the parameters": scenario.strategy.build().is_sharded,
        f"it is not that of the average at which {optimizer.kind!r} is evaluated": optimizer.build().to_average,
        f"codec {codec.kind!r} would distort it": codec.kind not in KEEP_STATE,
    }
    return [reason for reason, holds in reasons.items() if holds]
