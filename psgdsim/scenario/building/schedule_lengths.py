"""Fit the lengths of learning-rate schedules to the length of the run."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from psgdsim.base.errors import ScenarioError, format_count, value_errors_as
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec

TOTAL_STEPS: Final = "total_steps"

_SECTIONS: Final = ("optimizer", "strategy")


def schedules_of_run_length(scenario: Scenario) -> list[str]:
    """Return the keys of the schedules that take their length from the run; a shorter run then trains otherwise."""
    return [path for path, spec in _schedules(scenario) if _takes_run_length(spec)]


def with_schedule_lengths(scenario: Scenario, last_step: float) -> Scenario:
    """Return a scenario whose schedules all have a length."""
    if not schedules_of_run_length(scenario) or not 0 < last_step < math.inf:
        return scenario
    return scenario.model_copy(update={key: _with_length(getattr(scenario, key), int(last_step)) for key in _SECTIONS})


def check_schedule_lengths(scenario: Scenario, last_step: float, *, counts_rounds: bool) -> None:
    """Raise `ScenarioError` if a schedule has no length, stops the training early, or counts the wrong steps."""
    for path, spec in _schedules(scenario) if last_step else ():
        with value_errors_as(ScenarioError, f"scenario {scenario.name!r}: {path}."):
            _check_end(spec, last_step)
            if counts_rounds:
                _check_warmup_rounds(spec, last_step)


def warmup_steps(scenario: Scenario) -> int:
    """Return the longest warm-up of a scenario's schedules."""
    return max((spec.parameters.get(_warmup_key(spec), 0) for _, spec in _schedules(scenario)), default=0)


def _check_end(spec: PartSpec, last_step: float) -> None:
    total = spec.parameters.get(TOTAL_STEPS)
    if _takes_run_length(spec) and math.isinf(last_step):
        raise ValueError(f"{TOTAL_STEPS}: expected a number, or max_steps or epochs to take it from; got none of them")
    if total is None or total >= last_step or spec.parameters.get("final_factor") != 0:
        return
    length = "has no limit of steps" if math.isinf(last_step) else f"has {format_count(int(last_step), 'step')}"
    raise ValueError(
        f"{TOTAL_STEPS}: the learning rate is 0 after step {total}, but the run {length}; expected a schedule that "
        f"lasts: end the run with max_steps: {total}, or start one with a longer schedule or a final_factor above 0"
    )


def _check_warmup_rounds(spec: PartSpec, last_step: float) -> None:
    """Refuse a warm-up that never ends, because it was probably meant in local steps."""
    key = _warmup_key(spec)
    if spec.parameters.get(key, 0) > last_step:
        raise ValueError(
            f"{key}: expected at most the run's {format_count(int(last_step), 'round')}, because a federated schedule "
            f"counts rounds, not local steps; got {spec.parameters[key]}. Write, say, {key}: {-(-int(last_step) // 10)}"
        )


def _warmup_key(spec: PartSpec) -> str:
    return "steps" if spec.kind == "warmup" else "warmup_steps"


def _takes_run_length(spec: PartSpec) -> bool:
    return spec.part.family == "schedule" and spec.parameters.get(TOTAL_STEPS, 0) is None


def _schedules(scenario: Scenario) -> Iterator[tuple[str, PartSpec]]:
    """Yield the path and the spec of each schedule, such as that of a server's optimizer."""
    pending = [(key, getattr(scenario, key)) for key in _SECTIONS]
    for path, spec in pending:
        if spec.part.family == "schedule":
            yield path, spec
        pending += [(f"{path}.{key}", inner) for key, inner in spec.parameters.items() if isinstance(inner, PartSpec)]


def _with_length(spec: PartSpec, steps: int) -> PartSpec:
    inner = {key: _with_length(value, steps) for key, value in spec.parameters.items() if isinstance(value, PartSpec)}
    total = max(steps, spec.parameters.get("warmup_steps", 0) + 1)  # a short trial may end within the warm-up
    length = {TOTAL_STEPS: total} if _takes_run_length(spec) else {}
    return replace(spec, parameters={**spec.parameters, **inner, **length})
