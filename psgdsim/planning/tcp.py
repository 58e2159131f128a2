"""A plan keeps the scenario's model of TCP. Say so, and warn if Linux's window and slow start would matter."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final, NamedTuple

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.search import MethodSearch
from psgdsim.planning.trials import TrialRunner
from psgdsim.scenario.warnings.long_links import MIN_ADDED_SHARE, REMEDY, lacks_tcp

_NO_TCP_NOTE: Final = "the plan keeps the scenario's network, which ignores how TCP slows down long links"


class _TcpSlowdown(NamedTuple):
    """How many times as long a method's step takes with TCP, at one value of the axis."""

    factor: float
    method: str
    place: int


def tcp_notes(search: MethodSearch) -> Iterator[str]:
    """Yield a note on whether the times include TCP, unless no link is long or TCP is off on purpose."""
    trials = search.trials
    scenarios = [trials.scenario(search.variants[0], index) for index in search.indices]
    if all(scenario.network.tcp_model is not None for scenario in scenarios):
        yield "all times include the scenario's network.tcp"
    elif indices := [index for index, scenario in enumerate(scenarios) if lacks_tcp(scenario)]:
        where = trials.axis.at(indices) if len(indices) < len(scenarios) else ""
        yield _slowdown_warning(search, indices) or f"{_NO_TCP_NOTE}{where}; see network.tcp"


def _slowdown_warning(search: MethodSearch, indices: list[int]) -> str:
    """Return a warning if TCP would slow down the baseline or a winner; else an empty text."""
    if search.objective != "time":
        return ""
    search.meter.start_stage("timing a step with TCP")
    slowdowns = [
        _measure_slowdown(search.trials, variant, index)
        for index in indices
        for variant in _baseline_and_winner(search, index)
    ]
    notable = [slowdown for slowdown in slowdowns if 1 + MIN_ADDED_SHARE < slowdown.factor < math.inf]
    if not notable:
        return ""
    worst = max(notable)
    where = search.trials.axis.at([worst.place])
    effect = f"a steady step of {worst.method} takes {worst.factor:.3g} times as long{where}"
    return Diagnostic("long-links", f"warning: {_NO_TCP_NOTE}. With Linux's TCP, {effect}; {REMEDY}")


def _baseline_and_winner(search: MethodSearch, index: int) -> list[MethodVariant]:
    """Return the baseline and the winner."""
    return [search.variants[0], *(arm.variant for arm in search.ranking(index)[:1])]


def _measure_slowdown(trials: TrialRunner, variant: MethodVariant, index: int) -> _TcpSlowdown:
    keys = trials.exchange(variant, index).setting
    without, with_tcp = trials.step_times(variant, [(index, keys), (index, {**keys, "network.tcp": "linux"})])
    return _TcpSlowdown(with_tcp / without if without else 1.0, variant.method, index)
