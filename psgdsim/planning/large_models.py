"""Rules for plans with `timed_as`, which train a small model with the timing of a large model."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.planning.methods import MethodVariant
from psgdsim.runs.results import StoredRun
from psgdsim.scenario import Scenario
from psgdsim.scenario.codec_facts import has_rank
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.sweep import Setting

MIN_ROUNDS: Final = 100
"""A band comes from runs of at least this many rounds, and of twice as many, because a large run has hundreds."""

MAX_PERIOD: Final = 128
"""A longer period gets no band, because the runs would take too long."""

_SCALE_RANK: Final = "timed_as.scale_rank"


def check_trainable(base: Scenario) -> None:
    """Raise `ScenarioError` if the scenario has a script, or a model without values."""
    refuse_script(base)
    if not base.model.build().facts.has_values:
        raise ScenarioError(
            f"model: expected one that learns, with timed_as for the large one; got {base.model.kind!r}"
        )


def with_scaled_rank(
    variant: MethodVariant, base: Scenario, read: Callable[[Setting], Scenario | None]
) -> MethodVariant:
    """Let the rank of a variant's codec grow with the large model's width, unless the user has decided.

    `read` returns the scenario with the given overrides, or None if the result is not valid.
    """
    if base.timed_as is None:
        return variant
    resolved = read(variant.setting)
    if resolved is None or resolved.timed_as is None or not has_rank(resolved.codec):
        return variant
    if "scale_rank" in resolved.timed_as.model_fields_set:
        return variant
    return replace(variant, setting={**variant.setting, _SCALE_RANK: "true"})


def scales_rank(setting: Mapping[str, str]) -> bool:
    """Whether a candidate's changes to the scenario let the codec's rank grow with the width."""
    return _SCALE_RANK in setting


def compression_ratios(run: StoredRun | None) -> tuple[float, ...]:
    """Return a run's compression ratios for the small and the large model; empty without `timed_as`."""
    if run is None:
        return ()
    large = run.summary.get("timed_as") or {}
    return tuple(large.get("compression", {}).values())
