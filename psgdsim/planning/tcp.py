"""A plan keeps the scenario's model of TCP. Say so, and warn if Linux's window and slow start would matter."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final, NamedTuple

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.planning.methods import Variant
from psgdsim.planning.search import Search
from psgdsim.planning.trials import Trials
from psgdsim.scenario.warnings.long_links import REMEDY, SHARE, lacks_tcp

_CHOICE: Final = "the plan keeps the scenario's network, which ignores how TCP slows down long links"


class _Slowdown(NamedTuple):
    """How many times as long a method's step takes with TCP, at one value of the axis."""

    factor: float
    method: str
    place: int


def about_tcp(search: Search) -> Iterator[str]:
    """Yield a note on whether the times include TCP, unless no link is long or TCP is off on purpose."""
    trials = search.trials
    scenarios = [trials.scenario(search.variants[0], index) for index in search.indices]
    if all(each.network.tcp_model is not None for each in scenarios):
        yield "all times include the scenario's network.tcp"
    elif indices := [index for index, each in enumerate(scenarios) if lacks_tcp(each)]:
        where = trials.axis.at(indices) if len(indices) < len(scenarios) else ""
        yield _warning(search, indices) or f"{_CHOICE}{where}; see network.tcp"


def _warning(search: Search, indices: list[int]) -> str:
    """Return a warning if TCP would slow down the baseline or a winner; else an empty text."""
    if search.objective != "time":
        return ""
    search.meter.enter("timing a step with TCP")
    found = [_slowdown(search.trials, variant, index) for index in indices for variant in _deciding(search, index)]
    notable = [each for each in found if 1 + SHARE < each.factor < math.inf]
    if not notable:
        return ""
    worst = max(notable)
    where = search.trials.axis.at([worst.place])
    effect = f"a steady step of {worst.method} takes {worst.factor:.3g} times as long{where}"
    return Diagnostic("long-links", f"warning: {_CHOICE}. With Linux's TCP, {effect}; {REMEDY}")


def _deciding(search: Search, index: int) -> list[Variant]:
    """Return the baseline and the winner."""
    return [search.variants[0], *(arm.variant for arm in search.ranking(index)[:1])]


def _slowdown(trials: Trials, variant: Variant, index: int) -> _Slowdown:
    own = trials.exchange(variant, index).setting
    without, with_tcp = trials.step_times(variant, [(index, own), (index, {**own, "network.tcp": "linux"})])
    return _Slowdown(with_tcp / without if without else 1.0, variant.method, index)
