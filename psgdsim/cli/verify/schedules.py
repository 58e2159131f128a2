"""Checks that every built-in strategy terminates and loses no message under random compute times and delays."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from psgdsim.cli.verify.checks import VerifyResult
from psgdsim.strategies.base import strategies
from psgdsim.testing.schedules import RandomSchedules

REQUIRED_PARAMETERS: Final[Mapping[str, dict[str, Any]]] = {
    "coded_shuffle": {"redundancy": 2},
    "gradient_coding": {"stragglers": 1},
}
"""Parameters without defaults, by strategy."""


def check_termination(num: int) -> Iterator[VerifyResult]:
    """Run each strategy, with its defaults, through the random schedules of seeds 0 to `num - 1`."""
    for part in list(strategies):
        if part.module.startswith("psgdsim.strategies."):
            yield check_schedules({"kind": part.name, **REQUIRED_PARAMETERS.get(part.name, {})}, num)


def check_schedules(strategy: Mapping[str, Any], num: int) -> VerifyResult:
    """Run a strategy through `num` random schedules; the check names the first that fails."""
    failures = list(RandomSchedules.of(strategy).failures(range(num)))
    got = f"{len(failures)} failed, first: {failures[0]}" if failures else "0 failed"
    return VerifyResult(f"{strategy['kind']}, {num} schedules", "0 failed", got, "psgdsim.testing.schedules")
