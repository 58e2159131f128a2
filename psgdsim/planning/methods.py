"""The methods that a plan tries: a built-in shortlist, or the scenario's own sweep."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, shown
from psgdsim.report.compare.ranking import RATE
from psgdsim.report.units import magnitude
from psgdsim.scenario.sweep import Setting, as_yaml, combinations, is_label, telling_keys
from psgdsim.scenario.sweep_section import Sweep


@dataclass(frozen=True)
class Variant:
    """A method with all its settings but the learning rate.

    Attributes:
        method: the method's name.
        detail: how it differs from the method's other variants, such as `period 16`.
        setting: its changes to the scenario.
        rates: the learning rates to start with; empty for three around the scenario's own.
        is_reserve: whether it is tried only if the variant before or after it wins somewhere.
    """

    method: str
    detail: str = ""
    setting: Setting = field(default_factory=dict, compare=False)
    rates: tuple[float, ...] = field(default=(), compare=False)
    is_reserve: bool = field(default=False, compare=False)

    @property
    def name(self) -> str:
        """The method with its detail."""
        return ", ".join(filter(None, [self.method, self.detail]))


def _variant(method: str, strategy: Any = None, codec: Any = None, detail: str = "", **more: Any) -> Variant:
    parts = {"strategy": strategy or {"kind": "all_reduce"}, "codec": codec or {"kind": "identity"}}
    return Variant(method, detail, {key: as_yaml(value) for key, value in parts.items()}, **more)


def _ladder(method: str, name: str, values: Sequence[float], parts: Callable[[Any], tuple[Any, Any]]) -> list[Variant]:
    """Return variants by one parameter; the first and the last value are in reserve."""
    ends = values[0], values[-1]
    return [_variant(method, *parts(each), f"{name} {each}", is_reserve=each in ends) for each in values]


def _with_feedback(kind: str, **parameters: Any) -> tuple[Any, Any]:
    return None, {"kind": "error_feedback", "codec": {"kind": kind, **parameters}}


def _periodic(kind: str, period: int, **parameters: Any) -> tuple[Any, Any]:
    return {"kind": kind, "period": period, **parameters}, None


SHORTLIST: Final = (
    _variant("all-reduce"),
    _variant("float16", codec={"kind": "cast", "dtype": "float16"}),
    *_ladder("PowerSGD", "rank", (16, 4, 1), lambda rank: _with_feedback("power_sgd", rank=rank)),
    *_ladder("top-k", "ratio", (0.1, 0.01, 0.001), lambda ratio: _with_feedback("top_k", ratio=ratio)),
    *_ladder("local SGD", "period", (2, 8, 32, 128), lambda period: _periodic("local_sgd", period)),
    *_ladder("DiLoCo", "period", (2, 8, 32, 128), lambda period: _periodic("diloco", period)),
    *_ladder(
        "streaming DiLoCo",
        "period",
        (4, 8, 32, 128),
        lambda period: _periodic("streaming_diloco", period, delay=period // 4),
    ),
    _variant("asynchronous server", {"kind": "parameter_server", "sync": "async"}),
    _variant("gossip", {"kind": "sgp"}),
)
"""The first one is the baseline of every plan."""


def of_sweep(section: Sweep, over: str) -> list[Variant]:
    """Return the baseline and the settings of a sweep; its names, or else its kinds, say which are one method.

    A setting with the baseline's name takes its place.
    """
    rates: dict[tuple[tuple[str, str], ...], list[float]] = {}
    for setting in combinations(section, {}):
        rest = tuple((key, value) for key, value in setting.items() if key not in (RATE, over, "seed"))
        rates.setdefault(rest, []).extend([_rate(setting[RATE])] if RATE in setting else [])
    settings = list(map(dict, rates))
    details = [key for key in telling_keys(settings) if not is_label(key) and not key.endswith(".kind")]
    variants = {SHORTLIST[0].name: SHORTLIST[0]}
    for setting, given in zip(settings, rates.values(), strict=True):
        changes = {key: value for key, value in setting.items() if not is_label(key)}
        names = [value for key, value in setting.items() if is_label(key)]
        names += [value for key, value in setting.items() if key.endswith(".kind") and not names]
        parts = [f"{key.rpartition('.')[2]} {setting[key]}" for key in details if key in setting]
        method, detail = (" ".join(names), ", ".join(parts)) if names else (", ".join(parts) or "as written", "")
        variant = Variant(method, detail, changes, tuple(sorted({*given})))
        variants[variant.name] = variant
    return list(variants.values())


def _rate(text: str) -> float:
    if not 0 < (rate := magnitude(text)) < math.inf:
        raise ScenarioError(f"sweep: {RATE}: expected a positive number; got {shown(text)}")
    return rate


def merged(*settings: Setting) -> dict[str, str]:
    """Return several changes to a scenario as one; a later key also replaces the earlier keys within it.

    Example:
        >>> merged({"codec.ratio": "0.1", "seed": "1"}, {"codec": "{kind: sign}"})
        {'seed': '1', 'codec': '{kind: sign}'}
    """
    found: dict[str, str] = {}
    for setting in settings:
        within = tuple(f"{key}." for key in setting)
        found = {key: value for key, value in found.items() if not key.startswith(within)} | dict(setting)
    return found


def neighbour(rate: float, direction: int) -> float:
    """Return the next smaller (-1) or larger (1) learning rate: about a factor of 3, and exactly 10 in two steps.

    Example:
        >>> neighbour(0.01, 1), neighbour(0.03, 1), neighbour(0.005, -1), neighbour(0.0015, -1)
        (0.03, 0.1, 0.002, 0.0005)
    """
    exact = rate * math.sqrt(10) ** direction
    return float(f"{exact * 1.01:.1g}") if f"{exact:e}"[0] != "9" else float(f"{exact * 1.1:.1g}")
